/*
 * Samples each shard for very large keys, and for locks and rate limit counters that have no TTL. Locks and counters
 * are recognized by words in their names.
 */
#include <string.h>
#include <strings.h>

#include "base/base.h"
#include "cli/doctor/doctor.h"
#include "cli/lib/keys.h"
#include "cli/lib/text.h"
#include "cluster/redis_reply.h"

enum { SAMPLE_KEYS = 1000, SAMPLE_SHARE = 50, SAMPLE_MS = 3000, LARGE_BYTES = 8 * 1024 * 1024, SHOWN_BYTES = 60 };
enum { TYPE, TTL, SIZE };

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
    const struct kw_topo_node *at = doctor->pool->nodes[key->node].topo;
    bool plain = strpbrk(shown, "'\\ ") == NULL && strlen(shown) == key->name->len;
    if (plain)
        kw_cli_doctor_add(doctor, fault, shown, NULL, "redis-cli -h %s -p %u EXPIRE '%s' 60", at->host, at->port,
                          shown);
    else
        kw_cli_doctor_add(doctor, fault, shown, NULL, NULL);
}

static void on_key(void *ctx, const struct kw_cli_key *key) {
    struct kw_cli_doctor *doctor = ctx;
    struct kw_cli_doctor_sample *sample = &doctor->samples[key->node];
    const char *type = kw_redis_string(key->replies[TYPE]);
    long long bytes = kw_redis_int(key->replies[SIZE], 0);
    bool string = strcmp(type, "string") == 0, persistent = kw_redis_int(key->replies[TTL], 0) == -1;
    bool limiter = has_word(key->name, limiter_words, KW_ARRAY_LEN(limiter_words));
    bool lock = string && has_word(key->name, lock_words, KW_ARRAY_LEN(lock_words));
    sample->queues += strcmp(type, "list") == 0 || strcmp(type, "stream") == 0;
    sample->expiring += (limiter || lock) && !persistent;
    if (bytes < LARGE_BYTES && !(persistent && (limiter || lock))) return;
    struct kw_str shown = {0};
    char size[KW_CLI_AMOUNT_SIZE];
    kw_cli_keys_format(&shown, key->name->str, key->name->len, SHOWN_BYTES);
    if (bytes >= LARGE_BYTES)
        kw_cli_doctor_add(doctor, KW_FAULT_BIG_KEY, shown.data, kw_cli_amount_bytes(size, (unsigned long long)bytes),
                          "keyway-cli bigkeys");
    if (persistent && (limiter || lock))
        add_missing_ttl(doctor, lock ? KW_FAULT_LOCK : KW_FAULT_LIMITER, key, shown.data);
    kw_str_deinit(&shown);
}

void kw_cli_doctor_check_keys(struct kw_cli_doctor *doctor) {
    struct kw_cli_key_scan scan = {
        .queries = {[TYPE] = "TYPE", [TTL] = "PTTL", [SIZE] = "MEMORY USAGE"},
        .query_count = 3,
        .share = SAMPLE_SHARE,
        .max_keys = SAMPLE_KEYS,
        .limit_ms = SAMPLE_MS,
        .on_key = on_key,
        .ctx = doctor,
    };
    const struct kw_cli_node_pool *pool = doctor->pool;
    for (unsigned i = 0; i < pool->shard_count; i++)
        doctor->keys += kw_redis_info_keys(kw_cli_doctor_info(doctor, pool->primaries[i]));
    doctor->sampled = kw_cli_keys_scan(doctor->pool, pool->primaries, pool->shard_count, &scan);
}
