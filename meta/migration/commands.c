/*
 * KEYWAY REBALANCE, RESHARD, PAUSE, RESUME and CANCEL: plan and record slot migrations. The current leader executes the
 * recorded plan (meta/migration/migrator.h), and KEYWAY OPS shows the progress.
 */
#include <string.h>

#include "base/alloc.h"
#include "cluster/migration/rebalance.h"
#include "cluster/nodes/server_module.h"
#include "meta/api/address.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/failover/failover.h"
#include "meta/migration/migrator.h"
#include "meta/state/operations.h"

struct plan {
    const struct kw_map *map;
    struct kw_rebalance_shard *shards; /* owned; in slot order, with empty shards last */
    unsigned count;
    struct kw_migration_op op; /* owned */
    uint64_t expect;           /* version of the last operation's record */
    bool dry_run;
};

/* ---- shards */

static struct kw_rebalance_shard *shard_of(struct plan *plan, unsigned node) {
    KW_ASSERT(node < plan->map->node_count);
    unsigned i = 0;
    while (i < plan->count && strcmp(plan->shards[i].id, plan->map->nodes[node].id) != 0) i++;
    if (i == plan->count) plan->shards[plan->count++].id = plan->map->nodes[node].id;
    return &plan->shards[i];
}

static void plan_init(struct plan *plan, struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    *plan = (struct plan){.map = map, .shards = kw_calloc(map->node_count + 1, sizeof(*plan->shards))};
    struct kw_rebalance_shard *shard = NULL;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] < 0) continue;
        if (!shard || map->owner[slot] != map->owner[slot - 1]) shard = shard_of(plan, (unsigned)map->owner[slot]);
        kw_slot_set_add(&shard->slots, slot);
        shard->count++;
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary && !map->nodes[i].failed) (void)shard_of(plan, i);
    }
}

static void plan_deinit(struct plan *plan) {
    kw_free(plan->shards);
    kw_migration_op_deinit(&plan->op);
}

/* Returns the shard of the named node, or NULL after writing an error. */
static struct kw_rebalance_shard *find_shard(struct kw_api_call *call, struct plan *plan, const struct kw_arg *name) {
    int node = kw_api_args_find_node(call, plan->map, name);
    if (node < 0) return NULL;
    int primary = plan->map->nodes[node].primary_index;
    if (primary >= 0) return shard_of(plan, (unsigned)primary);
    kw_str_resp_error(call->out, "ERR that node has no known primary");
    return NULL;
}

/* ---- preconditions */

/* A migration relies on the service's failover, so it needs those commands too. Appends the obstacle to `why`. */
static bool is_denied(const struct kw_api *api, struct kw_str *why) {
    bool has_obstacle = kw_failover_node_products_differ(api->failover, why);
    if (!has_obstacle)
        has_obstacle = kw_failover_access_find_obstacle(api->failover, NULL, KW_CAN_FAIL_OVER | KW_CAN_MIGRATE, why);
    if (!has_obstacle) return false;

    kw_str_append_text(why, ", so slot migration is disabled. Run `keyway-cli status` for the fix");
    return true;
}

/* Checks that a migration can start. Returns false after writing an error. */
static bool can_start(struct kw_api_call *call, struct plan *plan) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    struct kw_migration_op last = {0};
    struct kw_str obstacle = {0};
    const char *why = NULL;
    plan->expect = kw_meta_state_version(state, KW_META_OPERATIONS, KW_MIGRATION_KEY);

    /* A record that this version cannot read counts as a running migration. */
    bool ended = plan->expect == KW_EXPECT_ABSENT;
    if (kw_operations_read_migration(&last, state)) ended = last.step == KW_MIGRATION_ENDED;
    kw_migration_op_deinit(&last);

    if (plan->map->node_count == 0) {
        why = "no cluster is attached";
    } else if (is_denied(call->api, &obstacle)) {
        why = obstacle.data;
    } else if (!ended && !plan->dry_run) {
        why = "a slot migration is already in progress. Check it with KEYWAY OPS, or stop it with KEYWAY CANCEL move";
    }
    if (why) kw_str_resp_error(call->out, "ERR %s", why);
    kw_str_deinit(&obstacle);
    return !why;
}

