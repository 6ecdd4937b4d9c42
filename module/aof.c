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
#include "module/module.h"

#include <stdio.h>
#include <stdlib.h>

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
