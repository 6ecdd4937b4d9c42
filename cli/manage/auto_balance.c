/*
 * Measures the slots, and carries out the plan of cluster/migration/heavy_slots.h. The metadata leader first divides
 * the ordinary slots, because a job queue can move without a pause only to a shard that has slots.
 * The heavy slots follow. If nothing can be measured, the shards get equal numbers of slots.
 *
 * To remove a shard, the order is reversed, because the leader can only drain a shard completely.
 */
#include "cli/manage/auto_balance.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/args.h"
#include "cli/connect/naming.h"
#include "cli/connect/redis_node.h"
#include "cli/inspect/hot_samples.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/manage/migration.h"
#include "cli/manage/slot_costs.h"
#include "cluster/migration/heavy_slots.h"
#include "cluster/redis_reply.h"

enum { BYTES_MIN = 16 * 1024 * 1024 }; /* less data says nothing about how the cluster will fill */
enum { SHOWN_SLOTS = 10, NAME_BYTES = 60, HOT_KEYS = 100 };

struct balance {
    struct kw_cli_context *cli;        /* borrowed */
    struct kw_rebalance_shard *shards; /* owned; before any migration */
    unsigned count;
    const char *leaving_id; /* borrowed; the primary of the shard to drain, or NULL */
    struct kw_cli_migration_size size;
    struct kw_slot_costs costs[KW_RESOURCES]; /* all 0 for a resource that does not count */
    struct kw_cli_hot_samples hot_keys;
    struct kw_slot_set pinned; /* heavy slots that should move, but could make clients wait */
    struct kw_heavy_slots plan;
};

static const char *address_of(const struct balance *balance, unsigned shard) {
    return kw_redis_reply_map_string(kw_cli_cluster_by_id(&balance->cli->cluster, balance->shards[shard].id),
                                     "address");
}

/* The caller frees the copy. */
static struct kw_rebalance_shard *copy_shards(const struct balance *balance) {
    size_t bytes = balance->count * sizeof(*balance->shards);
    return memcpy(kw_malloc(bytes), balance->shards, bytes);
}

static unsigned count_remaining(const struct balance *balance) {
    return balance->leaving_id != NULL ? balance->count - 1 : balance->count;
}

static bool has_slots_to_drain(const struct balance *balance, const struct kw_rebalance_shard *shards) {
    for (unsigned i = 0; i < balance->count; i++) {
        if (shards[i].draining && shards[i].count > 0) return true;
    }
    return false;
}

/* ---- Planning */

/* Returns false after reporting an error. */
static bool measure(struct balance *balance) {
    struct kw_cli_context *cli = balance->cli;
    if (!kw_cli_redis_node_complete_login(&cli->login)) return false;
    const char *failed = kw_cli_slot_costs_sizes(&balance->size, &cli->cluster);
    if (failed != NULL) {
        kw_report_error("Warning: Cannot measure the keys on node %s, so this plan ignores memory and load. Check that "
                        "node and the Redis password, then run `keyway-cli rebalance`.",
                        failed);
        return true;
    }
    if (kw_cli_migration_size_bytes(&balance->size, NULL) >= BYTES_MIN) {
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
            balance->costs[KW_RESOURCE_MEMORY].slots[slot] = balance->size.slots[slot].bytes;
    }
    if (!kw_cli_node_pool_open(&cli->pool, &cli->meta_options, &cli->login, NULL, false, cli->command)) return false;
    struct kw_cli_load_quality load = kw_cli_slot_costs_load(&balance->costs[KW_RESOURCE_LOAD], &cli->pool);
    if (load.is_complete && !load.is_idle)
        kw_cli_hot_samples_fetch(&balance->hot_keys, &cli->pool, NULL, "HOTKEYS", HOT_KEYS);
    return true;
}

/* Replaces `op` with the next migration of heavy slots, and applies it to `shards`. Returns false if none is left. */
static bool next_migration(const struct balance *balance, struct kw_rebalance_shard *shards,
                           struct kw_migration_op *op) {
    kw_migration_op_deinit(op);
    kw_heavy_slots_next_migration(op, &balance->plan, shards);
    kw_rebalance_apply(shards, balance->count, op);
    return op->transfer_count > 0;
}