/* ---- replies */

/* Returns how large keys will move. */
static const char *expected_method(const struct kw_api *api, const struct kw_migration_transfer *transfer) {
    const struct kw_probe *target = kw_failover_node_probe(api->failover, transfer->to);
    return target && target->info.valkey[0] ? "some-parts-in-open-slot" : "parts";
}

static void reply_plan(struct kw_api_call *call, const struct plan *plan) {
    kw_str_resp_array(call->out, plan->op.transfer_count);
    for (unsigned i = 0; i < plan->op.transfer_count; i++) {
        const struct kw_migration_transfer *transfer = &plan->op.transfers[i];
        struct kw_str slots = {0};
        char hold[KW_MIGRATION_HOLD_SIZE];
        kw_slot_set_print(&slots, &transfer->slots);
        kw_str_resp_map(call->out, call->resp, 7);
        kw_str_resp_named_text(call->out, "from",
                               kw_api_address_of_node(&plan->map->nodes[kw_map_find(plan->map, transfer->from)]).text);
        kw_str_resp_named_text(call->out, "to",
                               kw_api_address_of_node(&plan->map->nodes[kw_map_find(plan->map, transfer->to)]).text);
        kw_str_resp_named_int(call->out, "slot_count", kw_slot_set_count(&transfer->slots));
        kw_str_resp_named_text(call->out, "slots", slots.data);
        kw_str_resp_named_text(call->out, "method", expected_method(call->api, transfer));
        kw_str_resp_named_int(call->out, "large_key_bytes",
                              call->api->options.settings->migration.max_block_ms * KW_MIGRATION_BYTES_PER_MS);
        kw_str_resp_named_text(call->out, "hold", kw_migrator_find_hold(hold, plan->map, transfer) ? hold : "");
        kw_str_deinit(&slots);
    }
}

static void submit(struct kw_api_call *call, const struct kw_migration_op *op, uint64_t expect) {
    struct kw_str text = {0};
    kw_migration_op_print(&text, op);
    struct kw_meta_record record =
        kw_meta_record_set(KW_META_OPERATIONS, KW_MIGRATION_KEY, text.data, text.len, expect);
    if (kw_meta_record_check(&record)) {
        kw_str_resp_error(call->out,
                          "ERR the migration plan is too large. Migrate the slots of a few shards at a time");
    } else {
        kw_api_call_submit(call, &record, kw_api_reply_ok);
    }
    kw_str_deinit(&text);
}

/*
 * Only the module locks a batch on the source, and rejects a late one on the target. Without it, a failure can lose a
 * key or bring a deleted one back. Returns false after writing an error.
 */
static bool has_module(struct kw_api_call *call, const char *direction, const char *id) {
    if (!kw_failover_node_lacks_module(call->api->failover, id)) return true;
    const struct kw_probe *node = kw_failover_node_probe(call->api->failover, id);
    return KW_API_REJECT(call->out,
                         "ERR cannot migrate slots %s %s:%u, because it has not loaded the Keyway module. %s",
                         direction, node->host, node->port, KW_MODULE_FIX);
}

static void show_or_submit(struct kw_api_call *call, const struct plan *plan) {
    for (unsigned i = 0; i < plan->op.transfer_count; i++) {
        const struct kw_migration_transfer *transfer = &plan->op.transfers[i];
        if (!has_module(call, "to", transfer->to) || !has_module(call, "from", transfer->from)) return;
    }
    if (plan->dry_run) {
        reply_plan(call, plan);
    } else if (plan->op.transfer_count == 0) {
        kw_str_resp_simple(call->out, "OK no slots to migrate");
    } else {
        submit(call, &plan->op, plan->expect);
    }
}

