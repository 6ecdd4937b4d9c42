/*
 * A sample of the keys of each shard: very large ones, and those that should have a TTL. Which keys are locks or
 * counters of limiters is guessed by the words in their names.
 */
#include <string.h>
#include <strings.h>

#include "base/base.h"
#include "cli/doctor/doctor.h"
#include "cli/lib/keys.h"
#include "cli/lib/reply.h"
#include "cli/lib/text.h"

enum { SAMPLE_KEYS = 1000, SAMPLE_SHARE = 50, SAMPLE_MS = 3000, LARGE_BYTES = 8 * 1024 * 1024, SHOWN_BYTES = 60 };
enum { TYPE, TTL, SIZE };

static const char *const limiter_words[] = {"limiter",   "ratelimit", "ratelimiter", "throttle",
                                            "throttled", "attempts",  "quota",       "rl"};
static const char *const lock_words[] = {"lock", "locks", "mutex", "lease", "redlock"};

/* Whether one of the name's words, of letters, is in the list. */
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

/* The command is told for a key whose name a shell takes as it is. */
static void missing_ttl(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, const struct kw_cli_key *key,
                        const char *shown) {
    const struct kw_topo_node *at = doctor->fleet->nodes[key->node].at;
    bool plain = strpbrk(shown, "'\\ ") == NULL && strlen(shown) == key->name->len;
    if (plain)
        kw_cli_doctor_add(doctor, fault, shown, NULL, "redis-cli -h %s -p %u EXPIRE '%s' 60", at->host, at->port,
                          shown);
    else
        kw_cli_doctor_add(doctor, fault, shown, NULL, NULL);
}

static void see(void *ctx, const struct kw_cli_key *key) {
    struct kw_cli_doctor *doctor = ctx;
    struct kw_cli_doctor_sample *sample = &doctor->samples[key->node];
    const char *type = kw_cli_reply_text(key->answers[TYPE]);
    long long bytes = kw_cli_reply_int(key->answers[SIZE], 0);
    bool string = strcmp(type, "string") == 0, lasts = kw_cli_reply_int(key->answers[TTL], 0) == -1;
    bool limiter = has_word(key->name, limiter_words, KW_ARRAY_LEN(limiter_words));
    bool lock = string && has_word(key->name, lock_words, KW_ARRAY_LEN(lock_words));
    sample->work += strcmp(type, "list") == 0 || strcmp(type, "stream") == 0;
    sample->expire += (limiter || lock) && !lasts;
    if (bytes < LARGE_BYTES && !(lasts && (limiter || lock))) return;
    struct kw_str shown = {0};
    char size[KW_CLI_AMOUNT_SIZE];
    kw_cli_keys_show(&shown, key->name->str, key->name->len, SHOWN_BYTES);
    if (bytes >= LARGE_BYTES)
        kw_cli_doctor_add(doctor, KW_FAULT_BIG_KEY, shown.data, kw_cli_amount_bytes(size, (unsigned long long)bytes),
                          "keyway-cli bigkeys");
    if (lasts && (limiter || lock)) missing_ttl(doctor, lock ? KW_FAULT_LOCK : KW_FAULT_LIMITER, key, shown.data);
    kw_str_deinit(&shown);
}

void kw_cli_doctor_look_at_keys(struct kw_cli_doctor *doctor) {
    struct kw_cli_keys_walk walk = {
        .questions = {[TYPE] = "TYPE", [TTL] = "PTTL", [SIZE] = "MEMORY USAGE"},
        .question_count = 3,
        .share = SAMPLE_SHARE,
        .most = SAMPLE_KEYS,
        .limit_ms = SAMPLE_MS,
        .see = see,
        .ctx = doctor,
    };
    const struct kw_cli_fleet *fleet = doctor->fleet;
    for (unsigned i = 0; i < fleet->shard_count; i++)
        doctor->keys += kw_cli_info_keys(kw_cli_doctor_info(doctor, fleet->primaries[i]));
    doctor->sampled = kw_cli_keys_go(doctor->fleet, fleet->primaries, fleet->shard_count, &walk);
}
