/*
 * FENCED name token COMMAND ...: runs the command unless its shard has seen a higher token of that lock. So a holder
 * that was frozen until its lock was another's cannot write any more.
 *
 * Check and command are one script at the node. The highest token is a key in the slot of the command's own keys, one
 * for each lock, and expires when nobody has used it for KEEP_S. Everything else is as with any command of one slot:
 * the same links, order and redirects.
 */
#include <stdio.h>

#include "base/base.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/planner.h"
#include "cluster/slot.h"
#include "lua/across/texts.h"
#include "proxy/commands/handlers.h"
#include "proxy/names/reserved.h"
#include "proxy/request/complete.h"
#include "proxy/request/dispatch.h"
#include "proxy/request/script_wrap.h"
#include "proxy/session/session.h"
#include "proxy/thread/request.h"
#include "proxy/thread/worker.h"

enum {
    FIRST = 3,        /* where the command begins */
    WORDS_MAX = 7000, /* more do not fit on the stack of a script */
};

#define KEEP_S "604800" /* a week */

/*
 * ARGV: token, how long to keep it, the command. Errors come back as the command's own. A token that was seen is
 * written again only when half of its time is over.
 */
static const char guard[] =
    "local token,highest=tonumber(ARGV[1]),tonumber(redis.call('GET',KEYS[1]) or 0) "
    "if token<highest then return {err=string.format('STALETOKEN %.0f is lower than %.0f. The lock was lost. "
    "The command did not run.',token,highest)} end "
    "if token>highest or redis.call('TTL',KEYS[1])<ARGV[2]/2 then "
    "local set=redis.pcall('SET',KEYS[1],ARGV[1],'EX',ARGV[2]) if set.err then return set end end ";

/* For each slot a number whose text is in it. */
static uint32_t tags[KW_SLOT_COUNT];

static void find_tags(void) {
    char text[16];
    unsigned missing = KW_SLOT_COUNT;
    for (uint32_t number = 1; missing > 0; number++) {
        int len = snprintf(text, sizeof(text), "%u", number);
        uint32_t *tag = &tags[kw_slot_of_key(text, (size_t)len)];
        if (*tag) continue;
        *tag = number;
        missing--;
    }
}

static void put_fence(struct kw_str *out, const struct kw_arg *name, int slot) {
    static uv_once_t once = UV_ONCE_INIT;
    struct kw_str key = {0};
    uv_once(&once, find_tags);
    kw_str_printf(&key, KW_FENCE_PREFIX "%u}", tags[slot]);
    kw_str_append(&key, name->data, name->len);
    kw_str_resp_bulk(out, key.data, key.len);
    kw_str_deinit(&key);
}

static void put_script(struct kw_str *out, int resp) {
    struct kw_str script = {0};
    kw_str_append_text(&script, guard);
    if (resp == 3) kw_str_append_text(&script, kw_across_shapes);
    kw_str_append_text(&script, resp == 3 ? "local a={unpack(ARGV,3)} return in_resp3(a,#a)"
                                          : "return redis.pcall(unpack(ARGV,3))");
    kw_str_resp_bulk(out, script.data, script.len);
    kw_str_deinit(&script);
}

static void encode(struct kw_str *out, const struct kw_command_call *call, const struct kw_command *cmd, int slot) {
    const struct kw_arg *argv = call->argv + FIRST;
    size_t argc = call->argc - FIRST;
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* they were found before, for the slot */
    kw_str_resp_array(out, 3 + 1 + keys.count + 2 + argc);
    kw_str_resp_text(out, "EVAL");
    put_script(out, call->resp);
    kw_str_resp_count(out, keys.count + 1);
    put_fence(out, &call->argv[1], slot);
    for (unsigned i = 0; i < keys.count; i++) kw_str_resp_bulk(out, argv[keys.pos[i]].data, argv[keys.pos[i]].len);
    kw_str_resp_bulk(out, call->argv[2].data, call->argv[2].len);
    kw_str_resp_text(out, KEEP_S);
    for (size_t i = 0; i < argc; i++) kw_str_resp_bulk(out, argv[i].data, argv[i].len);
    kw_key_positions_deinit(&keys);
}

/* Why the command cannot run in a script at one node; NULL: it can. */
static const char *why_not(const struct kw_command *cmd, size_t argc, const struct kw_plan *plan) {
    if (argc > WORDS_MAX) return "it has too many arguments";
    if (plan->kind == KW_PLAN_SPLIT) return "its keys are in different slots. Give them a common hash tag.";
    if (plan->kind == KW_PLAN_EXCLUSIVE) return "blocking commands and WATCH are not supported";
    if (cmd->flags & KW_CMD_NOSCRIPT)
        return "it is not allowed in scripts. To fence a script, compare the token in the script itself.";
    if (plan->kind != KW_PLAN_FORWARD || plan->slot < 0) return "it has no key";
    if (!kw_client_user_may(cmd) || kw_script_wrap_wanted(cmd)) return "it is not allowed in scripts";
    return NULL;
}

/* The slot of the command that is to be fenced; -1 after an error was written. */
static int judge(struct kw_command_call *call, const struct kw_command *cmd) {
    const struct kw_arg *argv = call->argv + FIRST;
    size_t argc = call->argc - FIRST;
    struct kw_plan plan;
    long long token;
    if (!kw_arg_int(&call->argv[2], &token) || token <= 0) {
        kw_str_resp_error(call->out, "ERR The fencing token must be the positive integer that LOCK ACQUIRE returned");
    } else if (!cmd || !kw_command_is_accepted(cmd)) {
        kw_planner_unknown_error(call->out, argv, argc);
    } else if (!kw_command_arity_ok(cmd, argc)) {
        kw_planner_arity_error(call->out, cmd);
    } else {
        kw_planner_plan(call->session->worker->planner, cmd, argv, argc, &plan);
        const char *why = plan.kind == KW_PLAN_ERROR ? NULL : why_not(cmd, argc, &plan);
        if (kw_names_reserved(call->session, argv, &plan, call->out)) return -1;
        if (plan.kind != KW_PLAN_ERROR && !why) return plan.slot;
        if (why)
            kw_str_resp_error(call->out, "ERR '%s' cannot be fenced: %s", cmd->name, why);
        else
            kw_str_append(call->out, plan.error->data, plan.error->len);
    }
    return -1;
}

void kw_cmd_fenced(struct kw_command_call *call) {
    struct kw_pipeline *pipeline = &call->session->pipeline;
    struct kw_worker *worker = call->session->worker;
    const struct kw_command *cmd = kw_command_resolve(call->argv + FIRST, call->argc - FIRST);
    int slot = judge(call, cmd);
    if (slot < 0) return;
    struct kw_str frame = {0};
    encode(&frame, call, cmd, slot);
    struct kw_request *req = kw_request_new(worker);
    req->cmd = call->cmd;
    req->slot = (int16_t)slot;
    req->start_us = kw_worker_now_us(worker);
    req->flags |= KW_REQF_MULTIKEY;
    kw_request_enqueue(pipeline, req);
    if (frame.len < KW_REF_MIN) {
        kw_dispatch_new(pipeline, req, frame.data, frame.len);
    } else if (kw_request_keep_copy(worker, req, frame.data, frame.len)) {
        kw_request_reply_error(worker, req, "ERR out of memory");
        kw_request_complete(worker, req);
    } else {
        kw_dispatch_new(pipeline, req, NULL, 0);
    }
    kw_str_deinit(&frame);
}
