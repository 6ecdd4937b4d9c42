/*
 * KEYWAY BACKUP and RESTORE. A backup is a snapshot image of the current state, streamed to bound memory use. RESTORE
 * validates the backup, then submits it in parts, one per log entry. The last part activates it and increments the
 * recovery epoch.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/locks/prefix/state/emulation.h"
#include "meta/machine/machine.h"
#include "meta/proxies/script_cache.h"
#include "meta/state/snapshot.h"

#define MIB                   UINT64_C(1048576)
#define WRITE_QUEUE_BYTES_MAX (64 * MIB) /* scripts that were admitted but are not applied yet */
#define OTHER_BYTES_MAX       (16 * MIB) /* slot map, users, settings, request IDs and the overhead of the caches */

_Static_assert(KW_LOCK_QUOTA + KW_PREFIX_QUOTA + KW_PREFIX_QUOTA / KW_EMULATION_RESERVE_DIVISOR +
                       KW_EMULATION_CACHE_BYTES_MAX + (uint64_t)KW_EMULATION_SCRIPTS_MAX * KW_EMULATION_VALUE_MAX +
                       KW_SCRIPT_CACHE_BYTES_MAX + WRITE_QUEUE_BYTES_MAX + OTHER_BYTES_MAX <=
                   KW_API_BULK_MAX,
               "a backup must fit when every quota and cache is full");

static void handle_backup(struct kw_api_call *call) {
    KW_ASSERT(call->linear);
    /* A backup is always a confirmed read, so its reply is a pending one. */
    call->pending->image = kw_meta_snapshot_take(kw_raft_node_state(call->api->raft_node));
    if (kw_meta_snapshot_bytes(call->pending->image) <= KW_API_BULK_MAX) return;
    kw_meta_snapshot_free(call->pending->image);
    call->pending->image = NULL;
    kw_str_resp_error(
        call->out,
        "ERR the metadata exceeds the backup limit of %d MiB. Stop a metadata node and copy its data directory instead",
        KW_API_BULK_MAX / (1024 * 1024));
}

/* The bytes of a backup while its parts are submitted. */
struct restore {
    struct kw_str scratch;
    struct kw_api_call origin; /* only its request ID is set */
    bool merge;
    unsigned next;
    size_t len;
    char bytes[];
};

static void restore_free(void *data) {
    struct restore *restore = data;
    kw_str_deinit(&restore->scratch);
    kw_free(restore);
}

static void on_part(void *ctx, int code, const struct kw_meta_record_result *result);

/* Submits the next part. Returns false if none is left. */
static bool submit_part(struct kw_api_pending *pending) {
    struct restore *restore = pending->data;
    struct kw_meta_record record = {0};
    if (!kw_meta_machine_restore_part(&record, &restore->scratch, restore->bytes, restore->len, restore->next))
        return false;
    if (restore->merge) record.type = KW_META_RECORD_MERGE;
    kw_api_call_request_id(record.request_id, &restore->origin, restore->next++);
    kw_api_call_submit_for(pending, &record, on_part);
    return true;
}

static void on_part(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_api_pending *pending = ctx;
    if (code) {
        kw_api_reply_raft_error(pending->api, &pending->reply, code);
    } else if (result->code && ((const struct restore *)pending->data)->merge) {
        kw_str_resp_error(&pending->reply, "ERR another restore interrupted this one. No changes were made");
    } else if (result->code) {
        kw_str_resp_error(
            &pending->reply,
            "ERR the metadata service was modified during the restore (%s). Restore into a new, empty service",
            kw_error_text(result->code));
    } else if (submit_part(pending)) {
        return;
    } else {
        kw_str_resp_simple(&pending->reply, "OK");
    }
    kw_api_pending_done(pending);
}

/* Validates a backup by loading it into a scratch state. Returns false after writing an error. */
static bool validate_backup(struct kw_api_call *call, const struct kw_arg *bytes) {
    char why[256] = "";
    struct kw_meta_state *scratch = kw_meta_state_new();
    int err = kw_meta_machine_load(scratch, bytes->data, bytes->len, why, sizeof(why));
    bool ahead = err == 0 && kw_meta_state_level(scratch) > kw_meta_state_level(kw_api_state(call->api));
    kw_meta_state_free(scratch);
    if (err == KW_EUNKNOWN) {
        kw_str_resp_error(call->out, "ERR cannot read this backup: %s", why);
    } else if (err) {
        kw_str_resp_error(call->out, "ERR the backup is invalid or corrupt: %s", why);
    } else if (ahead) {
        kw_str_resp_error(call->out, "ERR this backup requires a newer version on all metadata nodes. Check their "
                                     "format levels with KEYWAY STATUS");
    }
    return err == 0 && !ahead;
}

static void handle_restore(struct kw_api_call *call) {
    const struct kw_arg *bytes = &call->args[0];
    bool merge;
    if (!kw_api_args_parse_flag(call, 1, "merge", &merge) || !kw_api_call_require_leader(call)) return;
    /* With a request ID, this may be a retry of a RESTORE that succeeded. */
    if (!merge && !call->has_id && !kw_meta_state_accepts_restore(kw_api_state(call->api))) {
        kw_str_resp_error(call->out,
                          "ERR the metadata service already contains data. Restore into a new, empty service");
        return;
    }
    if (!validate_backup(call, bytes)) return;
    struct restore *restore = kw_malloc_try(sizeof(*restore) + bytes->len);
    if (!restore) {
        kw_str_resp_error(call->out, "ERR out of memory");
        return;
    }
    *restore = (struct restore){.origin.has_id = call->has_id, .merge = merge, .len = bytes->len};
    memcpy(restore->origin.request_id, call->request_id, sizeof(call->request_id));
    memcpy(restore->bytes, bytes->data, bytes->len);
    struct kw_api_pending *pending = kw_api_call_defer_with(call, restore, restore_free);
    if (!submit_part(pending)) on_part(pending, KW_EPROTOCOL, NULL);
}

/* KEYWAY INITIALIZED. Proxies send it when they connect: see meta/client/meta_nodes.h. */
static void handle_initialized(struct kw_api_call *call) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    if (!kw_meta_state_is_new(state)) {
        kw_str_resp_simple(call->out, "OK");
    } else if (kw_meta_state_index(state) == 0) {
        kw_str_resp_error(call->out, "LOADING this metadata node has not applied its log yet");
    } else {
        kw_str_resp_error(call->out, "EMPTY no cluster was attached and no backup was restored");
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|backup", 2, KW_API_READ, KW_API_LEADER_ONLY, handle_backup, 0, "", "Return a backup of all metadata, for use with RESTORE."},
    {"keyway|initialized", 2, KW_API_LOCAL, 0, handle_initialized, 0, "", "Return OK if a cluster was ever attached or a backup was restored. Used by proxies."},
    {"keyway|restore", -3, KW_API_WRITE, 0, handle_restore, 0, "<bytes> [MERGE]", "Restore a backup into a new, empty metadata service. MERGE restores only its settings, users, key families and scripts, into any service."},
};
/* clang-format on */
const struct kw_api_feature kw_backup_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