/* A playbook must not make clients wait unasked. Returns false if a query of the leader fails. */
static bool pin_delaying_slots(struct balance *balance) {
    struct kw_rebalance_shard *shards = copy_shards(balance);
    struct kw_migration_op op = {0};
    bool ok = true;
    while (ok && next_migration(balance, shards, &op)) {
        kw_cli_migration_set_transfers(&op);
        ok = kw_cli_migration_find_delays(balance->cli->meta, &balance->pinned);
    }
    kw_migration_op_deinit(&op);
    kw_free(shards);
    return ok;
}

/* Plans again until no more slots get pinned. Returns false if a query of the leader fails. */
static bool make_plan(struct balance *balance) {
    unsigned pinned_before;
    do {
        pinned_before = kw_slot_set_count(&balance->pinned);
        kw_heavy_slots_plan(&balance->plan, balance->shards, balance->count, balance->costs, &balance->pinned);
        for (unsigned i = 0; i < balance->plan.count; i++)
            kw_slot_set_add(&kw_cli_migration.reserved, balance->plan.list[i].slot);
        if (!pin_delaying_slots(balance)) return false;
    } while (kw_slot_set_count(&balance->pinned) > pinned_before);
    return true;
}

/* Fills the empty `op` with the migration of the ordinary slots. The leader may choose other ones. */
static void forecast_ordinary_slots(const struct balance *balance, struct kw_rebalance_shard *shards,
                                    struct kw_migration_op *op) {
    for (unsigned i = 0; i < balance->count; i++) {
        shards[i].weight = balance->plan.slot_counts[i];
        shards[i].avoided = kw_cli_migration.reserved;
    }
    kw_rebalance(op, shards, balance->count);
}

/* Returns the shards as they will be. The caller frees them. */
static struct kw_rebalance_shard *forecast(const struct balance *balance) {
    struct kw_rebalance_shard *shards = copy_shards(balance);
    struct kw_migration_op op = {0};
    if (balance->leaving_id != NULL) {
        while (next_migration(balance, shards, &op)) continue;
        if (!has_slots_to_drain(balance, shards)) return shards;
    }
    forecast_ordinary_slots(balance, shards, &op);
    kw_rebalance_apply(shards, balance->count, &op);
    while (next_migration(balance, shards, &op)) continue;
    return shards;
}

/* ---- Explaining */

static void append_largest_key(struct kw_str *out, struct kw_cli_node_pool *pool, unsigned slot) {
    enum { SAMPLED_KEYS = 200 };
    int owner = pool->topology->owner[slot];
    if (owner < 0) return;

    redisReply *keys = kw_cli_node_pool_command(&pool->nodes[owner], "CLUSTER GETKEYSINSLOT %u %d", slot, SAMPLED_KEYS);
    const redisReply *largest = NULL;
    long long largest_bytes = 0;
    KW_REDIS_REPLY_FOREACH (key, keys) {
        redisReply *usage =
            kw_cli_node_pool_query_key(&pool->nodes[owner], "MEMORY USAGE %.*s", (struct kw_arg){key->str, key->len});
        long long bytes = kw_redis_reply_int(usage, 0);
        freeReplyObject(usage);
        if (bytes <= largest_bytes) continue;
        largest = key;
        largest_bytes = bytes;
    }
    if (largest != NULL) kw_cli_naming_format(out, largest->str, largest->len, NAME_BYTES);
    freeReplyObject(keys);
}

/* Appends the name of the key that explains a heavy slot best, or nothing if it has no keys. */
static void append_key(struct kw_str *out, const struct balance *balance, unsigned slot) {
    for (size_t i = 0; i < KW_CLI_LARGE_KEYS_MAX; i++) {
        const struct kw_cli_large_key *key = &balance->size.large_keys[i];
        if (key->bytes == 0 || key->slot != slot) continue;
        kw_str_append_text(out, key->name);
        return;
    }
    for (size_t i = 0; i < balance->hot_keys.count; i++) {
        const struct kw_cli_hot_sample *key = &balance->hot_keys.rows[i];
        if (key->slot != slot) continue;
        kw_cli_naming_format(out, key->name, key->len, NAME_BYTES);
        return;
    }
    append_largest_key(out, &balance->cli->pool, slot);
}