/* Returns false after writing a reply if this node is not the leader or the request is a duplicate. */
static bool is_new_request(struct kw_api_call *call) {
    if (!kw_api_call_require_leader(call)) return false;
    bool repeated = call->has_id && kw_meta_state_has_request(kw_api_state(call->api), call->request_id);
    if (repeated) kw_str_resp_simple(call->out, "OK");
    return !repeated;
}

/* ---- commands */

static bool parse_ranges(struct kw_api_call *call, const struct kw_arg *arg, struct kw_slot_set *slots) {
    const char *end = arg->data + arg->len;
    if (kw_slot_set_parse(slots, arg->data, end) == end && kw_slot_set_count(slots)) return true;
    return KW_API_REJECT(call->out, "ERR invalid slot ranges '%.*s'. Use a list such as 0-99,200",
                         kw_api_args_echo_len(arg), arg->data);
}

static bool parse_avoided(struct kw_api_call *call, struct plan *plan, const struct kw_arg *arg) {
    struct kw_slot_set slots = {0};
    if (!parse_ranges(call, arg, &slots)) return false;
    for (unsigned i = 0; i < plan->count; i++) plan->shards[i].avoided = slots;
    return true;
}

/* Parses the two arguments of WEIGHT: node and weight. Returns false after writing an error. */
static bool parse_weight(struct kw_api_call *call, struct plan *plan, const struct kw_arg *args) {
    struct kw_rebalance_shard *shard = find_shard(call, plan, &args[0]);
    if (!shard) return false;
    if (kw_rebalance_parse_weight(args[1].data, args[1].len, &shard->weight)) {
        if (shard->weight == 0) shard->draining = true;
        return true;
    }
    return KW_API_REJECT(call->out, "ERR invalid weight '%.*s'. Use a number up to 1000, such as 2 or 0.5",
                         kw_api_args_echo_len(&args[1]), args[1].data);
}

/* REBALANCE [WITHOUT node ...] [WEIGHT node weight ...] [AVOID ranges] [DRYRUN] */
static void handle_rebalance(struct kw_api_call *call) {
    struct plan plan;
    if (!is_new_request(call)) return;
    plan_init(&plan, call->api);
    bool ok = true, without = false;
    for (size_t i = 0; ok && i < call->arg_count; i++) {
        const struct kw_arg *arg = &call->args[i];
        if (kw_arg_is(arg, "weight") && i + 2 < call->arg_count) {
            ok = parse_weight(call, &plan, arg + 1);
            i += 2;
        } else if (kw_arg_is(arg, "avoid") && i + 1 < call->arg_count) {
            ok = parse_avoided(call, &plan, &call->args[++i]);
        } else if (kw_arg_is(arg, "dryrun")) {
            plan.dry_run = true;
        } else if (kw_arg_is(arg, "atomic")) {
            ok = KW_API_REJECT(
                call->out, "ERR atomic migration has been removed, so no slots were migrated. Omit ATOMIC or --atomic");
        } else if (kw_arg_is(arg, "without")) {
            without = true;
        } else if (without) {
            struct kw_rebalance_shard *shard = find_shard(call, &plan, arg);
            ok = shard != NULL;
            if (shard) shard->draining = true;
        } else {
            ok = kw_api_reply_syntax_error(call);
        }
    }
    if (ok && can_start(call, &plan)) {
        kw_rebalance(&plan.op, plan.shards, plan.count);
        show_or_submit(call, &plan);
    }
    plan_deinit(&plan);
}

/* Parses FROM node TO node. Returns false after writing an error. */
static bool parse_source_target(struct kw_api_call *call, struct plan *plan, const struct kw_arg *args,
                                struct kw_rebalance_shard **from, struct kw_rebalance_shard **to) {
    if (!kw_arg_is(&args[0], "from") || !kw_arg_is(&args[2], "to")) {
        (void)kw_api_reply_syntax_error(call);
        return false;
    }
    *from = find_shard(call, plan, &args[1]);
    if (!*from) return false;
    *to = find_shard(call, plan, &args[3]);
    if (!*to) return false;

    if (*to == *from) return KW_API_REJECT(call->out, "ERR the source and target nodes are in the same shard");
    return true;
}

