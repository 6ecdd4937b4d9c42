/*
 * KEYWAY BACKUP and RESTORE. A backup is a snapshot image of the current state, streamed to bound memory use. RESTORE
 * validates the backup, then submits it in parts, one per log entry. The last part activates it and increments the
 * recovery epoch.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/config/removed.h"
#include "base/error.h"
#include "base/log.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/machine/lock_prefix.h"
#include "meta/machine/machine.h"
#include "meta/proxies/script_cache.h"
#include "meta/state/snapshot.h"

#define MIB                   UINT64_C(1048576)
#define WRITE_QUEUE_BYTES_MAX (64 * MIB) /* scripts that were admitted but are not applied yet */
#define OTHER_BYTES_MAX       (16 * MIB) /* slot map, users, settings, request IDs and the overhead of the caches */

static_assert(KW_LOCK_QUOTA + KW_SCRIPT_CACHE_BYTES_MAX + WRITE_QUEUE_BYTES_MAX + OTHER_BYTES_MAX <= KW_API_BULK_MAX,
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
    bool dropped_lock_prefix; /* the backup had the setting or its tables */
    uint64_t dropped_keys;    /* that were on the prefix */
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

/* keyway-cli prints the words after OK as a warning. */
static void reply_restored(struct kw_str *out, const struct restore *restore) {
    char text[256] = "OK";
    if (restore->dropped_lock_prefix) {
        snprintf(text, sizeof(text),
                 "OK The backup has used '" KW_LOCK_PREFIX_SETTING
                 "', which no longer exists. The setting and %llu key%s on "
                 "the prefix were not restored. Do not set 'durable off' for the applications that use lock libraries.",
                 (unsigned long long)restore->dropped_keys, restore->dropped_keys == 1 ? "" : "s");
        kw_log(KW_LOG_WARNING, "%s", text + strlen("OK "));
    }
    kw_str_resp_simple(out, text);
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
        reply_restored(&pending->reply, pending->data);
    }
    kw_api_pending_done(pending);
}

/* Validates a backup by loading it into the new state `backup`. Returns false after writing an error. */
static bool load_backup(struct kw_api_call *call, struct kw_meta_state *backup, const struct kw_arg *bytes) {
    char why[256] = "";
    int err = kw_meta_machine_load(backup, bytes->data, bytes->len, why, sizeof(why));
    bool ahead = err == 0 && kw_meta_state_level(backup) > kw_meta_state_level(kw_api_state(call->api));
    if (err == KW_EUNKNOWN) {
        kw_str_resp_error(call->out, "ERR cannot read this backup: %s", why);
    } else if (err) {
        kw_str_resp_error(call->out, "ERR the backup is invalid or corrupt: %s", why);
    } else if (ahead) {
        kw_str_resp_error(
            call->out,
            "ERR this backup has format level %u, but the service still uses level %u. No changes were made. "
            "Finish the upgrade with `keyway-cli meta finalize`, which ends rollback",
            kw_meta_state_level(backup), kw_meta_state_level(kw_api_state(call->api)));
    }
    return err == 0 && !ahead;
}

/*
 * Serializes a loaded backup without the data of 'lock-prefix'. Returns NULL if there is not enough memory. Each
 * member would stop at a backup that has the setting.
 */
static struct restore *restore_new(struct kw_meta_state *backup) {
    uint64_t prefix_keys = kw_pages_table_count(kw_meta_state_table(backup, KW_META_PREFIX_KEYS));
    bool dropped_lock_prefix = kw_lock_prefix_drop(backup);

    struct kw_meta_snapshot *image = kw_meta_snapshot_take(backup);
    struct restore *restore = kw_malloc_try(sizeof(*restore) + kw_meta_snapshot_bytes(image));
    if (restore) {
        *restore = (struct restore){.dropped_lock_prefix = dropped_lock_prefix, .dropped_keys = prefix_keys};
        size_t count;
        const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
        for (size_t i = 0; i < count; i++) {
            memcpy(restore->bytes + restore->len, pieces[i].base, pieces[i].len);
            restore->len += pieces[i].len;
        }
        KW_ASSERT(restore->len == kw_meta_snapshot_bytes(image));
    }
    kw_meta_snapshot_free(image);
    return restore;
}

static void handle_restore(struct kw_api_call *call) {
    bool merge;
    if (!kw_api_args_parse_flag(call, 1, "merge", &merge) || !kw_api_call_require_leader(call)) return;
    /* With a request ID, this may be a retry of a RESTORE that succeeded. */
    if (!merge && !call->has_id && !kw_meta_state_accepts_restore(kw_api_state(call->api))) {
        kw_str_resp_error(call->out,
                          "ERR the metadata service already contains data. Restore into a new, empty service");
        return;
    }
    struct kw_meta_state *backup = kw_meta_state_new();
    bool is_valid = load_backup(call, backup, &call->args[0]);
    struct restore *restore = is_valid ? restore_new(backup) : NULL;
    kw_meta_state_free(backup);
    if (is_valid && !restore) kw_str_resp_error(call->out, "ERR out of memory");
    if (!restore) return;

    restore->merge = merge;
    restore->origin.has_id = call->has_id;
    memcpy(restore->origin.request_id, call->request_id, sizeof(call->request_id));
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
