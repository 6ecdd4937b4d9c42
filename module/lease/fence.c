/*
 * Fences a primary that has no lease. It keeps its keys, but must neither serve them nor win its slots back:
 *
 * - The filter rejects commands with keys. After a stall, clients are paused instead, because the lease usually returns
 *   within milliseconds.
 * - The node drops its slots. With the epoch that the leader knows, its claims lose to those of any successor, and make
 *   the server follow that successor with its data. The drop then waits a few seconds. With any other epoch, it happens
 *   at once, and the node closes its bus links, because the messages that it has queued there still claim the slots.
 * - Valkey ignores the cluster bus while a message could make it take a migrating slot from its successor. Its members
 *   then cannot renew the lease, so the leader decides: it removes them, or it ends the migrations of a replaced node.
 *
 * The file keyway-<node ID>.lease holds that epoch and the dropped slots. It tells a new process that it needs a lease,
 * and what its append-only file should contain. It is stored next to the node table, so that a node that keeps
 * its identity but loses its data directory still needs a lease.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "module/module.h"

enum { DROP_AFTER_MS = 3000, RECHECK_MS = 1000 };

typedef struct {
    uint8_t bits[KW_SLOTS / 8];
} slot_set;

/* What CLUSTER NODES says about the slots. */
typedef struct {
    uint64_t epoch;
    slot_set own, assigned, migrating, importing;
    slot_set outbid; /* assigned to a node with an epoch below `bid`, instead of being in `assigned` */
    uint64_t bid;
    slot_set of_peer; /* of the node whose ID was passed to read_table() */
} node_table;

bool kw_fenced;
long long kw_fence_count, kw_fence_restores;

/* The lease file, in the host's byte order. Increase the version when the layout changes. */
enum { FILE_VERSION = 1 };

static struct {
    uint64_t version;
    uint64_t checksum; /* of the remaining fields */
    uint64_t epoch;
    slot_set dropped;
    kw_aof_record aof;
    int64_t is_diverged;
} saved;
static char file_name[KW_SETTING_SIZE + sizeof "keyway-.lease" + KW_RULE_ID_LEN];
static bool enabled, has_file;
static bool write_failed;   /* the file is out of date */
static bool paused;         /* this module has paused the clients */
static bool ignores_bus;    /* the server discards the messages that it receives on the cluster bus */
static bool is_silent;      /* it must send none either, because it keeps a migrating slot with a new epoch */
static bool closes_links;   /* the links of the cluster bus are due to be closed once */
static uint64_t drop_ms;    /* when the slots are dropped at the latest */
static uint64_t dropped_ms; /* when that was last done; 0 if they may have returned since */

static bool has_slot(const slot_set *set, long slot) {
    return set->bits[slot / 8] >> slot % 8 & 1;
}

static void add_slot(slot_set *set, long slot) {
    if (slot >= 0 && slot < KW_SLOTS) set->bits[slot / 8] |= (uint8_t)(1 << slot % 8);
}

static bool has_slots(const slot_set *set) {
    return memcmp(set, &(slot_set){0}, sizeof *set) != 0;
}

/* ---- the file */

/* FNV-1a on words, because this runs for each confirmed write. The shift lets the high bits affect the low ones. */
static uint64_t checksum(void) {
    _Static_assert(sizeof saved % sizeof(uint64_t) == 0, "the file consists of words");
    uint64_t sum = 0xcbf29ce484222325, word;
    for (size_t at = sizeof saved.version + sizeof saved.checksum; at < sizeof saved; at += sizeof word) {
        memcpy(&word, (const char *)&saved + at, sizeof word);
        sum = (sum ^ word) * 0x100000001b3;
        sum ^= sum >> 32;
    }
    return sum;
}

