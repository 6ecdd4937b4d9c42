/*
 * KEYWAY REBALANCE, RESHARD and CANCEL: slots that move to other shards. Here the plan is made and recorded; the leader
 * then does it (raft/migration/migration.h), whoever that is. KEYWAY OPS shows how far it has come.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/migration/rebalance.h"
#include "cluster/topology/lock_module.h"
#include "raft/commands/features.h"
#include "raft/failover/cross_slot.h"
#include "raft/leader/handover.h"

struct plan {
    const struct kw_map *map;
    struct kw_move_shard *shards; /* own; in the order of their slots, those without any at the end */
    unsigned count;
    struct kw_move_op op; /* own */
    uint64_t expect;      /* version of the last operation's record */
    bool only_shown;
};

/* ---- the shards */

static struct kw_move_shard *shard_of(struct plan *plan, unsigned node) {
    unsigned i = 0;
    while (i < plan->count && strcmp(plan->shards[i].id, plan->map->nodes[node].id) != 0) i++;
    if (i == plan->count) plan->shards[plan->count++].id = plan->map->nodes[node].id;
    return &plan->shards[i];
}

static void plan_init(struct plan *plan, struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    *plan = (struct plan){.map = map, .shards = kw_calloc(map->node_count + 1, sizeof(*plan->shards))};
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] < 0) continue;
        struct kw_move_shard *shard = shard_of(plan, (unsigned)map->owner[slot]);
        kw_slot_set_add(&shard->slots, slot);
        shard->count++;
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary && !map->nodes[i].failed) (void)shard_of(plan, i);
    }
    for (unsigned i = 0; i < plan->count; i++) kw_moves_kept_together(api->moves, &plan->shards[i].settled);
}

static void plan_deinit(struct plan *plan) {
    kw_free(plan->shards);
    kw_move_op_deinit(&plan->op);
}

/* The shard of a node; NULL after an error was written. */
static struct kw_move_shard *shard_named(struct kw_api_call *call, struct plan *plan, const struct kw_arg *name) {
    int node = kw_api_node_named(call, plan->map, name);
    if (node < 0) return NULL;
    int primary = plan->map->nodes[node].primary_index;
    if (primary >= 0) return shard_of(plan, (unsigned)primary);
    kw_str_resp_error(call->out, "ERR that node has no known primary");
    return NULL;
}

/* ---- may it begin? */

/* A migration relies on the service's failover, so it needs those commands too. Appends the obstacle to `why`. */
static bool is_denied(const struct kw_api *api, struct kw_str *why) {
    if (!kw_failover_find_obstacle(api->failover, NULL, KW_CAN_FAIL_OVER | KW_CAN_MIGRATE, why)) return false;
    kw_str_append_text(why, ", so slot migration is disabled. Run `keyway-cli status` for the fix");
    return true;
}

/* False after an error was written, or the answer of before. */
static bool may_begin(struct kw_api_call *call, struct plan *plan) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    struct kw_ptable_item item;
    struct kw_move_op last = {0};
    struct kw_str obstacle = {0};
    const char *why = NULL;
    bool there = kw_api_lookup(call->api, KW_META_OPERATIONS, KW_MOVE_KEY, &item);
    bool ended = !there || (kw_handover_read(&last, state) && last.step == KW_MOVE_ENDED);
    kw_move_op_deinit(&last);
    plan->expect = there ? item.version : KW_EXPECT_ABSENT;
    if (plan->map->node_count == 0) {
        why = "no cluster is attached";
    } else if (plan->map->standalone) {
        why = "cannot migrate slots on a standalone Redis server";
    } else if (!call->api->options.settings->failover) {
        why = "slot migration could lose keys while Redis Cluster handles failover ('failover no'). Set 'failover yes' "
              "on the metadata nodes";
    } else if (is_denied(call->api, &obstacle)) {
        why = obstacle.data;
    } else if (!ended && !plan->only_shown) {
        why = "a slot migration is already in progress. Check it with KEYWAY OPS, or stop it with KEYWAY CANCEL move";
    }
    if (why) kw_str_resp_error(call->out, "ERR %s", why);
    kw_str_deinit(&obstacle);
    return !why;
}

/* ---- the answer */