struct share {
    char text[KW_CLI_AMOUNT_SIZE];
};

static struct share share_of(const struct kw_slot_costs *costs, const struct kw_slot_set *slots) {
    struct share share = {"-"};
    uint64_t total = kw_cli_slot_costs_sum(costs, NULL);
    if (total == 0) return share;
    (void)snprintf(share.text, sizeof(share.text), "%.0f%%",
                   kw_cli_format_percent(kw_cli_slot_costs_sum(costs, slots), total));
    return share;
}

static void print_heavy_slots(const struct balance *balance) {
    struct kw_cli_table table = {.titles = {">SLOT", ">MEMORY", ">LOAD", "ON", "MOVES TO", "EXAMPLE KEY"}};
    (void)puts("Equal numbers of slots would not balance the shards, because of these heavy slots:\n");
    for (unsigned i = 0; i < balance->plan.count && i < SHOWN_SLOTS; i++) {
        const struct kw_heavy_slot *slot = &balance->plan.list[i];
        struct kw_slot_set only = {0};
        struct kw_str key = {0};
        kw_slot_set_add(&only, slot->slot);
        append_key(&key, balance, slot->slot);
        struct share load = share_of(&balance->costs[KW_RESOURCE_LOAD], &only);
        const char *target = slot->to != slot->from ? address_of(balance, slot->to) : "-";
        KW_CLI_ROW(&table, KW_CLI_NUMBER(slot->slot), KW_CLI_BYTES(balance->size.slots[slot->slot].bytes), load.text,
                   address_of(balance, slot->from), target, key.len > 0 ? key.data : "-");
        kw_str_deinit(&key);
    }
    kw_cli_table_output(&table, 0);
    if (balance->plan.count > SHOWN_SLOTS) (void)printf("%u more\n", balance->plan.count - SHOWN_SLOTS);
    (void)puts("");
}

static void print_shares(const struct balance *balance, const struct kw_rebalance_shard *after) {
    struct kw_cli_table table = {.titles = {"PRIMARY", ">SLOTS", ">AFTER", ">MEMORY", ">AFTER", ">LOAD", ">AFTER"}};
    const struct kw_slot_costs *memory = &balance->costs[KW_RESOURCE_MEMORY];
    const struct kw_slot_costs *load = &balance->costs[KW_RESOURCE_LOAD];
    for (unsigned i = 0; i < balance->count; i++) {
        const struct kw_rebalance_shard *before = &balance->shards[i];
        struct share shares[] = {share_of(memory, &before->slots), share_of(memory, &after[i].slots),
                                 share_of(load, &before->slots), share_of(load, &after[i].slots)};
        KW_CLI_ROW(&table, address_of(balance, i), KW_CLI_NUMBER(before->count), KW_CLI_NUMBER(after[i].count),
                   shares[0].text, shares[1].text, shares[2].text, shares[3].text);
    }
    kw_cli_table_output(&table, 0);
    (void)puts("");
}

/* Says why a shard will still have far more than its share of a resource. */
static void report_excess(const struct balance *balance, unsigned shard, const struct kw_slot_set *slots,
                          enum kw_resource resource) {
    enum { NOISE_SAMPLES = 20 };
    const struct kw_slot_costs *costs = &balance->costs[resource];
    const char *name = resource == KW_RESOURCE_MEMORY ? "memory" : "load";
    double equal_cost = (double)kw_cli_slot_costs_sum(costs, NULL) / count_remaining(balance);
    double limit = equal_cost * (1 + 2 * KW_BALANCE_TOLERANCE) + (double)(NOISE_SAMPLES * costs->sample);
    if ((double)kw_cli_slot_costs_sum(costs, slots) <= limit) return;

    const struct kw_heavy_slot *cause = NULL;
    double largest = KW_BALANCE_TOLERANCE / count_remaining(balance);
    for (unsigned i = 0; i < balance->plan.count; i++) {
        const struct kw_heavy_slot *slot = &balance->plan.list[i];
        if (slot->to != shard || slot->shares[resource] <= largest) continue;
        cause = slot;
        largest = slot->shares[resource];
    }
    struct share share = share_of(costs, slots);
    if (cause == NULL)
        kw_report_progress(
            "Not balanced: %s is left with %s of the %s. To even out only that, run `keyway-cli rebalance --by %s`.",
            address_of(balance, shard), share.text, name, resource == KW_RESOURCE_MEMORY ? "bytes" : "load");
    else
        kw_report_progress("Not balanced: %s is left with %s of the %s. Slot %u alone has %.0f%%, and adding shards "
                           "cannot split a slot. See 'Heavy slots' in docs/operate/scaling.md.",
                           address_of(balance, shard), share.text, name, cause->slot, largest * 100);
}

