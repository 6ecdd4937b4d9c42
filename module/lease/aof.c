/*
 * Lets a restarted node tell whether its append-only file has every write that it had confirmed. The file stores no
 * replication offset, and there are two ways in which it can lack writes after a mere process crash:
 *
 * - After a full sync, it keeps its earlier data until a rewrite succeeds.
 * - With 'appendfsync everysec', the server postpones writing to it while an fsync is in progress.
 *
 * The node therefore stores the file's intended size in the lease file before a confirmation leaves the process. That
 * record is not synced, so it proves that a file is complete only if the host has not booted since. A primary that
 * cannot store it confirms nothing. At a clean shutdown, the record is final and is synced, so it also outlasts a boot.
 */
#include "module/lease/aof.h"

#include <stdio.h>

#include "module/lease/idle.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/server/context.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/replication.h"
#include "module/server/safety.h"

/*
 * After a restart, the replication offset that the loaded file reaches. It is negated if the file lacked confirmed
 * writes, and is then -1 if it is unknown. It is 0 once the node serves or replicates, and for a primary that cannot
 * prove that its file is complete.
 */
static long long loaded_offset;

static bool needs_update, has_started_up;
static bool expects_ack;        /* a client has sent WAIT since the last update */
static int64_t recorded_offset; /* by this process, since it last loaded data */

static bool has_primary(void) {
    return kw_node_table_primary_id()[0] != '\0';
}

static int64_t read_boot_id(void) {
    FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");
    if (!file) return 0;

    int64_t id; /* its first eight digits */
    size_t count = fread(&id, sizeof(id), 1, file);
    (void)fclose(file);
    return count == 1 ? id : 0;
}

/* Returns a number that changes when the host boots, or 0 if there is none. */
static int64_t boot_id(void) {
    static int64_t id = -1;
    if (id < 0) id = read_boot_id();
    return id;
}

/*
 * A shortfall is stored, because the file can grow afterward, for example when keys expire. The offset that such a file
 * reaches is an upper bound, because the replication stream also carries pings and messages.
 */
static void record_shortfall(struct kw_aof_record *record) {
    struct kw_aof_info file = kw_server_info_aof();
    if (record->is_outdated) {
        record->offset = -1;
        return;
    }
    if (record->offset < 0) return; /* an earlier process has stored the shortfall */

    int64_t size = file.size;
    if (record->omits_base) size -= file.base_size;
    if (size >= record->size) return;

    if (record->is_final) {
        /* The server had flushed the file, so an operator has repaired, replaced or deleted it. Nothing is proved. */
        record->offset = 0;
        record->size = 0;
        return;
    }

    int64_t missing_bytes = record->size - size;
    int64_t reached = record->offset - missing_bytes;
    record->offset = reached > 0 ? -reached : -1;
}

/*
 * Returns the value for `loaded_offset`. A power failure can lose both the end of the file and the latest records. The
 * file then matches an older record, and a primary would pass for complete although it lacks confirmed writes.
 */
static int64_t proved_offset(const struct kw_aof_record *record) {
    bool is_same_boot = record->boot_id && record->boot_id == boot_id();
    bool is_latest_record = is_same_boot || record->is_final;
    if (is_latest_record) return record->offset;

    bool vouches_for_primary = record->offset > 0 && !kw_lease->replica;
    return vouches_for_primary ? 0 : record->offset;
}

void kw_aof_on_loading(bool finished) {
    struct kw_aof_record record = kw_lease_file->aof;
    recorded_offset = 0;
    if (has_started_up) {
        /* A later load, such as that of a full sync, replaces the data that the file describes. */
        record.is_outdated = true;
        loaded_offset = 0;
    } else if (finished) {
        record_shortfall(&record);
        loaded_offset = proved_offset(&record);
    }
    kw_lease_file_save_aof(record);
}

/* The file of an idle node does not change, but replication pings still advance its offset. */
static bool is_record_current(void) {
    if (!kw_idle_is_reached() || kw_lease_file->aof.is_outdated) return false;
    return recorded_offset > 0 && kw_idle_read_replication(kw_context_is_replica()).offset == recorded_offset;
}

