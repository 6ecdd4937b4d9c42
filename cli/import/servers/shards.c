/* Reads the target's shards from INFO: their IDs from the section "keyway", and the rest from "shards". */
#include "cli/import/servers/shards.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/alloc.h"
#include "cli/connect/info.h"
#include "cli/import/servers/target.h"
#include "cluster/redis_reply.h"

#define HEADING      "# Shard "
#define SLOTS_PREFIX "\nslots_"

/* Parses lines such as "slots_0_5460:ADDRESS". */
static void parse_slots(struct kw_import_shard *shard, const char *info) {
    for (char *at = strstr(info, SLOTS_PREFIX); at != NULL; at = strstr(at, SLOTS_PREFIX)) {
        long long first = strtoll(at + strlen(SLOTS_PREFIX), &at, 10);
        if (*at != '_') continue;
        long long last = strtoll(at + 1, &at, 10);
        if (*at != ':') continue;
        struct kw_arg owner = {at + 1, strcspn(at + 1, "\r")};
        if (kw_arg_equals(owner, shard->address)) kw_slot_set_add_range(&shard->slots, first, last);
    }
}

static int by_id(const void *a, const void *b) {
    const struct kw_import_shard *one = a, *other = b;
    return (int)one->id - (int)other->id;
}

static void sort_by_id(struct kw_import_shards *shards, struct kw_import_job *job) {
    const char *info = kw_redis_reply_string(kw_import_target_ask_control(job, "INFO keyway"));
    struct kw_cli_info_shard listed;
    while (kw_cli_info_next_shard(&info, &listed)) {
        for (unsigned i = 0; i < shards->count; i++) {
            if (strcmp(shards->list[i].address, listed.primary) == 0) shards->list[i].id = listed.id;
        }
    }
    qsort(shards->list, shards->count, sizeof(*shards->list), by_id);
}

struct kw_import_shards kw_import_shards_read(struct kw_import_job *job) {
    struct kw_import_shards shards = {0};
    const char *info = kw_redis_reply_string(kw_import_target_ask_control(job, "INFO shards"));
    for (const char *at = strstr(info, HEADING); at != NULL; at = strstr(at, HEADING)) {
        at += strlen(HEADING);
        struct kw_import_shard shard = {
            .used_bytes = kw_redis_reply_info_number(at, "used_memory"),
            .max_bytes = kw_redis_reply_info_number(at, "maxmemory"),
        };
        (void)snprintf(shard.address, sizeof(shard.address), "%.*s", (int)strcspn(at, "\r"), at);
        parse_slots(&shard, info);
        if (kw_slot_set_is_empty(&shard.slots)) continue;
        shards.list = kw_realloc(shards.list, (shards.count + 1) * sizeof(shard));
        shards.list[shards.count++] = shard;
    }
    if (shards.count > 1) sort_by_id(&shards, job);
    return shards;
}

void kw_import_shards_add_key(struct kw_import_shards *shards, const struct kw_str *stored, long long bytes) {
    unsigned slot = kw_slot_of_key(stored->len > 0 ? stored->data : "", stored->len);
    for (unsigned i = 0; i < shards->count; i++) {
        if (kw_slot_set_has(&shards->list[i].slots, slot)) shards->list[i].needed_bytes += bytes;
    }
}