/* Plans again from the result, without pinned slots, to find those that are still worth moving. */
static void report_pinned(const struct balance *balance, const struct kw_rebalance_shard *after) {
    struct kw_heavy_slots rest = {0};
    kw_heavy_slots_plan(&rest, after, balance->count, balance->costs, &(struct kw_slot_set){0});
    for (const struct kw_heavy_slot *slot = rest.list; slot < rest.list + rest.count; slot++) {
        if (slot->from == slot->to || !kw_slot_set_has(&balance->pinned, slot->slot)) continue;
        kw_report_progress("Slot %u stays, because its migration could make clients wait. To see for how long, run "
                           "`keyway-cli reshard --only %u --from %s --to %s --dry-run`.",
                           slot->slot, slot->slot, address_of(balance, slot->from), address_of(balance, slot->to));
    }
    kw_heavy_slots_deinit(&rest);
}

static void report_remainder(const struct balance *balance, const struct kw_rebalance_shard *after) {
    for (unsigned i = 0; i < balance->count; i++) {
        report_excess(balance, i, &after[i].slots, KW_RESOURCE_MEMORY);
        report_excess(balance, i, &after[i].slots, KW_RESOURCE_LOAD);
    }
    report_pinned(balance, after);
}

/* ---- Migrating */

static int migrate_ordinary_slots(const struct balance *balance) {
    struct kw_args weights = {0};
    kw_cli_migration.count = 0;
    kw_cli_migration_add_arg("REBALANCE");
    for (unsigned i = 0; balance->plan.is_needed && i < balance->count; i++) {
        if (balance->shards[i].draining) continue;
        unsigned thousandths = balance->plan.slot_counts[i];
        kw_args_add_text(&weights, KW_CLI_TEXT("%u.%03u", thousandths / 1000, thousandths % 1000));
        kw_cli_migration_add_arg("WEIGHT");
        kw_cli_migration_add_arg(balance->shards[i].id);
        kw_cli_migration_add_arg(weights.argv[weights.argc - 1].data);
    }
    if (balance->leaving_id != NULL) {
        kw_cli_migration_add_arg("WITHOUT");
        kw_cli_migration_add_arg(balance->leaving_id);
    }
    int code = kw_cli_migration_run(balance->cli->meta, balance->cli);
    kw_args_deinit(&weights);
    return code;
}

static bool changes_slot_counts(const struct balance *balance) {
    for (unsigned i = 0; i < balance->count; i++) {
        if (balance->plan.slot_counts[i] != balance->shards[i].count) return true;
    }
    return false;
}

static unsigned count_migrations(const struct balance *balance) {
    struct kw_rebalance_shard *shards = copy_shards(balance);
    struct kw_migration_op op = {0};
    unsigned count = changes_slot_counts(balance) ? 1 : 0;
    while (next_migration(balance, shards, &op)) count++;
    kw_free(shards);
    return count;
}

