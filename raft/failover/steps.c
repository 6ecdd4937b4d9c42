/* See failover.h: the steps of a failover, as records and as commands to the Redis nodes. */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "lua/scripts/embedded.h"
#include "raft/failover/internal.h"
#include "raft/failover/takeover.h"
#include "raft/leader/expiry.h"

enum { ANSWER_MS = 100 };

static void on_recorded(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_failover *failover = ctx;
    if (!code && result) code = result->code;
    if (code) kw_log(KW_LOG_NOTICE, "failover: Cannot record a step: %s.", kw_error_text(code));
    failover->open--;
    if (failover->closing) {
        kw_failover_free_when_done(failover);
    } else {
        kw_failover_done_step(failover, code == 0);
    }
}

bool kw_failover_submit(struct kw_failover *failover, const struct kw_record *record) {
    if (kw_raft_node_submit(failover->options.raft_node, record, on_recorded, failover)) return false;
    failover->open++;
    return true;
}

struct kw_record kw_failover_record(const struct kw_failover *failover, enum kw_record_type type) {
    return (struct kw_record){.type = type,
                              .table = KW_META_OPERATIONS,
                              .expect = failover->op_version ? failover->op_version : KW_EXPECT_ABSENT,
                              .key = KW_FAILOVER_KEY,
                              .key_len = sizeof(KW_FAILOVER_KEY) - 1};
}

bool kw_failover_record_op(struct kw_failover *failover, const struct kw_failover_op *op) {
    struct kw_str text = {0};
    kw_failover_op_print(&text, op);
    struct kw_record record = kw_failover_record(failover, KW_RECORD_PUT);
    record.value = text.data;
    record.value_len = text.len;
    bool sent = kw_failover_submit(failover, &record);
    kw_str_deinit(&text);
    return sent;
}

/* The observer may have seen the new primary first. Then its map does not say whose place that one has taken. */
static void demote(struct kw_map *map, const char *id, unsigned to, bool dead) {
    int old = kw_map_find(map, id);
    bool owns = old < 0 || old == (int)to;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && !owns; slot++) owns = map->owner[slot] == old;
    if (owns || !map->nodes[old].primary) return;
    map->nodes[old].primary = false;
    map->nodes[old].failed = dead;
    map->nodes[old].primary_index = (int)to;
    map->nodes[old].config_epoch = map->nodes[to].config_epoch;
}

/*
 * Both or neither: the map may have changed meanwhile, and then the step is done again. While a member of an older
 * version is there, the two are submitted in one turn, which makes them one entry of the log.
 */
bool kw_failover_finish(struct kw_failover *failover, unsigned to) {
    struct kw_raft_node *raft_node = failover->options.raft_node;
    bool dead = failover->op.reason != KW_FAILOVER_PLANNED;
    struct kw_map *fresh = kw_map_promote(failover->map, to, failover->progress.epoch, dead);
    struct kw_str bytes = {0}, both = {0};
    demote(fresh, failover->op.from, to, dead);
    kw_map_encode(&bytes, fresh);
    struct kw_record map = {
        .type = KW_RECORD_MAP, .expect = failover->map->version, .value = bytes.data, .value_len = bytes.len};
    struct kw_record forget = kw_failover_record(failover, KW_RECORD_DELETE);
    kw_record_encode(&both, &map, kw_raft_node_level(raft_node));
    kw_record_encode(&both, &forget, kw_raft_node_level(raft_node));
    struct kw_record group = {.type = KW_RECORD_GROUP, .value = both.data, .value_len = both.len};
    bool sent = kw_record_allowed(&group, kw_raft_node_level(raft_node))
                    ? kw_failover_submit(failover, &group)
                    : kw_raft_node_submit(raft_node, &map, NULL, NULL) == 0 && kw_failover_submit(failover, &forget);
    kw_str_deinit(&bytes);
    kw_str_deinit(&both);
    kw_map_unref(fresh);
    return sent;
}

/* What `to` says of itself in CLUSTER NODES. */
static void take_view(struct kw_failover *failover, const redisReply *reply) {
    struct kw_topo_view *view;
    if (reply->type != REDIS_REPLY_STRING || kw_topo_view_parse(&view, reply->str, reply->len, "127.0.0.1")) return;
    failover->progress.primary = kw_topo_view_self_primary(view);
    kw_topo_view_self_claims(view, &failover->progress.slots, &failover->progress.epoch);
    failover->progress.highest_epoch = kw_topo_view_highest_epoch(view);
    failover->progress.view_ms = failover->doing_ms;
    if (!failover->progress.first_view_ms) failover->progress.first_view_ms = kw_clock_ms();
    kw_topo_view_free(view);
}