/* Parses a slot count, and plans to migrate that many of the source's highest slots. */
static bool parse_slot_count(struct kw_api_call *call, struct plan *plan, const struct kw_arg *args) {
    struct kw_rebalance_shard *from, *to;
    uint64_t slots;
    if (!kw_api_args_u64(&args[0], &slots)) {
        return KW_API_REJECT(call->out, "ERR invalid slot count '%.*s'", kw_api_args_echo_len(&args[0]), args[0].data);
    }
    if (!parse_source_target(call, plan, args + 1, &from, &to)) return false;
    kw_rebalance_reshard(&plan->op, from, to, slots > KW_SLOT_COUNT ? KW_SLOT_COUNT : (unsigned)slots);
    return true;
}

/* Parses SLOTS 0-99,200. The slots are removed from the plan's source shard, so that none can be listed twice. */
static bool parse_slot_ranges(struct kw_api_call *call, struct plan *plan, const struct kw_arg *args) {
    struct kw_rebalance_shard *from, *to;
    struct kw_slot_set slots = {0}, others;
    if (!parse_ranges(call, &args[1], &slots)) return false;
    if (!parse_source_target(call, plan, args + 2, &from, &to)) return false;

    others = slots;
    kw_slot_set_subtract(&others, &from->slots);
    if (kw_slot_set_count(&others)) {
        return KW_API_REJECT(call->out, "ERR slot %u does not belong to the source shard",
                             kw_slot_set_next(&others, 0));
    }
    kw_slot_set_subtract(&from->slots, &slots);
    from->count -= kw_slot_set_count(&slots);
    plan->op.total += kw_slot_set_count(&slots);
    kw_migration_op_add(&plan->op, from->id, to->id)->slots = slots;
    return true;
}

/* Rejects a plan in which a shard is both a source and a target (see cluster/migration/rebalance.h). */
static bool check_direction(struct kw_api_call *call, const struct kw_migration_op *op) {
    for (unsigned i = 0; i < op->transfer_count; i++) {
        for (unsigned j = 0; j < op->transfer_count; j++) {
            if (strcmp(op->transfers[i].from, op->transfers[j].to) != 0) continue;
            return KW_API_REJECT(
                call->out,
                "ERR a shard cannot be both a source and a target in one migration. Run two separate migrations");
        }
    }
    return true;
}

/*
 * RESHARD (number | SLOTS ranges) FROM node TO node [SLOTS ranges FROM node TO node ...] [AVOID ranges] [DRYRUN]
 */
static void handle_reshard(struct kw_api_call *call) {
    enum { COUNT_ARGC = 5, SLOTS_ARGC = 6 };
    struct plan plan;
    if (!is_new_request(call)) return;
    plan_init(&plan, call->api);
    bool named = kw_arg_is(&call->args[0], "slots"), ok = true;
    for (size_t i = named ? 0 : COUNT_ARGC; ok && i < call->arg_count; i++) {
        const struct kw_arg *arg = &call->args[i];
        if (kw_arg_is(arg, "slots") && i + SLOTS_ARGC <= call->arg_count) {
            ok = parse_slot_ranges(call, &plan, arg);
            i += SLOTS_ARGC - 1;
        } else if (kw_arg_is(arg, "avoid") && i + 1 < call->arg_count) {
            ok = parse_avoided(call, &plan, &call->args[++i]);
        } else if (kw_arg_is(arg, "dryrun")) {
            plan.dry_run = true;
        } else if (kw_arg_is(arg, "atomic")) {
            ok = KW_API_REJECT(
                call->out, "ERR atomic migration has been removed, so no slots were migrated. Omit ATOMIC or --atomic");
        } else {
            ok = kw_api_reply_syntax_error(call);
        }
    }

    /* A count is planned last, because AVOID affects which slots it chooses. */
    if (ok && !named) ok = parse_slot_count(call, &plan, call->args);
    if (ok) ok = check_direction(call, &plan.op);
    if (ok) ok = can_start(call, &plan);
    if (ok) show_or_submit(call, &plan);
    plan_deinit(&plan);
}

