/*
 * Parses the shards' replies with hiredis. Each is copied, so this suits only infrequent commands. If a reply is not
 * valid RESP, the client gets an error.
 */
#include "proxy/session/gather.h"

#include <hiredis/hiredis.h>

#include "base/alloc.h"
#include "proxy/core/worker.h"
#include "proxy/session/handler.h"

struct gather {
    kw_gather_finish *finish;
    void *context; /* owned; freed by free_context */
    void (*free_context)(void *context);
};

static void gather_free(void *context) {
    struct gather *gather = context;
    if (gather->free_context) gather->free_context(gather->context);
    kw_free(gather);
}

struct redisReply *kw_gather_parse_reply(const struct kw_outq *bytes) {
    redisReader *reader = redisReaderCreate();
    if (!reader) return NULL;
    void *reply = NULL;
    int err = REDIS_OK;
    for (const struct kw_seg *seg = bytes->head; seg && err == REDIS_OK; seg = seg->next) {
        err = redisReaderFeed(reader, seg->chunk->data + seg->off, seg->len);
    }
    if (err == REDIS_OK) err = redisReaderGetReply(reader, &reply);
    if (err != REDIS_OK) reply = NULL;
    redisReaderFree(reader);
    return reply;
}

static bool merge(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    struct gather *gather = group->context;
    struct kw_str out = {0};
    struct kw_gathered all = {
        .replies = kw_calloc(group->part_count, sizeof(redisReply *)),
        .names = kw_calloc(group->part_count, sizeof(char *)),
        .count = group->part_count,
        .is_partial = group->is_partial,
        .worker = worker,
        .cmd = parent->plan.cmd,
        .context = gather->context,
        .resp = kw_request_resp(parent),
        .out = &out,
    };
    bool parsed = true;
    for (uint32_t i = 0; i < group->part_count; i++) {
        all.replies[i] = kw_gather_parse_reply(&group->parts[i]->reply);
        all.names[i] = kw_fan_out_part_name(worker, group->parts[i]);
        parsed = parsed && all.replies[i];
    }
    if (parsed) gather->finish(&all);
    if (out.len == 0) kw_str_resp_error(&out, "ERR Unexpected reply from a node");
    kw_request_reply_text(worker, parent, out.data, out.len);
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (all.replies[i]) freeReplyObject(all.replies[i]);
    }
    kw_free(all.replies);
    kw_free(all.names);
    kw_str_deinit(&out);
    return true;
}

struct kw_broadcast_options kw_gather_options(kw_gather_finish *finish, struct kw_broadcast_options options) {
    KW_ASSERT(finish);
    struct gather *gather = kw_malloc(sizeof(*gather));
    *gather = (struct gather){finish, options.context, options.free_context};
    options.merge = merge;
    options.context = gather;
    options.free_context = gather_free;
    return options;
}

void kw_gather(struct kw_command_call *call, kw_gather_finish *finish, const struct kw_broadcast_options *options) {
    struct kw_broadcast_options all = kw_gather_options(finish, options ? *options : (struct kw_broadcast_options){0});
    all.plain = true;
    kw_handler_broadcast_same(call, &all);
}

void kw_gather_texts(struct kw_gathered *all) {
    bool same = true;
    for (uint32_t i = 0; i < all->count; i++) {
        if (all->replies[i]->type != REDIS_REPLY_STRING) return;
        same = same && kw_redis_reply_same(all->replies[0], all->replies[i]);
    }
    struct kw_str text = {0};
    if (same) {
        kw_str_append(&text, all->replies[0]->str, all->replies[0]->len);
    } else {
        for (uint32_t i = 0; i < all->count; i++) {
            kw_str_printf(&text, "%s# Node %s\n", i ? "\n" : "", all->names[i]);
            kw_str_append(&text, all->replies[i]->str, all->replies[i]->len);
        }
    }
    kw_str_resp_verbatim(all->out, all->resp, text.data ? text.data : "", text.len);
    kw_str_deinit(&text);
}

void kw_gather_first_status(struct kw_gathered *all) {
    const redisReply *error = NULL;
    for (uint32_t i = 0; i < all->count; i++) {
        const redisReply *reply = all->replies[i];
        if (reply->type == REDIS_REPLY_STATUS) {
            kw_str_resp_simple(all->out, reply->str);
            return;
        }
        if (!error && reply->type == REDIS_REPLY_ERROR) error = reply;
    }
    if (error) {
        kw_str_resp_error(all->out, "%s", error->str);
    } else {
        kw_str_resp_null(all->out, all->resp);
    }
}

size_t kw_gather_elements(const struct kw_gathered *all) {
    size_t count = 0;
    for (uint32_t i = 0; i < all->count; i++) count += kw_redis_reply_len(all->replies[i]);
    return count;
}
