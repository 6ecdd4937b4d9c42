/* Database 0 has keys in the same slot, so a count is not enough. The sample is complete up to 160 million of those. */
#include "cluster/keyspace/spread_check.h"

#include <stdio.h>

#include "base/arg.h"
#include "base/database_tags.h"
#include "cluster/redis_reply.h"

static const struct {
    const char *prefix;
    unsigned slot;
} stored[] = {
#define X(database, tag, slot) [database] = {"{" tag "}", slot},
    KW_DATABASE_TAGS(X)
#undef X
};

void kw_spread_check_init_next(struct kw_spread_check *check, unsigned *databases) {
    KW_ASSERT(*databases != 0);
    unsigned database = (unsigned)__builtin_ctz(*databases);
    KW_ASSERT(database > 0 && database < KW_ARRAY_LEN(stored));
    *databases &= ~(1U << database);
    *check = (struct kw_spread_check){.database = database,
                                      .slot = stored[database].slot,
                                      .argv = {"CLUSTER", "GETKEYSINSLOT", check->slot_text, "10000"}};
    snprintf(check->slot_text, sizeof(check->slot_text), "%u", check->slot);
}

bool kw_spread_check_finds_key(const struct kw_spread_check *check, const redisReply *reply) {
    KW_REDIS_REPLY_FOREACH (name, reply) {
        if (kw_starts_with(name->str, name->len, stored[check->database].prefix)) return true;
    }
    return false;
}
