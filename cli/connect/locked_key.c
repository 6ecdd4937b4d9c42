/* A transaction holds its locks for about a millisecond, so the first pauses are short. */
#include "cli/connect/locked_key.h"

#include "base/clock.h"
#include "base/resp/command.h"
#include "cli/connect/link.h"
#include "cli/lib/process.h"
#include "cli/lib/screen.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { WAIT_MS = 10 * 1000, TRIES_PER_STEP = 50 }; /* each step makes the pauses a millisecond longer */

bool kw_cli_locked_key_is_rejection(const redisReply *reply) {
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ERROR)) return false;
    return kw_module_is_rejection(reply->str) || kw_redis_reply_is_error(reply, "BUSY ");
}

static redisReply *ask(redisContext *link, const struct kw_str *frame) {
    KW_ASSERT(frame->len > 0);
    if (link == nullptr || link->err != 0) return nullptr;
    (void)redisAppendFormattedCommand(link, frame->data, frame->len);
    return kw_cli_link_reply(link);
}

redisReply *kw_cli_locked_key_query(redisContext *link, bool *stays_locked, const char *query, struct kw_arg key) {
    struct kw_str frame = {};
    uint64_t deadline_ms = kw_clock_ms() + WAIT_MS;
    kw_resp_command(&frame, query, (int)key.len, key.data);
    redisReply *reply = ask(link, &frame);
    for (unsigned tries = 0; kw_cli_locked_key_is_rejection(reply) && !*stays_locked; tries++) {
        freeReplyObject(reply);
        kw_process_pause_ms(1 + tries / TRIES_PER_STEP);
        reply = ask(link, &frame);
        bool is_over = kw_clock_ms() >= deadline_ms || kw_cli_screen_interrupted();
        *stays_locked = is_over && kw_cli_locked_key_is_rejection(reply);
    }
    kw_str_deinit(&frame);
    return reply;
}