static void show(struct kw_api_call *call, const struct plan *plan) {
    kw_str_resp_array(call->out, plan->op.leg_count);
    for (unsigned i = 0; i < plan->op.leg_count; i++) {
        const struct kw_move_leg *leg = &plan->op.legs[i];
        struct kw_str slots = {0};
        kw_slot_set_print(&slots, &leg->slots);
        kw_str_resp_map(call->out, call->resp, 4);
        kw_api_pair_text(call->out, "from",
                         kw_api_node_address(&plan->map->nodes[kw_map_find(plan->map, leg->from)]).text);
        kw_api_pair_text(call->out, "to", kw_api_node_address(&plan->map->nodes[kw_map_find(plan->map, leg->to)]).text);
        kw_str_resp_named_int(call->out, "slot_count", kw_slot_set_count(&leg->slots));
        kw_api_pair_text(call->out, "slots", slots.data);
        kw_str_deinit(&slots);
    }
}

static void submit(struct kw_api_call *call, const struct kw_move_op *op, uint64_t expect) {
    struct kw_str text = {0};
    kw_move_op_print(&text, op);
    struct kw_record record = kw_api_record(KW_META_OPERATIONS, (struct kw_arg){KW_MOVE_KEY, sizeof(KW_MOVE_KEY) - 1},
                                            &(struct kw_arg){text.data, text.len}, expect);
    if (kw_record_check(&record)) {
        kw_str_resp_error(call->out,
                          "ERR the migration plan is too large. Migrate the slots of a few shards at a time");
    } else {
        kw_api_submit(call, &record, kw_api_answer_ok);
    }
    kw_str_deinit(&text);
}

/* Returns true after writing an error if a target would ignore the locks of cross-slot writes. */
static bool reject_target_without_module(struct kw_api_call *call, const struct plan *plan) {
    for (unsigned i = 0; i < plan->op.leg_count; i++) {
        if (!kw_cross_slot_excludes(call->api->failover, plan->op.legs[i].to)) continue;
        const struct kw_probe *target = kw_failover_probe(call->api->failover, plan->op.legs[i].to);
        kw_str_resp_error(call->out,
                          "ERR cannot migrate slots to %s:%u, because it has not loaded the Keyway module. %s",
                          target->host, target->port, KW_MODULE_FIX);
        return true;
    }
    return false;
}

static void answer(struct kw_api_call *call, const struct plan *plan) {
    if (reject_target_without_module(call, plan)) return;
    if (plan->only_shown) {
        show(call, plan);
    } else if (plan->op.leg_count == 0) {
        kw_str_resp_simple(call->out, "OK no slots to migrate");
    } else {
        submit(call, &plan->op, plan->expect);
    }
}

/* Whether this node leads, and the request was not done before. False after a reply was written. */
static bool is_new(struct kw_api_call *call) {
    if (!kw_api_require_leader(call)) return false;
    bool repeated = call->has_id && kw_meta_state_knows(kw_api_state(call->api), call->request_id);
    if (repeated) kw_str_resp_simple(call->out, "OK");
    return !repeated;
}

/* ---- the commands */

/* WEIGHT node weight: two words were found to follow. False after an error was written. */
static bool take_weight(struct kw_api_call *call, struct plan *plan, const struct kw_arg *words) {
    struct kw_move_shard *shard = shard_named(call, plan, &words[0]);
    if (!shard) return false;
    if (kw_weight_parse(words[1].data, words[1].len, &shard->weight)) {
        shard->leaves = shard->leaves || shard->weight == 0;
        return true;
    }
    return KW_API_REJECT(call->out, "ERR invalid weight '%.*s'. Use a number up to 1000, such as 2 or 0.5",
                         kw_api_shown(&words[1]), words[1].data);
}

/* REBALANCE [WITHOUT node ...] [WEIGHT node weight ...] [LARGE] [DRYRUN] */
static void handle_rebalance(struct kw_api_call *call) {
    struct plan plan;
    if (!is_new(call)) return;
    plan_init(&plan, call->api);
    bool good = true, without = false;
    for (size_t i = 0; good && i < call->arg_count; i++) {
        const struct kw_arg *word = &call->args[i];
        if (kw_arg_is(word, "weight") && i + 2 < call->arg_count) {
            good = take_weight(call, &plan, word + 1);
            i += 2;
        } else if (kw_arg_is(word, "large")) {
            plan.op.large = true;
        } else if (kw_arg_is(word, "dryrun")) {
            plan.only_shown = true;
        } else if (kw_arg_is(word, "without")) {
            without = true;
        } else if (without) {
            struct kw_move_shard *shard = shard_named(call, &plan, word);
            good = shard != NULL;
            if (shard) shard->leaves = true;
        } else {
            good = kw_api_syntax(call);
        }
    }
    if (good && may_begin(call, &plan)) {
        kw_rebalance(&plan.op, plan.shards, plan.count);
        answer(call, &plan);
    }
    plan_deinit(&plan);
}

