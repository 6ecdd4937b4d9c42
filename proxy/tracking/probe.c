/*
 * Redis 7.0 does not track what the steps of a cross-slot request read. The proxy would have to invalidate those keys
 * right after the reply, so a client could not even cache a strict MGET. A silent EXISTS before the request makes the
 * nodes track them. reads.c then trusts each key whose EXISTS has succeeded, and that has had no invalidation since.
 */
#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/command.h"
#include "cluster/keyspace/name_rule.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/session/session.h"
#include "proxy/tracking/internal.h"

enum { WRITES_MAX = 256 }; /* bounds the time for each read key */

struct probe {
    struct kw_args reads, writes; /* keys */
};

static bool needs_probe(const struct kw_session *session) {
    const struct kw_tracker *tracker = kw_tracking_tracker_of(session);
    if (tracker->options.bcast || !session->pipeline.caches || kw_command_accepts_newer()) return false;
    /* A replay, and a MULTI that runs in steps, expect one request for each command. */
    return !session->is_replaying && !session->pipeline.cold->capture;
}

static void add_keys(struct probe *probe, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    bool is_read = cmd->flags & KW_CMD_READONLY && !kw_command_runs_script(cmd);
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys);
    for (unsigned i = 0; i < keys.count; i++) {
        if (is_read) {
            kw_args_add(&probe->reads, &argv[keys.pos[i]], 1);
        } else if (probe->writes.argc < WRITES_MAX) {
            kw_args_add(&probe->writes, &argv[keys.pos[i]], 1);
        }
    }
    kw_command_keys_deinit(&keys);
}

static void send_exists(struct kw_session *session, const struct kw_args *command) {
    const struct kw_command *cmd = kw_command_resolve(command->argv, command->argc);
    struct kw_plan plan;
    kw_planner_plan(session->worker->planner, cmd, command->argv, command->argc, &plan);
    if (plan.kind == KW_PLAN_SPLIT) kw_fan_out_split_silent(&session->pipeline, cmd, &plan, command->argv);
    if (plan.kind != KW_PLAN_FORWARD) return;

    struct kw_request *req = kw_dispatch_enqueue(session, cmd, plan.slot);
    req->delivery.is_silent = true;
    if (plan.key_count > 1) req->plan.flags |= KW_REQF_MULTIKEY;
    if (session->pipeline.ns) kw_reply_names_mark(req, session->pipeline.ns);
    struct kw_str frame = {0};
    kw_resp_command_argv(&frame, command->argv, command->argc);
    kw_dispatch_send(session, req, &frame);
    kw_str_deinit(&frame);
}

/* Frees the probe. Leaves out the keys that the request may change, which would otherwise be invalidated twice. */
static void send_probe(struct kw_session *session, struct probe *probe) {
    struct kw_args command = {0};
    kw_args_add_text(&command, "EXISTS");
    for (size_t i = 0; i < probe->reads.argc; i++) {
        if (!kw_args_contain(&probe->writes, probe->reads.argv[i])) kw_args_add(&command, &probe->reads.argv[i], 1);
    }
    /* Its reply does not matter. If it were strict, a change of a key would repeat it in a batch, which tracks nothing.
     */
    bool had_opted_out = session->pipeline.opts_out_of_order;
    session->pipeline.opts_out_of_order = true;
    if (command.argc > 1) send_exists(session, &command);
    session->pipeline.opts_out_of_order = had_opted_out;
    kw_args_deinit(&command);
    kw_args_deinit(&probe->reads);
    kw_args_deinit(&probe->writes);
}

void kw_tracking_probe_command(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                               size_t argc) {
    if (!needs_probe(session)) return;
    struct probe probe = {0};
    add_keys(&probe, cmd, argv, argc);
    send_probe(session, &probe);
}

void kw_tracking_probe_transaction(struct kw_session *session, struct kw_arg frames) {
    if (!needs_probe(session)) return;
    struct probe probe = {0};
    struct kw_arg *argv = NULL;
    for (size_t argc; (argc = kw_request_parser_next_argv(&frames, &argv));)
        add_keys(&probe, kw_command_resolve(argv, argc), argv, argc);
    kw_free(argv);
    send_probe(session, &probe);
}
