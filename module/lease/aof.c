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

#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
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

/* Returns a number that changes when the host boots, or 0 if there is none. */
static int64_t boot_id(void) {
    static int64_t id = -1;
    if (id >= 0) return id;
    FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");
    if (!file || fread(&id, sizeof(id), 1, file) != 1) id = 0; /* its first eight digits */
    if (file) (void)fclose(file);
    return id;
}

/*
 * A shortfall is stored, because the file can grow afterward, for example when keys expire. The offset that such a file
 * reaches is an upper bound, because the replication stream also carries pings and messages.
 */
static void check_loaded_file(struct kw_aof_record *record) {
    struct kw_aof_info file = kw_server_info_aof();
    int64_t size = file.size - (record->omits_base ? file.base_size : 0);
    bool is_short = size < record->size && record->offset >= 0;
    if (record->is_outdated) {
        record->offset = -1;
    } else if (is_short && record->is_final) {
        /* The server had flushed the file, so an operator has repaired, replaced or deleted it. Nothing is proved. */
        record->offset = record->size = 0;
    } else if (is_short) {
        int64_t reached = record->offset - (record->size - size);
        record->offset = reached > 0 ? -reached : -1;
    }
    bool has_booted = !record->boot_id || record->boot_id != boot_id();
    bool may_be_old = has_booted && !record->is_final;
    loaded_offset = may_be_old && record->offset > 0 && !kw_lease->replica ? 0 : record->offset;
}

void kw_aof_on_loading(bool finished) {
    struct kw_aof_record record = kw_lease_file->aof;
    recorded_offset = 0;
    if (has_started_up) {
        record.is_outdated = true;
        loaded_offset = 0;
    } else if (finished) {
        check_loaded_file(&record);
    }
    kw_lease_file_save_aof(record);
}

void kw_aof_on_cron(void) {
    bool is_saving = kw_lease_file->aof.is_outdated && rm.GetContextFlags(kw_context) & RM_HAS_AOF;
    kw_safety_report(KW_SAFETY_REWRITE, is_saving && kw_server_info_rewrite_has_failed());
    needs_update = true;
}

/*
 * Returns true if it has recorded the current offset. A restarted node keeps the previous process's record for as long
 * as the leader may need it.
 */
static bool update(void) {
    needs_update = expects_ack = false;
    int flags = rm.GetContextFlags(kw_context);
    has_started_up |= !(flags & RM_IS_LOADING);
    if (!kw_lease->started || flags & RM_IS_LOADING) return false;
    struct kw_aof_record record = {.is_outdated = true, .boot_id = boot_id()};
    if (flags & RM_HAS_AOF) {
        struct kw_aof_info file = kw_server_info_aof();
        if ((kw_node_table_primary_id()[0] && !(flags & RM_IS_REPLICA)) || !file.has_synced) return false;
        record.offset = file.offset;
        record.is_outdated = kw_lease_file->aof.is_outdated && file.is_rewriting;
        record.size = file.size + file.buffered;
        record.omits_base = file.base_size == 0;
    }
    loaded_offset = 0;
    recorded_offset = record.offset;
    kw_lease_file_save_aof(record);
    return flags & RM_HAS_AOF;
}

/* A final record must be replaced before the first reply, or it would vouch for the file after a power failure. */
void kw_aof_update(void) {
    bool serves_again = kw_lease_file->aof.is_final && kw_lease->started && !kw_lease->replica;
    if (needs_update || serves_again) (void)update();
}

/*
 * The server has flushed and synced the file. A restarted primary that has not served yet still has the record of its
 * previous process. If a power failure has made that one worthless, it must not become a proof now.
 */
void kw_aof_on_shutdown(void) {
    if (!has_started_up || kw_node_table_primary_id()[0]) return;
    if (kw_server_info_aof().buffered > 0) return; /* the flush has failed, so this is no better than a crash */
    bool is_current = update();
    struct kw_aof_record record = kw_lease_file->aof;
    if (!is_current && record.offset > 0) record.offset = loaded_offset;
    record.is_final = true;
    kw_lease_file_save_aof(record);
}

void kw_aof_on_wait(void) {
    expects_ack = true;
    kw_server_info_expect_frequent_reads();
}

/* An update now usually saves the one for the acknowledgment, so one INFO serves both purposes. */
long long kw_aof_read_offset(void) {
    return expects_ack && update() ? recorded_offset : kw_server_info_replication(false).offset;
}

/*
 * A replica sends its ACK later in this iteration of the event loop. A primary releases WAIT as soon as it has run one,
 * so it cannot defer the update.
 */
void kw_aof_on_replconf(rm_command *replconf) {
    uint64_t offset;
    if (!kw_replication_read_ack(replconf, &offset)) {
        if (kw_replication_is_ack_request(replconf)) kw_server_info_expect_frequent_reads();
        needs_update = true;
        return;
    }
    if (recorded_offset > 0 && (int64_t)offset > recorded_offset) kw_server_info_expect_frequent_reads();
    needs_update |= (int64_t)offset > recorded_offset;
    kw_aof_update();
    if (kw_lease_file_is_unsaved()) kw_replication_void_ack(replconf);
}

void kw_aof_print_info(rm_info_context *info) {
    rm.InfoAddFieldLongLong(info, "lacks_aof", kw_lease_file->aof.is_outdated || kw_lease_file_is_unsaved());
    rm.InfoAddFieldLongLong(info, "aof_offset", loaded_offset);
}