/* FROM node TO node: whose slots go where. False after an error was written. */
static bool take_ends(struct kw_api_call *call, struct plan *plan, const struct kw_arg *words,
                      struct kw_move_shard **from, struct kw_move_shard **to) {
    if (!kw_arg_is(&words[0], "from") || !kw_arg_is(&words[2], "to")) return kw_api_syntax(call);
    *from = shard_named(call, plan, &words[1]);
    *to = *from ? shard_named(call, plan, &words[3]) : NULL;
    if (*to && *to == *from) kw_str_resp_error(call->out, "ERR the source and target nodes are in the same shard");
    return *to && *to != *from;
}

/* A number of slots, the highest ones. */
static bool take_number(struct kw_api_call *call, struct plan *plan, const struct kw_arg *words) {
    struct kw_move_shard *from, *to;
    uint64_t slots;
    if (!kw_api_u64(&words[0], &slots)) {
        return KW_API_REJECT(call->out, "ERR invalid slot count '%.*s'", kw_api_shown(&words[0]), words[0].data);
    }
    if (!take_ends(call, plan, words + 1, &from, &to)) return false;
    kw_reshard(&plan->op, from, to, slots > KW_SLOT_COUNT ? KW_SLOT_COUNT : (unsigned)slots);
    return true;
}

/* SLOTS 0-99,200: just these. They are taken from the shard's in the plan, so that none is named twice. */
static bool take_slots(struct kw_api_call *call, struct plan *plan, const struct kw_arg *words) {
    struct kw_move_shard *from, *to;
    struct kw_slot_set slots = {0}, others;
    const char *end = words[1].data + words[1].len;
    if (kw_slot_set_parse(&slots, words[1].data, end) != end || !kw_slot_set_count(&slots)) {
        return KW_API_REJECT(call->out, "ERR invalid slot ranges '%.*s'. Use a list such as 0-99,200",
                             kw_api_shown(&words[1]), words[1].data);
    }
    if (!take_ends(call, plan, words + 2, &from, &to)) return false;
    others = slots;
    kw_slot_set_subtract(&others, &from->slots);
    if (kw_slot_set_count(&others)) {
        return KW_API_REJECT(call->out, "ERR slot %u does not belong to the source shard",
                             kw_slot_set_next(&others, 0));
    }
    kw_slot_set_subtract(&from->slots, &slots);
    from->count -= kw_slot_set_count(&slots);
    plan->op.total += kw_slot_set_count(&slots);
    kw_move_op_add(&plan->op, from->id, to->id)->slots = slots;
    return true;
}

/* See cluster/migration/rebalance.h. */
static bool goes_one_way(struct kw_api_call *call, const struct kw_move_op *op) {
    for (unsigned i = 0; i < op->leg_count; i++) {
        for (unsigned j = 0; j < op->leg_count; j++) {
            if (strcmp(op->legs[i].from, op->legs[j].to) != 0) continue;
            return KW_API_REJECT(
                call->out,
                "ERR a shard cannot be both a source and a target in one migration. Run two separate migrations");
        }
    }
    return true;
}

/* RESHARD (number | SLOTS ranges) FROM node TO node [SLOTS ranges FROM node TO node ...] [LARGE] [DRYRUN] */
static void handle_reshard(struct kw_api_call *call) {
    enum { NUMBER_WORDS = 5, SLOTS_WORDS = 6 };
    struct plan plan;
    if (!is_new(call)) return;
    plan_init(&plan, call->api);
    bool named = kw_arg_is(&call->args[0], "slots"), good = named || take_number(call, &plan, call->args);
    for (size_t i = named ? 0 : NUMBER_WORDS; good && i < call->arg_count; i++) {
        const struct kw_arg *word = &call->args[i];
        if (named && kw_arg_is(word, "slots") && i + SLOTS_WORDS <= call->arg_count) {
            good = take_slots(call, &plan, word);
            i += SLOTS_WORDS - 1;
        } else if (kw_arg_is(word, "large")) {
            plan.op.large = true;
        } else if (kw_arg_is(word, "dryrun")) {
            plan.only_shown = true;
        } else {
            good = kw_api_syntax(call);
        }
    }
    if (good && goes_one_way(call, &plan.op) && may_begin(call, &plan)) answer(call, &plan);
    plan_deinit(&plan);
}