static bool write_file(bool durably) {
    saved.version = FILE_VERSION;
    saved.checksum = checksum();
    int fd = open(file_name, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    bool written = fd >= 0 && write(fd, &saved, sizeof saved) == sizeof saved && (!durably || fsync(fd) == 0);
    if (!written && !write_failed) rm.Log(kw_context, "warning", "Cannot write %s: %s.", file_name, strerror(errno));
    write_failed = !written;
    if (fd >= 0) close(fd);
    has_file |= written;
    return written;
}

/* The file of a disabled lease stays until the dropped slots are back. */
static bool update_file(void) {
    if (enabled || has_slots(&saved.dropped)) return write_file(!has_file);
    has_file = unlink(file_name) != 0 && errno != ENOENT;
    return !has_file;
}

/* A file that cannot be used still counts. Its epoch is then unknown, and the append-only file may be outdated. */
bool kw_fence_load(void) {
    static char node_table_path[KW_SETTING_SIZE];
    if (!node_table_path[0]) (void)kw_setting_get("cluster-config-file", node_table_path);
    const char *slash = strrchr(node_table_path, '/');
    snprintf(file_name, sizeof file_name, "%.*skeyway-%s.lease", slash ? (int)(slash + 1 - node_table_path) : 0,
             node_table_path, kw_own_id.bytes);
    int fd = open(file_name, O_RDONLY | O_CLOEXEC);
    enabled = has_file = fd >= 0 || errno != ENOENT;
    if (fd < 0 || read(fd, &saved, sizeof saved) != sizeof saved || saved.version != FILE_VERSION ||
        saved.checksum != checksum()) {
        if (has_file)
            rm.Log(kw_context, "warning",
                   "%s is unreadable, damaged or from another version. Assuming that this node's data is outdated.",
                   file_name);
        memset(&saved, 0, sizeof saved);
        saved.aof.is_outdated = has_file;
    }
    if (fd >= 0) close(fd);
    if (kw_primary_id.bytes[0]) saved.dropped = (slot_set){0};
    return enabled;
}

/* An old epoch in the file only makes a restarted node drop its slots sooner. */
bool kw_fence_enable(uint64_t epoch) {
    bool current = enabled && has_file && epoch == saved.epoch;
    saved.epoch = epoch;
    if (!current) (void)write_file(!has_file);
    return enabled = has_file;
}

void kw_fence_save_aof(kw_aof_record record) {
    bool durably = record.is_outdated && (!saved.aof.is_outdated || write_failed);
    if (memcmp(&saved.aof, &record, sizeof record) == 0 && !write_failed) return;
    saved.aof = record;
    if (has_file) (void)write_file(durably);
}

bool kw_fence_is_unsaved(void) {
    return has_file && write_failed;
}

kw_aof_record kw_fence_aof(void) {
    return saved.aof;
}

void kw_fence_save_diverged(bool is_diverged) {
    saved.is_diverged = is_diverged;
    if (has_file) (void)write_file(is_diverged);
}

bool kw_fence_is_diverged(void) {
    return saved.is_diverged;
}

bool kw_fence_disable(void) {
    enabled = false;
    return update_file();
}

void kw_fence_forget(void) {
    saved.dropped = (slot_set){0};
    (void)kw_fence_disable();
}

/* ---- slots */

/* `fields` starts at a node's flags: flags, primary, ping, pong, epoch, link state, slots. */
static void read_node(node_table *table, char *fields, bool is_peer) {
    char *rest;
    bool self = strncmp(fields, "myself", strlen("myself")) == 0;
    int nth = 0;
    uint64_t epoch = 0;
    for (char *field = strtok_r(fields, " ", &rest); field; field = strtok_r(NULL, " ", &rest), nth++) {
        if (nth == 4) epoch = strtoull(field, NULL, 10);
        if (self) table->epoch = epoch;
        if (nth < 6) continue;
        if (field[0] == '[') {
            if (strstr(field, "->-")) add_slot(&table->migrating, strtol(field + 1, NULL, 10));
            if (strstr(field, "-<-")) add_slot(&table->importing, strtol(field + 1, NULL, 10));
            continue;
        }
        char *end;
        long first = strtol(field, &end, 10), last = *end == '-' ? strtol(end + 1, NULL, 10) : first;
        for (long slot = first; slot <= last && slot < KW_SLOTS; slot++) {
            add_slot(epoch < table->bid ? &table->outbid : &table->assigned, slot);
            if (self) add_slot(&table->own, slot);
            if (is_peer) add_slot(&table->of_peer, slot);
        }
    }
}

static bool read_table(node_table *table, uint64_t bid, const kw_node_id *peer) {
    size_t length = 0;
    rm_reply *reply = rm.Call(kw_context, "CLUSTER", "c", "NODES");
    const char *bytes = reply ? rm.CallReplyStringPtr(reply, &length) : NULL;
    char *text = rm.Calloc(length + 1, 1), *rest;
    if (bytes) memcpy(text, bytes, length);
    bool ok = kw_call_succeeded(reply, "read the node table");
    *table = (node_table){.bid = bid};
    for (char *line = strtok_r(text, "\n", &rest); ok && line; line = strtok_r(NULL, "\n", &rest)) {
        /* Valkey can list a Redis node under a host that contains spaces. */
        char *bus_port = strrchr(line, '@'), *flags = bus_port ? strchr(bus_port, ' ') : NULL;
        if (flags) read_node(table, flags + 1, peer && strncmp(line, peer->bytes, KW_RULE_ID_LEN) == 0);
    }
    rm.Free(text);
    return ok;
}

/* Runs the CLUSTER subcommand for each range of `slots` that is not in `except`. Returns false on failure. */
static bool change_slots(const char *verb, const slot_set *slots, const slot_set *except) {
    bool ok = true;
    for (long long first = 0, end; first < KW_SLOTS; first = end + 1) {
        for (end = first; end < KW_SLOTS && has_slot(slots, end) && !has_slot(except, end);) end++;
        if (end > first)
            ok &= kw_call_succeeded(rm.Call(kw_context, "CLUSTER", "cll", verb, first, end - 1), "change slots");
    }
    return ok;
}

static bool is_valkey(void) {
    rm_info *info = rm.GetServerInfo(NULL, "server");
    bool found = rm.ServerInfoGetFieldC(info, "valkey_version") != NULL;
    rm.FreeServerInfo(NULL, info);
    return found;
}

/* A successor may have taken the same epoch. The server would resolve that collision by taking the highest one. */
static bool has_new_epoch(const node_table *table) {
    return saved.epoch && table->epoch != saved.epoch;
}

/*
 * A migrating slot is kept, because a Valkey target would otherwise take it without the rest of its keys. With a new
 * epoch, Redis must drop it all the same. Valkey ignores the cluster bus instead.
 */
static void drop_slots(const node_table *table) {
    const slot_set *kept = has_new_epoch(table) && !is_valkey() ? &(slot_set){0} : &table->migrating;
    bool any = false;
    for (long slot = 0; slot < KW_SLOTS; slot++) {
        if (!has_slot(&table->own, slot) || has_slot(kept, slot)) continue;
        add_slot(&saved.dropped, slot);
        any = true;
    }
    if (!any) return;
    rm.Log(kw_context, "warning", "Dropping this node's slots until it has a lease again. Its keys are kept.");
    (void)write_file(true); /* even if this fails, the node must not win its slots back */
    (void)change_slots("DELSLOTSRANGE", &table->own, kept);
    closes_links |= table->epoch != saved.epoch;
}

/*
 * Any claim wins an unassigned slot, even that of the primary that this node has replaced. The node takes such slots
 * back, as it would have kept them. Those that were claimed with a later epoch stay there.
 */
static bool restore_slots(void) {
    node_table table;
    if (!read_table(&table, 0, NULL) || (enabled && !read_table(&table, table.epoch, NULL))) return false;
    for (size_t i = 0; i < sizeof table.outbid.bits; i++) table.outbid.bits[i] &= saved.dropped.bits[i];
    return change_slots("DELSLOTSRANGE", &table.outbid, &table.assigned) &&
           change_slots("ADDSLOTSRANGE", &saved.dropped, &table.assigned) &&
           kw_call_succeeded(rm.Call(kw_context, "CLUSTER", "c", "SAVECONFIG"), "save the node table");
}

/* ---- the fence */

/* No other pause can have begun during this one, because it blocks every command. */
static void resume_clients(void) {
    if (paused) (void)kw_call_succeeded(rm.Call(kw_context, "CLIENT", "c", "UNPAUSE"), "resume the clients");
    paused = false;
}

static bool migrates_with_new_epoch(const node_table *table) {
    for (size_t i = 0; i < sizeof table->own.bits && has_new_epoch(table); i++)
        if (table->own.bits[i] & table->migrating.bits[i]) return true;
    return false;
}

/* Closes this node's link to `peer`, or all links in both directions if that is NULL. */
static void close_links(const kw_node_id *peer) {
    rm_reply *links = rm.Call(kw_context, "CLUSTER", "c", "LINKS"), *link;
    for (size_t i = 0; links && (link = rm.CallReplyArrayElement(links, i)); i++) {
        kw_text direction, node; /* the first two fields */
        direction.bytes = rm.CallReplyStringPtr(rm.CallReplyArrayElement(link, 1), &direction.length);
        node.bytes = rm.CallReplyStringPtr(rm.CallReplyArrayElement(link, 3), &node.length);
        if (peer && !(kw_text_is(direction, "to") && kw_text_equals(node, (kw_text){peer->bytes, KW_RULE_ID_LEN})))
            continue;
        rm_reply *reply = rm.Call(kw_context, "DEBUG", "ccbb", "CLUSTERLINK", "KILL", direction.bytes, direction.length,
                                  node.bytes, node.length);
        (void)kw_call_succeeded(reply, "close a link of the cluster bus");
    }
    (void)kw_call_succeeded(links, "list the links of the cluster bus");
}

/* The server's timer opens new links, but they carry nothing before the next iteration of the event loop. */
void kw_fence_close_links(void) {
    if (closes_links || is_silent) close_links(NULL);
    closes_links = false;
}

static void ignore_bus(bool ignore) {
    enum { DROP_ALL = -2, DROP_NONE = -1 };
    if (ignore == ignores_bus || !is_valkey()) return;
    long long filter = ignore ? DROP_ALL : DROP_NONE;
    if (!kw_call_succeeded(rm.Call(kw_context, "DEBUG", "cl", "DROP-CLUSTER-PACKET-FILTER", filter), "filter the bus"))
        return;
    ignores_bus = ignore;
    if (ignore)
        rm.Log(kw_context, "warning", "Ignoring the cluster bus while this node migrates slots without a lease.");
    else
        closes_links = true; /* a node sends no ping while its last one is unanswered, except on a new link */
}

/*
 * Valkey takes an importing slot with the highest epoch when it hears that the source no longer claims it. The mark
 * must stay nevertheless. The node may still be the primary, and a restart would delete the imported keys without it.
 */
static void guard_migrations(const node_table *table) {
    bool may_outbid = migrates_with_new_epoch(table);
    ignore_bus(may_outbid || has_slots(&table->importing));
    is_silent = may_outbid && ignores_bus;
}

/* The filter has already passed the paused commands, so the slots must be gone before a pause ends without a lease. */
void kw_fence_apply(bool after_stall, uint64_t now_ms) {
    node_table table;
    bool begins = !kw_fenced && !paused;
    if (begins || kw_filter_has_postponed()) dropped_ms = 0; /* a paused command may be SETSLOT */
    bool has_table = (!dropped_ms || now_ms - dropped_ms >= RECHECK_MS) && read_table(&table, 0, NULL);
    if (has_table) guard_migrations(&table);
    if (begins) {
        /* The pause outlasts the wait, so that this module ends it. Valkey does not support one during an import. */
        paused = after_stall && !ignores_bus && !rm.AvoidReplicaTraffic() && !kw_locks_any_importing() &&
                 kw_call_succeeded(rm.Call(kw_context, "CLIENT", "clc", "PAUSE", 2LL * KW_RULE_WAKE_MS, "ALL"),
                                   "pause clients");
        drop_ms = now_ms + (paused ? KW_RULE_WAKE_MS : DROP_AFTER_MS);
    }
    if (paused && !after_stall) drop_ms = now_ms;
    if (has_table && (now_ms >= drop_ms || table.epoch != saved.epoch || has_slots(&saved.dropped))) {
        drop_ms = dropped_ms = now_ms;
        drop_slots(&table);
    }
    if (kw_fenced || (paused && now_ms < drop_ms)) return;
    kw_fenced = true;
    kw_fence_count++;
    rm.Log(kw_context, "warning",
           "This primary has no lease, so it rejects commands with keys. It needs its in-sync replicas or the metadata "
           "service. Run `keyway-cli status` for details.");
    resume_clients();
}

/* This never starts a pause. The caller may have interrupted another module's command, which can still write. */
void kw_fence_apply_if_epoch_is_new(uint64_t now_ms) {
    node_table table;
    if (!kw_fenced && read_table(&table, 0, NULL) && table.epoch != saved.epoch) kw_fence_apply(false, now_ms);
}

void kw_fence_lift(bool replica) {
    if (!kw_fenced && !paused) return;
    bool dropped = has_slots(&saved.dropped);
    if (dropped && !replica && !restore_slots()) return; /* repeated in the next iteration of the event loop */
    saved.dropped = (slot_set){0};
    if (dropped) (void)update_file();
    kw_fence_restores += dropped && !replica;
    if (kw_fenced && !replica) rm.Log(kw_context, "notice", "This primary serves its slots again.");
    kw_fenced = is_silent = false;
    ignore_bus(false);
    resume_clients();
}

/*
 * A server marks the slots that their owner has stopped claiming, and gives them to the next claim of any epoch. The
 * marks stay if the owner claims exactly the same slots again. Before Redis 7.2.4, they even outlast a promotion or an
 * import, so a stale claim would take the slots from this node. Only a heartbeat that differs from the node table
 * clears them. This therefore unassigns some slots, and reconnects to get a heartbeat. Each node picks other slots. Two
 * are enough, although a migration may assign one again.
 */
void kw_fence_on_peer_restore(const kw_node_id *peer) {
    enum { FIXED_VERSION = 0x070204, STRIDE = 6007 }; /* an odd stride visits every slot */
    node_table table;
    if (rm.GetServerVersion() >= FIXED_VERSION || !read_table(&table, 0, peer)) return;
    rm.Log(kw_context, "notice", "Node %s has taken its slots back. Requesting its heartbeat.", peer->bytes);
    long long start = kw_text_slot((kw_text){kw_own_id.bytes, KW_RULE_ID_LEN});
    for (long long i = 0, wanted = 2; i < KW_SLOTS && wanted > 0; i++) {
        long long slot = (start + i * STRIDE) % KW_SLOTS;
        if (!has_slot(&table.of_peer, slot) || has_slot(&table.importing, slot) || has_slot(&saved.dropped, slot))
            continue;
        (void)kw_call_succeeded(rm.Call(kw_context, "CLUSTER", "cl", "DELSLOTS", slot), "unassign a slot");
        wanted--;
    }
    close_links(peer);
}

/* The leader does not know the epoch of a promoted node yet. */
void kw_fence_on_role_change(void) {
    saved.epoch = 0;
    if (has_file) (void)write_file(false);
}

/*
 * After loading, the server takes the unassigned slots in which it has keys. They are dropped again at once, because a
 * former primary that loses only some of its slots deletes their keys, and it may have the better copy.
 */
void kw_fence_recheck(void) {
    dropped_ms = 0;
}

/* ---- the append-only file ---- */

/*
 * Lets a restarted node tell whether its append-only file has every write that it had confirmed. The file stores no
 * replication offset, and there are two ways in which it can lack writes after a mere process crash:
 *
 * - After a full sync, it keeps its earlier data until a rewrite succeeds.
 * - With 'appendfsync everysec', the server postpones writing to it while an fsync is in progress.
 *
 * The node therefore stores the file's intended size in the lease file before a confirmation leaves the process. That
 * record is not synced, so it proves that a file is complete only if the host has not booted since. A primary that
 * cannot store it confirms nothing.
 */

long long kw_aof_loaded_offset;

static bool needs_update, has_started_up;
static int64_t recorded_offset; /* by this process, since it last loaded data */

static int64_t number_in(rm_info *info, const char *field) {
    const char *text = rm.ServerInfoGetFieldC(info, field);
    return text ? strtoll(text, NULL, 10) : 0;
}

/* Returns a number that changes when the host boots, or 0 if there is none. */
static int64_t boot_id(void) {
    static int64_t id = -1;
    if (id >= 0) return id;
    FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");
    if (!file || fread(&id, sizeof id, 1, file) != 1) id = 0; /* its first eight digits */
    if (file) (void)fclose(file);
    return id;
}

/*
 * A shortfall is stored, because the file can grow afterward, for example when keys expire. The offset that such a file
 * reaches is an upper bound, because the replication stream also carries pings and messages.
 */
static void check_loaded_file(kw_aof_record *record) {
    rm_info *info = rm.GetServerInfo(NULL, "persistence");
    int64_t size = number_in(info, "aof_current_size") - (record->omits_base ? number_in(info, "aof_base_size") : 0);
    rm.FreeServerInfo(NULL, info);
    if (record->is_outdated) {
        record->offset = -1;
    } else if (size < record->size && record->offset >= 0) {
        int64_t reached = record->offset - (record->size - size);
        record->offset = reached > 0 ? -reached : -1;
    }
    bool may_be_old = !record->boot_id || record->boot_id != boot_id();
    kw_aof_loaded_offset = may_be_old && record->offset > 0 && !kw_primary_id.bytes[0] ? 0 : record->offset;
}

void kw_aof_on_loading(bool finished) {
    kw_aof_record record = kw_fence_aof();
    recorded_offset = 0;
    if (has_started_up) {
        record.is_outdated = true;
        kw_aof_loaded_offset = 0;
    } else if (finished) {
        check_loaded_file(&record);
    }
    kw_fence_save_aof(record);
}

/* The server has flushed the file. If it is shorter at the next start, an operator has repaired or restored it. */
void kw_aof_on_shutdown(void) {
    kw_aof_record record = kw_fence_aof();
    record.size = 0;
    if (has_started_up && !kw_primary_id.bytes[0]) kw_fence_save_aof(record);
}

void kw_aof_invalidate(void) {
    needs_update = true;
}

/* Returns false for a replica that has not synchronized since it started. */
static bool read_offset(int64_t *offset) {
    rm_info *info = rm.GetServerInfo(NULL, "replication");
    bool has_synced = number_in(info, "master_link_down_since_seconds") >= 0;
    *offset = number_in(info, "master_repl_offset");
    rm.FreeServerInfo(NULL, info);
    return has_synced;
}

/* A restarted node keeps the previous process's record for as long as the leader may need it. */
void kw_aof_update(void) {
    if (!needs_update) return;
    needs_update = false;
    int flags = rm.GetContextFlags(kw_context);
    has_started_up |= !(flags & RM_IS_LOADING);
    if (!kw_lease_has_started() || flags & RM_IS_LOADING) return;
    kw_aof_record record = {.is_outdated = true, .boot_id = boot_id()};
    if (flags & RM_HAS_AOF) {
        if ((kw_primary_id.bytes[0] && !(flags & RM_IS_REPLICA)) || !read_offset(&record.offset)) return;
        rm_info *info = rm.GetServerInfo(NULL, "persistence");
        /* A rewrite that has failed is scheduled again. */
        bool rewriting = number_in(info, "aof_rewrite_in_progress") || number_in(info, "aof_rewrite_scheduled");
        record.is_outdated = kw_fence_aof().is_outdated && rewriting;
        record.size = number_in(info, "aof_current_size") + number_in(info, "aof_buffer_length");
        record.omits_base = number_in(info, "aof_base_size") == 0;
        rm.FreeServerInfo(NULL, info);
    }
    kw_aof_loaded_offset = 0;
    recorded_offset = record.offset;
    kw_fence_save_aof(record);
}

/*
 * A replica sends its ACK later in this iteration of the event loop. A primary releases WAIT as soon as it has run one,
 * so it cannot defer the update. It ignores an ACK with an offset of 0.
 */
void kw_aof_on_replconf(rm_command *replconf) {
    uint64_t offset;
    int argc = rm.CommandFilterArgsCount(replconf);
    if (argc < 3 || !kw_text_is(kw_text_of(rm.CommandFilterArgGet(replconf, 1)), "ack") ||
        !kw_string_to_number(rm.CommandFilterArgGet(replconf, 2), INT64_MAX, &offset)) {
        kw_aof_invalidate();
        return;
    }
    needs_update |= (int64_t)offset > recorded_offset;
    kw_aof_update();
    for (int i = 2; i < argc && kw_fence_is_unsaved(); i += 2)
        rm.CommandFilterArgReplace(replconf, i, rm.CreateString(NULL, "0", 1));
}