/* PACE p99-us quiet-us waiting-percent */
static void handle_pace(struct kw_api_call *call) {
    struct kw_pace_report report;
    if (!is_new_request(call)) return;
    if (!kw_api_args_parse_number(call, 0, UINT64_MAX, &report.p99_us)) return;
    if (!kw_api_args_parse_number(call, 1, UINT64_MAX, &report.baseline_us)) return;
    if (!kw_api_args_parse_number(call, 2, UINT64_MAX, &report.waiting_percent)) return;
    kw_migrator_report_latency(call->api->migration, &report);
    kw_str_resp_simple(call->out, "OK");
}

/* Reads the migration into `op`. Returns false unless it is running, and `name` refers to it. */
static bool read_running(struct kw_migration_op *op, const struct kw_meta_state *state, const struct kw_arg *name) {
    if (!kw_arg_is(name, KW_MIGRATION_KEY)) return false;
    if (!kw_operations_read_migration(op, state)) return false;
    return op->step != KW_MIGRATION_ENDED;
}

enum change { CANCEL, PAUSE, RESUME };

/* CANCEL, PAUSE and RESUME. Partially migrated slots are completed first. */
static void handle_control(struct kw_api_call *call) {
    struct kw_migration_op op = {0};
    const struct kw_meta_state *state = kw_api_state(call->api);
    if (!is_new_request(call)) return;

    bool runs = read_running(&op, state, &call->args[0]);
    if (runs) {
        if (call->command->variant == CANCEL) {
            op.cancelled = true;
        } else {
            op.paused = call->command->variant == PAUSE;
        }
        submit(call, &op, kw_meta_state_version(state, KW_META_OPERATIONS, KW_MIGRATION_KEY));
    } else {
        kw_str_resp_error(call->out, "NOTFOUND no such operation is running, or it cannot be changed. See KEYWAY OPS");
    }
    kw_migration_op_deinit(&op);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|cancel", 3, KW_API_WRITE, KW_API_RERUN, handle_control, CANCEL, "move", "Cancel the slot migration. Partially migrated slots are completed first."},
    {"keyway|pace", 5, KW_API_WRITE, KW_API_NO_ID, handle_pace, 0, "<p99-us> <quiet-us> <waiting-percent>", "Report a proxy's current and baseline p99 latency and its client wait time, so that the leader can throttle a slot migration."},
    {"keyway|pause", 3, KW_API_WRITE, KW_API_RERUN, handle_control, PAUSE, "move", "Pause the slot migration until KEYWAY RESUME."},
    {"keyway|rebalance", -2, KW_API_WRITE, KW_API_RERUN, handle_rebalance, 0, "[WITHOUT <node> ...] [WEIGHT <node> <weight> ...] [AVOID <ranges>] [DRYRUN]", "Distribute the slots across the shards by weight (default: 1). WITHOUT drains a shard. AVOID lists slots to choose last. DRYRUN only returns the plan."},
    {"keyway|reshard", -7, KW_API_WRITE, KW_API_RERUN, handle_reshard, 0, "(<number> | SLOTS <ranges>) FROM <node> TO <node> [SLOTS <ranges> FROM <node> TO <node> ...] [AVOID <ranges>] [DRYRUN]", "Migrate a number of slots, or ranges such as 0-99,200, from one shard to another. DRYRUN only returns the plan."},
    {"keyway|resume", 3, KW_API_WRITE, KW_API_RERUN, handle_control, RESUME, "move", "Resume a paused slot migration."},
};
/* clang-format on */
const struct kw_api_feature kw_migration_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