/* TOGETHER slot anchor */
static void handle_together(struct kw_api_call *call) {
    uint64_t slot, anchor;
    if (!is_new(call) || !kw_api_parse_number(call, 0, KW_SLOT_COUNT - 1, &slot)) return;
    if (!kw_api_parse_number(call, 1, KW_SLOT_COUNT - 1, &anchor)) return;
    struct kw_str obstacle = {0};
    if (call->api->options.settings->failover && !is_denied(call->api, &obstacle))
        kw_moves_hear_meeting(call->api->moves, (unsigned)slot, (unsigned)anchor);
    kw_str_deinit(&obstacle);
    kw_str_resp_simple(call->out, "OK");
}

/* PACE p99-us quiet-us waiting-percent */
static void handle_pace(struct kw_api_call *call) {
    struct kw_pace_report report;
    if (!is_new(call) || !kw_api_parse_number(call, 0, UINT64_MAX, &report.p99_us)) return;
    if (!kw_api_parse_number(call, 1, UINT64_MAX, &report.quiet_us)) return;
    if (!kw_api_parse_number(call, 2, UINT64_MAX, &report.waiting_percent)) return;
    kw_moves_hear_latency(call->api->moves, &report);
    kw_str_resp_simple(call->out, "OK");
}

enum change { CANCEL, PAUSE, RESUME };

/* Slots that are half moved are finished first. */
static void change_running(struct kw_api_call *call) {
    struct kw_move_op op = {0};
    struct kw_ptable_item item;
    const struct kw_meta_state *state = kw_api_state(call->api);
    if (!is_new(call)) return;
    bool runs = kw_arg_is(&call->args[0], KW_MOVE_KEY) && kw_handover_read(&op, state) && op.step != KW_MOVE_ENDED;
    if (runs) {
        kw_api_lookup(call->api, KW_META_OPERATIONS, KW_MOVE_KEY, &item);
        if (call->row->variant == CANCEL) {
            op.cancelled = true;
        } else {
            op.paused = call->row->variant == PAUSE;
        }
        submit(call, &op, item.version);
    } else {
        kw_str_resp_error(call->out, "NOTFOUND no such operation is running, or it cannot be changed. See KEYWAY OPS");
    }
    kw_move_op_deinit(&op);
}

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"keyway|cancel", 3, KW_API_WRITE, 0, change_running, CANCEL, "move", "Cancel the slot migration. Partially migrated slots are completed first."},
    {"keyway|pace", 5, KW_API_WRITE, KW_API_NO_ID, handle_pace, 0, "<p99-us> <quiet-us> <waiting-percent>", "Report a proxy's current and baseline p99 latency and its client wait time, so that the leader can throttle a slot migration."},
    {"keyway|pause", 3, KW_API_WRITE, 0, change_running, PAUSE, "move", "Pause the slot migration until KEYWAY RESUME."},
    {"keyway|rebalance", -2, KW_API_WRITE, 0, handle_rebalance, 0, "[WITHOUT <node> ...] [WEIGHT <node> <weight> ...] [LARGE] [DRYRUN]", "Distribute the slots across the shards by weight (default: 1). WITHOUT drains a shard. LARGE includes slots whose migration can block a node. DRYRUN only returns the plan."},
    {"keyway|reshard", -7, KW_API_WRITE, 0, handle_reshard, 0, "(<number> | SLOTS <ranges>) FROM <node> TO <node> [SLOTS <ranges> FROM <node> TO <node> ...] [LARGE] [DRYRUN]", "Migrate a number of slots, or ranges such as 0-99,200, from one shard to another. DRYRUN only returns the plan."},
    {"keyway|resume", 3, KW_API_WRITE, 0, change_running, RESUME, "move", "Resume a paused slot migration."},
    {"keyway|together", 4, KW_API_WRITE, KW_API_NO_ID, handle_together, 0, "<slot> <anchor>", "Report that two slots are often used together, so that the leader can migrate the first to the anchor's shard."},
};
/* clang-format on */
const struct kw_api_feature kw_migration_feature = {rows, KW_ARRAY_LEN(rows), 0, {0}};