static void note_step_error(struct kw_failover *failover, const char *error) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING, "failover: A Redis node rejected a step: %.200s", error);
    if (failover->doing_version != failover->op_version || failover->doing.node >= failover->map->node_count) return;
    const struct kw_map_node *node = &failover->map->nodes[failover->doing.node];
    if (!failover->step_error.len) failover->step_error_ms = kw_clock_ms();
    kw_str_clear(&failover->step_error);
    kw_str_printf(&failover->step_error, "node %s:%u rejected a step (%.200s)", node->host, node->port, error);
}

static void on_answer(void *ctx, const redisReply *reply) {
    struct kw_failover *failover = ctx;
    struct kw_failover_progress *progress = &failover->progress;
    if (failover->closing) return;
    bool good = reply && reply->type != REDIS_REPLY_ERROR;
    if (reply && !good) note_step_error(failover, reply->str);
    bool counts = good && failover->doing_version == failover->op_version;
    switch (counts ? failover->doing.action : KW_DO_NOTHING) {
    case KW_DO_PAUSE:
        progress->paused_ms = failover->doing_ms;
        progress->held_ms = kw_clock_ms();
        break;
    case KW_DO_RESUME: progress->resumed = true; break;
    case KW_DO_VIEW: take_view(failover, reply); break;
    case KW_DO_TAKEOVER:
        if (reply->type != REDIS_REPLY_INTEGER) break;
        kw_log(KW_LOG_NOTICE, "failover: Assigned the new primary %lld slot%s of its shard that it did not know about.",
               reply->integer, reply->integer == 1 ? "" : "s");
        break;
    default: break;
    }
    kw_failover_done_step(failover, good);
}

static bool send_bump(struct kw_failover *failover, const char *id) {
    const struct kw_probe *probe = kw_prober_find(failover->prober, id);
    char expiry[24];
    const char *argv[] = {"EVAL_RO", kw_lua_failover_bump_epoch, "0", expiry}; /* also while writes are paused */
    if (!probe) return false;
    snprintf(expiry, sizeof(expiry), "%lld", kw_expiry_us(probe, KW_FAILOVER_EXPIRE_MS));
    return kw_prober_command(failover->prober, id, on_answer, failover, KW_ARRAY_LEN(argv), argv, NULL) == 0;
}

bool kw_failover_send_step(struct kw_failover *failover, const char *id, enum kw_failover_action action) {
    static const struct {
        int argc;
        const char *argv[4];
    } commands[] = {
        [KW_DO_PAUSE] = {4, {"CLIENT", "PAUSE", "7000", "WRITE"}}, /* KW_FAILOVER_HOLD_MS */
        [KW_DO_RESUME] = {2, {"CLIENT", "UNPAUSE"}},
        [KW_DO_VIEW] = {2, {"CLUSTER", "NODES"}},
    };
    struct kw_failover_progress *progress = &failover->progress;
    failover->doing_ms = kw_clock_ms();
    failover->doing_version = failover->op_version;
    if (action == KW_DO_BUMP) progress->bumped_ms = failover->doing_ms;
    if (action == KW_DO_TAKEOVER) progress->tried_ms = failover->doing_ms;
    if (action == KW_DO_TAKEOVER || action == KW_DO_BUMP) progress->view_ms = 0;
    if (action == KW_DO_BUMP) return send_bump(failover, id);
    if (action == KW_DO_TAKEOVER) {
        const struct kw_meta_state *state = kw_raft_node_state(failover->options.raft_node);
        return kw_takeover_send(failover->prober, id, state, on_answer, failover) == 0;
    }
    const char *argv[KW_ARRAY_LEN(commands[0].argv)];
    memcpy(argv, commands[action].argv, sizeof(argv));
    return kw_prober_command(failover->prober, id, on_answer, failover, commands[action].argc, argv, NULL) == 0;
}

static void on_confirmed(void *ctx, int code, const struct kw_meta_result *result KW_UNUSED) {
    struct kw_failover *failover = ctx;
    uint64_t version = failover->op_version;
    failover->open--;
    if (failover->closing) {
        kw_failover_free_when_done(failover);
        return;
    }
    if (!code) kw_failover_take_op(failover);
    bool still = !code && failover->leads && version == failover->op_version &&
                 kw_clock_ms() - failover->doing_ms < ANSWER_MS; /* what the plan knew may not hold for longer */
    if (!still || !kw_failover_send_step(failover, failover->op.to, KW_DO_TAKEOVER))
        kw_failover_done_step(failover, false);
}

/*
 * A leader that is new, or was stopped for a while, may not know the latest record. Before it does what cannot be
 * undone a majority has to confirm that it leads.
 */
bool kw_failover_take_over(struct kw_failover *failover) {
    failover->doing_ms = kw_clock_ms();
    if (kw_raft_node_read(failover->options.raft_node, on_confirmed, failover)) return false;
    failover->open++;
    return true;
}
