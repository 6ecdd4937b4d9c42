/*
 * Samples the keys of each slot with short, pipelined commands, so the node is never blocked. A migration with more
 * keys than the budget is extrapolated, and a large key outside the sample is missed. The result only affects the
 * display.
 */
#include "cli/manage/migration_size.h"

#include <stdio.h>
#include <string.h>

#include "cli/lib/command.h"
#include "cli/lib/keys.h"
#include "cli/lib/link.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"

enum {
    SAMPLED_KEYS = 200000,
    BATCH_KEYS = 1000, /* sampled per round trip */
    BATCH_SLOTS_MAX = 128,
    LARGE_BYTES = 8 * 1024 * 1024,
    NAME_BYTES = 60,
    TIMEOUT_MS = 1000,
};

struct sample {
    unsigned slot;
    redisReply *count, *keys; /* owned; NULL after a connection error */
};

static redisReply *next_reply(redisContext *link) {
    void *reply = NULL;
    return link->err == 0 && redisGetReply(link, &reply) == REDIS_OK ? reply : NULL;
}

static void add_large_key(struct kw_cli_migration_size *size, const redisReply *key, unsigned slot, uint64_t bytes) {
    struct kw_cli_large_key *list = size->large_keys;
    struct kw_str name = {0};
    size_t at = 0;
    while (at < KW_CLI_LARGE_KEYS_MAX && list[at].bytes >= bytes) at++;
    if (at == KW_CLI_LARGE_KEYS_MAX || kw_namespace_is_internal(key->str, key->len)) return;
    memmove(list + at + 1, list + at, (KW_CLI_LARGE_KEYS_MAX - at - 1) * sizeof(*list));
    list[at] = (struct kw_cli_large_key){.slot = slot, .bytes = bytes};
    kw_cli_keys_format(&name, key->str, key->len, NAME_BYTES);
    (void)snprintf(list[at].name, sizeof(list[at].name), "%s", name.len > 0 ? name.data : "");
    kw_str_deinit(&name);
}

/* Reads the sizes of a slot's sample. Its large keys say nothing about the keys that were not sampled. */
static void read_sizes(struct kw_cli_migration_size *size, redisContext *link, const struct sample *sample) {
    uint64_t large_bytes = 0, small_bytes = 0, large = 0, small = 0;
    KW_REDIS_FOREACH (key, sample->keys) {
        redisReply *reply = next_reply(link);
        uint64_t bytes = (uint64_t)kw_redis_int(reply, 0);
        freeReplyObject(reply);
        if (bytes >= LARGE_BYTES) {
            add_large_key(size, key, sample->slot, bytes);
            large_bytes += bytes;
            large++;
        } else {
            small_bytes += bytes;
            small++;
        }
    }
    uint64_t count = (uint64_t)kw_redis_int(sample->count, 0);
    size->slot_bytes[sample->slot] =
        large_bytes + (small > 0 && count > large ? small_bytes / small * (count - large) : 0);
}

static void measure_batch(struct kw_cli_migration_size *size, redisContext *link, struct sample *batch, unsigned count,
                          unsigned keys_per_slot) {
    for (unsigned i = 0; i < count; i++) {
        (void)redisAppendCommand(link, "CLUSTER COUNTKEYSINSLOT %u", batch[i].slot);
        (void)redisAppendCommand(link, "CLUSTER GETKEYSINSLOT %u %u", batch[i].slot, keys_per_slot);
    }
    for (unsigned i = 0; i < count; i++) {
        batch[i].count = next_reply(link);
        batch[i].keys = next_reply(link);
    }
    for (unsigned i = 0; i < count; i++) {
        KW_REDIS_FOREACH (key, batch[i].keys)
            (void)redisAppendCommand(link, "MEMORY USAGE %b", key->str, (size_t)key->len);
    }
    for (unsigned i = 0; i < count; i++) {
        read_sizes(size, link, &batch[i]);
        freeReplyObject(batch[i].count);
        freeReplyObject(batch[i].keys);
    }
}

void kw_cli_migration_measure(struct kw_cli_migration_size *size, const char *address, const struct kw_slot_set *slots,
                              unsigned total_slots) {
    char error[128];
    struct sample batch[BATCH_SLOTS_MAX];
    struct kw_cli_login login = kw_cli_credentials()->cluster;
    if (kw_cli.login.user != NULL) login.user = kw_cli.login.user;
    unsigned keys_per_slot = total_slots > SAMPLED_KEYS / BATCH_KEYS ? SAMPLED_KEYS / total_slots : BATCH_KEYS;
    redisContext *link = kw_cli_link_open_address(KW_TLS_NODES, address, &login, TIMEOUT_MS, error, sizeof(error));
    unsigned slot = kw_cli_link_number(link, "DBSIZE", 0) > 0 ? kw_slot_set_next(slots, 0) : KW_SLOT_COUNT;
    while (slot < KW_SLOT_COUNT && link->err == 0) {
        unsigned count = 0;
        for (; slot < KW_SLOT_COUNT && count < BATCH_SLOTS_MAX && count * keys_per_slot < BATCH_KEYS;
             slot = kw_slot_set_next(slots, slot + 1))
            batch[count++].slot = slot;
        measure_batch(size, link, batch, count, keys_per_slot);
    }
    redisFree(link);
}

uint64_t kw_cli_migration_bytes(const struct kw_cli_migration_size *size, const struct kw_slot_set *slots) {
    uint64_t bytes = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        bytes += slots == NULL || kw_slot_set_has(slots, slot) ? size->slot_bytes[slot] : 0;
    return bytes;
}