void kw_aof_on_cron(void) {
    bool is_saving = kw_lease_file->aof.is_outdated && rm.GetContextFlags(kw_context) & RM_HAS_AOF;
    kw_safety_report(KW_SAFETY_REWRITE, is_saving && kw_server_info_rewrite_has_failed());
    if (!is_record_current()) needs_update = true;
}

/*
 * Returns true if it has recorded the current offset. A restarted node keeps the previous process's record for as long
 * as the leader may need it.
 */
static bool update(void) {
    needs_update = false;
    expects_ack = false;

    int flags = rm.GetContextFlags(kw_context);
    if (flags & RM_IS_LOADING) return false;
    has_started_up = true;
    if (!kw_lease->started) return false;

    struct kw_aof_record record = {.is_outdated = true, .boot_id = boot_id()};
    bool has_aof = flags & RM_HAS_AOF;
    if (has_aof) {
        struct kw_aof_info file = kw_server_info_aof();
        bool has_yet_to_replicate = has_primary() && !(flags & RM_IS_REPLICA);
        if (has_yet_to_replicate) return false;
        if (!file.has_synced) return false;

        record.offset = file.offset;
        record.is_outdated = kw_lease_file->aof.is_outdated && file.is_rewriting;
        record.size = file.size + file.buffered;
        record.omits_base = file.base_size == 0;
    }

    loaded_offset = 0;
    recorded_offset = record.offset;
    kw_lease_file_save_aof(record);
    return has_aof;
}

/* A final record must be replaced before the first reply, or it would vouch for the file after a power failure. */
static bool must_replace_final_record(void) {
    if (!kw_lease_file->aof.is_final) return false;
    return kw_lease->started && !kw_lease->replica;
}

void kw_aof_update(void) {
    if (needs_update || must_replace_final_record()) (void)update();
}

/*
 * The server has flushed and synced the file. A restarted primary that has not served yet still has the record of its
 * previous process. If a power failure has made that one worthless, it must not become a proof now.
 */
void kw_aof_on_shutdown(void) {
    if (!has_started_up || has_primary()) return;
    if (kw_server_info_aof().buffered > 0) return; /* the flush has failed, so this is no better than a crash */

    bool is_current = update();
    struct kw_aof_record record = kw_lease_file->aof;
    if (!is_current && record.offset > 0) record.offset = loaded_offset;
    record.is_final = true;
    kw_lease_file_save_aof(record);
}

void kw_aof_record_now(void) {
    if (!kw_lease->enabled) return; /* there is no lease file */
    kw_server_info_expect_frequent_reads();
    (void)update();
}

void kw_aof_on_wait(void) {
    expects_ack = true;
    kw_server_info_expect_frequent_reads();
}

/* An update now usually saves the one for the acknowledgment, so one INFO serves both purposes. */
long long kw_aof_read_offset(void) {
    if (expects_ack) {
        bool is_current = update();
        if (is_current) return recorded_offset;
    }
    return kw_idle_read_replication(false).offset;
}

/*
 * A primary releases WAIT as soon as it has run an ACK. It therefore stores the record first, and voids the ACK if that
 * fails. Otherwise:
 *
 *   1. The primary confirms a write that its replica has, and crashes before the write is in its own file.
 *   2. The file matches the previous record, so the restarted primary passes for complete.
 *   3. The replica copies it, and loses the write.
 */
static void on_ack(rm_command *replconf, int64_t offset) {
    if (offset > recorded_offset) {
        if (recorded_offset > 0) kw_server_info_expect_frequent_reads();
        needs_update = true;
    }

    kw_aof_update();
    if (kw_lease_file_is_unsaved()) kw_replication_void_ack(replconf);
}

void kw_aof_on_replconf(rm_command *replconf) {
    uint64_t offset;
    if (kw_replication_read_ack(replconf, &offset)) {
        on_ack(replconf, (int64_t)offset);
        return;
    }

    /* A replica sends its ACK later in this iteration of the event loop, so its update can wait until then. */
    if (kw_replication_is_ack_request(replconf)) kw_server_info_expect_frequent_reads();
    needs_update = true;
}

void kw_aof_print_info(rm_info_context *info) {
    rm.InfoAddFieldLongLong(info, "lacks_aof", kw_lease_file->aof.is_outdated || kw_lease_file_is_unsaved());
    rm.InfoAddFieldLongLong(info, "aof_offset", loaded_offset);
}
