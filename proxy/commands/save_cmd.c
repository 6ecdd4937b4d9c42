/*
 * BGSAVE and SAVE on every primary. Each shard writes its own file, so the result is not a point-in-time snapshot.
 *
 * SAVE is never forwarded, because a primary that blocks for that long would be considered unresponsive and failed
 * over. The nodes run BGSAVE instead, and the client waits until every shard has finished.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/gather.h"
#include "proxy/session/handler.h"

void kw_save_cmd_bgsave(struct kw_command_call *call) {
    /* Some shards may have finished already when Valkey's BGSAVE CANCEL arrives. */
    bool cancels = call->argc == 2 && kw_arg_is(&call->argv[1], "cancel");
    kw_gather(call, kw_gather_first_status, &(struct kw_broadcast_options){.tolerant = cancels});
}

#define STATUS_QUERY "INFO server persistence" /* the reply to the preceding command is skipped */

enum { POLL_US = 20 * 1000 };

struct save {
    struct kw_async_steps steps;
    struct kw_str run_ids; /* owned; run IDs of the nodes that started the save */
};

static void save_free(void *context) {
    struct save *save = context;
    kw_str_deinit(&save->run_ids);
    kw_free(save);
}

/* Reads one shard's status. Returns true while it is saving. Writes to `error` if the save has failed. */
static bool parse_status(struct save *save, bool first, const redisReply *reply, struct kw_str *error) {
    const char *info = kw_redis_reply_string(reply), *run_id = kw_redis_reply_info_find(info, "run_id");
    if (!run_id) {
        kw_str_resp_error(error, "%s", kw_redis_reply_error(reply, "ERR Unexpected reply from a node to 'save'"));
        return false;
    }
    size_t len = strcspn(run_id, "\r");
    if (first) kw_str_append(&save->run_ids, run_id, len);
    if (!memmem(save->run_ids.data, save->run_ids.len, run_id, len)) {
        kw_str_resp_error(error, "ERR A primary changed during SAVE, so its shard may not be saved. Try again.");
    } else if (kw_redis_reply_info_is(info, "rdb_bgsave_in_progress", "1")) {
        return true;
    } else if (!kw_redis_reply_info_is(info, "rdb_last_bgsave_status", "ok")) {
        kw_str_resp_error(error, "ERR SAVE failed on a shard. Check the logs of the Redis nodes.");
    }
    return false;
}

static bool merge_status(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    struct save *save = group->context;
    struct kw_str out = {0};
    bool first = save->run_ids.len == 0, saving = false;
    for (uint32_t i = 0; i < group->part_count && !out.len; i++) {
        redisReply *reply = kw_gather_parse_reply(&group->parts[i]->reply);
        saving |= parse_status(save, first, reply, &out);
        if (reply) freeReplyObject(reply);
    }
    if (saving && !out.len) return kw_async_steps_continue(worker, parent);
    if (!out.len) kw_str_resp_simple(&out, "OK");
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&out);
    return true;
}

static void poll_status(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    /* No shard has this many replicas, so WAIT simply sleeps for POLL_US. */
    struct kw_str frame = {0};
    kw_resp_command(&frame, "WAIT 9999 %d", POLL_US / 1000);
    kw_resp_command(&frame, STATUS_QUERY);
    struct kw_broadcast_options options = {
        .plain = true, .private_links = true, .blocks = true, .block_us = POLL_US, .skip = 1};
    kw_fan_out_broadcast_again(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

void kw_save_cmd(struct kw_command_call *call) {
    struct kw_str frame = {0};
    kw_resp_command(&frame, "BGSAVE");
    kw_resp_command(&frame, STATUS_QUERY);
    struct save *save = kw_calloc(1, sizeof(*save));
    save->steps.next = poll_status;
    struct kw_broadcast_options options = {
        .merge = merge_status, .plain = true, .skip = 1, .context = save, .free_context = save_free};
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}
