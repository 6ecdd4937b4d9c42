/* An added database has its keys in one slot, which is sampled. Those of a removed one can be anywhere. */
#include "cluster/keyspace/spread_check.h"

#include <stdio.h>
#include <string.h>

#include "base/arg.h"
#include "base/database_tags.h"
#include "cluster/redis_reply.h"

/* Database 0 has keys in the same slot, so a count is not enough. The sample is complete up to 160 million of those. */
void kw_spread_check_init_added(struct kw_spread_check *check, unsigned *databases) {
    KW_ASSERT(*databases != 0);
    unsigned database = (unsigned)__builtin_ctz(*databases);
    KW_ASSERT(database > 0 && database <= KW_LAST_DATABASE);
    *databases &= ~(1U << database);
    *check = (struct kw_spread_check){.databases = 1U << database,
                                      .slot = kw_database_tags_of(database)->slot,
                                      .argc = 4,
                                      .argv = {"CLUSTER", "GETKEYSINSLOT", check->number, "10000"}};
    snprintf(check->number, sizeof(check->number), "%d", check->slot);
}

void kw_spread_check_init_removed(struct kw_spread_check *check, unsigned databases) {
    *check = (struct kw_spread_check){.databases = databases,
                                      .slot = -1,
                                      .argc = 6,
                                      .argv = {"SCAN", check->number, "MATCH", "<db*", "COUNT", "10000"},
                                      .number = "0"};
}

unsigned kw_spread_check_find_database(const struct kw_spread_check *check, const redisReply *reply) {
    bool is_scan = check->slot < 0;
    const redisReply *names = is_scan ? kw_redis_reply_at(reply, 1) : reply;
    for (unsigned database = 1; database <= KW_LAST_DATABASE; database++) {
        if (!(check->databases >> database & 1)) continue;
        const struct kw_database_tags *tags = kw_database_tags_of(database);
        KW_REDIS_REPLY_FOREACH (name, names) {
            if (kw_starts_with(name->str, name->len, is_scan ? tags->spread_prefix : tags->prefix)) return database;
        }
    }
    return 0;
}

bool kw_spread_check_advance(struct kw_spread_check *check, const redisReply *reply) {
    if (check->slot >= 0) return false;
    snprintf(check->number, sizeof(check->number), "%s", kw_redis_reply_string(kw_redis_reply_at(reply, 0)));
    return strcmp(check->number, "0") != 0;
}
