/*
 * Checks slot coverage, replication, the balance of slots, keys and memory across the shards, a sample of their
 * keys, and their function libraries.
 */
#include <string.h>
#include <strings.h>

#include "base/net/address.h"
#include "cli/connect/cluster.h"
#include "cli/connect/key_scan.h"
#include "cli/connect/link.h"
#include "cli/connect/naming.h"
#include "cli/doctor/doctor.h"
#include "cli/inspect/memory.h"
#include "cli/lib/format.h"
#include "cluster/redis_reply.h"
#include "lua/client_scripts/library_state.h"
#include "lua/library/library.h"

#define FIND_LARGE_KEYS "keyway-cli memory"

enum {
    MAX_LAG_BYTES = 8 * 1024 * 1024,
    UNEVEN_PERCENT = 150, /* of the average shard */
    UNEVEN_KEYS = 10000,  /* this and the next two: the smallest excess to report */
    UNEVEN_BYTES = 256 * 1024 * 1024,
    UNEVEN_SLOTS = 512,
};

/* ---- Slots */

static bool is_migrating(const struct kw_cli_doctor *doctor) {
    if (doctor->pool->meta == NULL) return false;
    const redisReply *ops = kw_cli_meta_call(doctor->pool->meta, KW_CLI_META_ANY, "OPS", NULL);
    return kw_redis_reply_find_map(ops, "kind", "move") != NULL;
}

static void check_slots(struct kw_cli_doctor *doctor) {
    const struct kw_topology *topology = doctor->pool->topology;
    const char *any = topology->node_count > 0 ? topology->nodes[0].addr : "";
    const char *fix = KW_CLI_TEXT("redis-cli --cluster fix %s%s", any, kw_cli_link_login_options(doctor->pool->login));
    unsigned unassigned = KW_SLOT_COUNT - topology->owned_slots;
    bool migrating = is_migrating(doctor);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && unassigned > 0; slot++) {
        if (topology->owner[slot] >= 0) continue;
        const char *subject = KW_CLI_TEXT(unassigned > 1 ? "Slot %u and %u more" : "Slot %u", slot, unassigned - 1);
        kw_cli_doctor_findings_add(doctor, KW_FAULT_NO_OWNER, subject, NULL, fix);
        break;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && !migrating; slot++) {
        if (!kw_topology_slot_open(topology, slot)) continue;
        kw_cli_doctor_findings_add(doctor, KW_FAULT_OPEN_SLOT, KW_CLI_TEXT("Slot %u", slot), NULL, fix);
    }
}

/* ---- Replicas */

static void check_replica(struct kw_cli_doctor *doctor, unsigned node, const char *primary) {
    const char *info = kw_cli_doctor_info(doctor, node);
    long long lag_bytes = kw_redis_reply_info_number(primary, "master_repl_offset") -
                          kw_redis_reply_info_number(info, "slave_repl_offset");
    const redisReply *known = kw_redis_reply_find_map(doctor->nodes, "id", doctor->pool->nodes[node].topo->id);
    if (info[0] == '\0' || primary[0] == '\0') return;
    /* A load has its own finding, and no replication is possible during one. */
    if (kw_redis_reply_info_is(info, "loading", "1") || kw_redis_reply_info_is(primary, "loading", "1")) return;
    if (kw_redis_reply_info_number(info, "master_sync_in_progress") != 0) {
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_FULL_SYNC, node, NULL, "INFO replication");
    } else if (kw_redis_reply_info_is(info, "master_link_status", "down")) {
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_NO_LINK, node, NULL, "INFO replication");
    } else if (lag_bytes > MAX_LAG_BYTES || (lag_bytes > 0 && kw_cli_cluster_is_out_of_sync(known))) {
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_REPLICA_LAG, node, KW_CLI_BYTES(lag_bytes),
                                        "INFO replication");
    }
}

static void check_replicas(struct kw_cli_doctor *doctor, unsigned shard) {
    const struct kw_topology *topology = doctor->pool->topology;
    unsigned primary = doctor->pool->primaries[shard];
    const struct kw_topo_node *node = &topology->nodes[primary];
    bool on_other_host = kw_address_is_loopback_host(node->host); /* a development cluster needs no advice */
    for (unsigned i = 0; i < node->replica_count; i++) {
        int replica = kw_topology_replica(topology, primary, i);
        if (replica < 0) continue;
        on_other_host = on_other_host || strcmp(topology->nodes[replica].host, node->host) != 0;
        check_replica(doctor, (unsigned)replica, kw_cli_doctor_info(doctor, primary));
    }
    if (on_other_host && node->replica_count > 0) return;
    if (node->replica_count == 0 && kw_cli_doctor_hosts_explain_replicas(doctor, node->addr)) return;
    kw_cli_doctor_findings_add(doctor, node->replica_count == 0 ? KW_FAULT_NO_REPLICA : KW_FAULT_SAME_HOST, node->addr,
                               NULL, KW_CLI_TEXT("keyway-cli node add HOST:PORT --replica-of %s", node->addr));
}