static int migrate(const struct balance *balance) {
    const struct kw_cli_context *cli = balance->cli;
    struct kw_rebalance_shard *shards = copy_shards(balance);
    struct kw_migration_op op = {0};
    bool has_started = changes_slot_counts(balance);
    int code = has_started ? migrate_ordinary_slots(balance) : KW_EXIT_OK;
    while (code == KW_EXIT_OK && next_migration(balance, shards, &op)) {
        if (has_started && kw_cli_migration.no_watch && !cli->dry_run) {
            kw_report_progress(
                "Another migration must follow this one. When it has finished, run `keyway-cli rebalance` again.");
            break;
        }
        if (has_started && !cli->json) (void)puts("");
        kw_cli_migration_set_transfers(&op);
        code = kw_cli_migration_run(cli->meta, cli);
        has_started = true;
    }
    kw_migration_op_deinit(&op);
    kw_free(shards);
    return has_started ? code : kw_cli_migration_report_none(cli);
}

/* After a dry run of the heavy slots, the leader still finds them in their old places, and would list them again. */
static int preview_ordinary_slots(const struct balance *balance, struct kw_rebalance_shard *shards) {
    struct kw_migration_op op = {0};
    forecast_ordinary_slots(balance, shards, &op);
    kw_cli_migration_set_transfers(&op);
    int code = kw_cli_migration_run(balance->cli->meta, balance->cli);
    kw_migration_op_deinit(&op);
    return code;
}

static int drain(const struct balance *balance) {
    const struct kw_cli_context *cli = balance->cli;
    struct kw_rebalance_shard *shards = copy_shards(balance);
    struct kw_migration_op op = {0};
    bool has_previewed = false;
    int code = KW_EXIT_OK;
    while (code == KW_EXIT_OK && next_migration(balance, shards, &op)) {
        kw_cli_migration_set_transfers(&op);
        code = kw_cli_migration_run(cli->meta, cli);
        has_previewed = cli->dry_run;
        if (!cli->json) (void)puts("");
    }
    if (code == KW_EXIT_OK && has_slots_to_drain(balance, shards))
        code = has_previewed ? preview_ordinary_slots(balance, shards) : migrate_ordinary_slots(balance);
    kw_migration_op_deinit(&op);
    kw_free(shards);
    return code;
}

/* If a failover has just replaced the leaving primary, no shard is marked as draining, and the leader plans alone. */
static bool needs_plan(const struct balance *balance) {
    if (balance->leaving_id == NULL) return balance->count > 0;
    return has_slots_to_drain(balance, balance->shards) && count_remaining(balance) > 1;
}

static int run(struct balance *balance) {
    if (!needs_plan(balance)) return migrate_ordinary_slots(balance);
    if (!measure(balance)) return KW_EXIT_FAILED;
    if (!make_plan(balance)) return kw_cli_meta_failed(balance->cli->meta, "rebalance");
    struct kw_rebalance_shard *after = forecast(balance);
    if (balance->plan.is_needed && !balance->cli->json) {
        print_heavy_slots(balance);
        print_shares(balance, after);
        unsigned count = count_migrations(balance);
        if (count > 1)
            (void)printf("This takes %u migrations. If you press Ctrl-C, run %s for the rest.\n\n", count,
                         balance->leaving_id != NULL ? "this command again" : "`keyway-cli rebalance`");
    }
    kw_cli_migration_begin_series();
    int code = balance->leaving_id != NULL ? drain(balance) : migrate(balance);
    kw_cli_migration_end_series();
    if (code == KW_EXIT_OK) report_remainder(balance, after);
    kw_free(after);
    return code;
}

int kw_cli_auto_balance(struct kw_cli_context *cli) {
    return kw_cli_auto_balance_without(cli, NULL);
}

int kw_cli_auto_balance_without(struct kw_cli_context *cli, const char *primary_id) {
    if (!kw_cli_cluster_read(&cli->cluster, cli->meta, cli->command)) return KW_EXIT_FAILED;
    struct balance *balance = kw_calloc(1, sizeof(*balance));
    balance->cli = cli;
    balance->shards = kw_cli_slot_costs_shards(&cli->cluster, &balance->count);
    balance->leaving_id = primary_id;
    for (unsigned i = 0; primary_id != NULL && i < balance->count; i++)
        balance->shards[i].draining = strcmp(balance->shards[i].id, primary_id) == 0;
    int code = run(balance);
    kw_heavy_slots_deinit(&balance->plan);
    kw_cli_hot_samples_deinit(&balance->hot_keys);
    kw_free(balance->shards);
    kw_free(balance);
    return code;
}