/* ---- Balance */

enum load { SLOTS, KEYS, MEMORY, LOADS };

static const struct load_row {
    enum kw_cli_fault fault;
    unsigned long long min_excess; /* smallest excess over the average to report */
    const char *unit, *command;
} loads[LOADS] = {
    [SLOTS] = {KW_FAULT_UNEVEN_SLOTS, UNEVEN_SLOTS, " slots", "keyway-cli rebalance"},
    [KEYS] = {KW_FAULT_UNEVEN_KEYS, UNEVEN_KEYS, " keys", "keyway-cli slots"},
    [MEMORY] = {KW_FAULT_UNEVEN_MEMORY, UNEVEN_BYTES, "", FIND_LARGE_KEYS},
};

static unsigned long long load_of(const struct kw_cli_doctor *doctor, enum load load, unsigned node) {
    const char *info = kw_cli_doctor_info(doctor, node);
    switch (load) {
    case SLOTS: return doctor->pool->topology->nodes[node].slot_count;
    case KEYS: return kw_redis_reply_info_keys(info);
    default: return (unsigned long long)kw_redis_reply_info_number(info, "used_memory");
    }
}

static void check_balance(struct kw_cli_doctor *doctor, enum load load) {
    const struct kw_cli_node_pool *pool = doctor->pool;
    unsigned long long all = 0;
    for (unsigned i = 0; i < pool->shard_count; i++) all += load_of(doctor, load, pool->primaries[i]);
    for (unsigned i = 0; i < pool->shard_count; i++) {
        unsigned long long one = load_of(doctor, load, pool->primaries[i]), average = all / pool->shard_count;
        if (one < average + loads[load].min_excess || one * 100 < average * UNEVEN_PERCENT) continue;
        const char *detail = load == MEMORY
                                 ? KW_CLI_TEXT("%s; the average is %s", KW_CLI_BYTES(one), KW_CLI_BYTES(average))
                                 : KW_CLI_TEXT("%llu%s; the average is %llu", one, loads[load].unit, average);
        kw_cli_doctor_findings_add(doctor, loads[load].fault, pool->nodes[pool->primaries[i]].topo->addr, detail,
                                   loads[load].command);
    }
}

/* ---- Keys */

/*
 * Samples each shard for locks and rate limit counters that have no TTL. Locks and counters
 * are recognized by words in their names.
 */

enum { SAMPLE_KEYS = 1000, SAMPLE_SHARE = 50, SAMPLE_MS = 3000, SHOWN_BYTES = 60 };
enum { TYPE, TTL };

static const char *const limiter_words[] = {"limiter",   "ratelimit", "ratelimiter", "throttle",
                                            "throttled", "attempts",  "quota",       "rl"};
static const char *const lock_words[] = {"lock", "locks", "mutex", "lease", "redlock"};

/* Returns true if any run of letters in `name` is in `list`, ignoring case. */
static bool has_word(const redisReply *name, const char *const *list, size_t count) {
    static const char letters[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    for (const char *at = name->str; *at != '\0';) {
        size_t len = strspn(at, letters);
        for (size_t i = 0; i < count; i++) {
            if (strlen(list[i]) == len && strncasecmp(at, list[i], len) == 0) return true;
        }
        at += len > 0 ? len : 1;
    }
    return false;
}

/* Suggests a command only if the key name needs no shell escaping. */
static void add_missing_ttl(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, const struct kw_cli_key *key,
                            const char *shown) {
    struct kw_str cli = {0};
    kw_cli_node_pool_append_redis_cli(doctor->pool, key->node, &cli);
    bool plain = strpbrk(shown, "'\\ ") == NULL && strlen(shown) == key->name->len;
    kw_cli_doctor_findings_add(doctor, fault, shown, NULL,
                               plain ? KW_CLI_TEXT("%sEXPIRE '%s' 60", cli.data, shown) : NULL);
    kw_str_deinit(&cli);
}

static void on_key(void *ctx, const struct kw_cli_key *key) {
    struct kw_cli_doctor *doctor = ctx;
    struct kw_cli_doctor_sample *sample = &doctor->samples[key->node];
    const char *type = kw_redis_reply_string(key->replies[TYPE]);
    bool string = strcmp(type, "string") == 0, persistent = kw_redis_reply_int(key->replies[TTL], 0) == -1;
    bool limiter = has_word(key->name, limiter_words, KW_ARRAY_LEN(limiter_words));
    bool lock = string && has_word(key->name, lock_words, KW_ARRAY_LEN(lock_words));
    sample->queues += strcmp(type, "list") == 0 || strcmp(type, "stream") == 0;
    sample->expiring += (limiter || lock) && !persistent;
    if (!persistent || !(limiter || lock)) return;
    struct kw_str shown = {0};
    kw_cli_naming_format(&shown, key->name->str, key->name->len, SHOWN_BYTES);
    add_missing_ttl(doctor, lock ? KW_FAULT_LOCK : KW_FAULT_LIMITER, key, shown.data);
    kw_str_deinit(&shown);
}

static void check_keys(struct kw_cli_doctor *doctor) {
    struct kw_cli_key_scan scan = {
        .queries = {[TYPE] = "TYPE %.*s", [TTL] = "PTTL %.*s"},
        .query_count = 2,
        .share = SAMPLE_SHARE,
        .max_keys = SAMPLE_KEYS,
        .limit_ms = SAMPLE_MS,
        .on_key = on_key,
        .ctx = doctor,
    };
    const struct kw_cli_node_pool *pool = doctor->pool;
    for (unsigned i = 0; i < pool->shard_count; i++)
        doctor->keys += kw_redis_reply_info_keys(kw_cli_doctor_info(doctor, pool->primaries[i]));
    doctor->sampled = kw_cli_key_scan_run(doctor->pool, pool->primaries, pool->shard_count, &scan);
    for (unsigned i = 0; i < pool->shard_count; i++) {
        const struct kw_cli_pool_node *node = &pool->nodes[pool->primaries[i]];
        if (node->rejects_scan) kw_cli_format_line(&doctor->skipped, "Keys of shard %u: %s", node->shard, node->error);
    }
}

/* The report of an outage must not wait for a long scan. */
void kw_cli_doctor_shards_check_large_keys(struct kw_cli_doctor *doctor) {
    struct kw_cli_memory memory;
    kw_cli_memory_scan(&memory, doctor->pool, doctor->unavailable_slots > 0 ? SAMPLE_MS : KW_CLI_MEMORY_LIMIT_MS);
    const struct kw_cli_memory_list *keys = &memory.lists[KW_CLI_MEMORY_KEYS];
    for (size_t i = 0; i < keys->count && keys->rows[i].bytes >= KW_CLI_LARGE_KEY_BYTES; i++)
        kw_cli_doctor_findings_add(doctor, KW_FAULT_BIG_KEY, keys->rows[i].name, KW_CLI_BYTES(keys->rows[i].bytes),
                                   FIND_LARGE_KEYS);
    if (memory.is_partial)
        kw_cli_format_line(&doctor->skipped,
                           "The sizes of all but %llu keys. Run `" FIND_LARGE_KEYS "` to measure every key.",
                           memory.keys);
    kw_cli_memory_deinit(&memory);
}

/* ---- Functions */

static void check_library(struct kw_cli_doctor *doctor, const redisReply *library) {
    const char *name = kw_redis_reply_map_string(library, "library_name");
    const redisReply *code = kw_redis_reply_map_get(library, "library_code");
    if (kw_library_is_internal(name) || !kw_redis_reply_is(code, REDIS_REPLY_STRING)) return;
    struct kw_library_state state = kw_library_state_find((struct kw_arg){code->str, code->len});
    if (!kw_library_state_exists(&state)) return;
    int shown = state.variable.len < SHOWN_BYTES ? (int)state.variable.len : SHOWN_BYTES;
    const char *detail = state.is_unknown
                             ? "too complex to check"
                             : KW_CLI_TEXT("line %u changes '%.*s'", state.line, shown, state.variable.data);
    kw_cli_doctor_findings_add(doctor, KW_FAULT_LIBRARY_STATE, name, detail, NULL);
}

/* FUNCTION LOAD rejects such a library, but an upgrade, a restore and an import keep it. Any shard has them all. */
static void check_libraries(struct kw_cli_doctor *doctor) {
    bool is_listed = false;
    for (unsigned i = 0; i < doctor->pool->shard_count && !is_listed; i++) {
        struct kw_cli_pool_node *node = &doctor->pool->nodes[doctor->pool->primaries[i]];
        redisReply *libraries = kw_cli_node_pool_command(node, "FUNCTION LIST WITHCODE");
        is_listed = kw_redis_reply_is(libraries, REDIS_REPLY_ARRAY);
        KW_REDIS_REPLY_FOREACH (library, libraries) check_library(doctor, library);
        if (libraries != NULL) freeReplyObject(libraries);
    }
}

void kw_cli_doctor_shards_check(struct kw_cli_doctor *doctor) {
    check_keys(doctor);
    check_libraries(doctor);
    check_slots(doctor);
    for (unsigned i = 0; i < doctor->pool->shard_count; i++) check_replicas(doctor, i);
    for (enum load load = 0; load < LOADS; load++) check_balance(doctor, load);
}
