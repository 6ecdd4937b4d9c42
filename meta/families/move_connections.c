/* The connections of a key family move. The replies to KW.MOVE NEXT are sorted into each shard's part of a batch. */
#include "meta/families/move_connections.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

enum { COMMAND_TIMEOUT_MS = 60 * 1000, REPLY_MAX = 512 << 20 }; /* for one large key */
enum { SCANNED, BUSY, KEYS, BYTES, LARGEST, COST, HIGHEST_COST, CONFLICT, SIZES, PROGRESS_FIELDS };
enum { OLD_NAME, NEW_NAME, EXPIRY, PAYLOAD, ENTRY_FIELDS };

static const struct kw_map *map_of(const struct kw_family_round *round) {
    return kw_meta_state_map(kw_raft_node_state(round->task->raft_node));
}

/* ---- connections */

static void on_up(void *ctx) {
    const struct kw_family_shard *shard = ctx;
    kw_task_schedule(shard->round->task, 0);
}

static bool takes_part(const struct kw_map *map, const struct kw_map_node *node) {
    return node->primary && (!node->failed || kw_map_owns_slots(map, (int)(node - map->nodes)));
}

static bool has_same_primaries(const struct kw_family_round *round, const struct kw_map *map) {
    unsigned count = 0;
    for (const struct kw_map_node *node = map->nodes; node && node < map->nodes + map->node_count; node++) {
        if (!takes_part(map, node)) continue;
        const struct kw_map_node *known = count < round->count ? &round->shards[count++].primary : NULL;
        if (!known || strcmp(known->id, node->id) != 0 || strcmp(known->host, node->host) != 0 ||
            known->port != node->port)
            return false;
    }
    return count == round->count;
}

bool kw_family_round_connect(struct kw_family_round *round, bool wanted) {
    const struct kw_map *map = wanted ? map_of(round) : NULL;
    if (map ? has_same_primaries(round, map) : round->count == 0) return false;
    for (unsigned i = 0; i < round->count; i++) {
        kw_control_link_close(round->shards[i].link, NULL, NULL);
        kw_node_command_deinit(&round->shards[i].restores);
        kw_node_command_deinit(&round->shards[i].deletes);
    }
    kw_free(round->shards);
    round->shards = map && map->node_count ? kw_calloc(map->node_count, sizeof(*round->shards)) : NULL;
    round->count = 0;
    for (unsigned i = 0; round->shards && i < map->node_count; i++) {
        if (!takes_part(map, &map->nodes[i])) continue;
        struct kw_family_shard *shard = &round->shards[round->count++];
        struct kw_control_link_options options = {.host = map->nodes[i].host,
                                                  .port = map->nodes[i].port,
                                                  .auth = kw_failover_auth(round->failover),
                                                  .command_timeout_ms = COMMAND_TIMEOUT_MS,
                                                  .reply_max = REPLY_MAX,
                                                  .on_up = on_up,
                                                  .ctx = shard};
        shard->round = round;
        shard->primary = map->nodes[i];
        shard->link = kw_control_link_new(round->task->timer.loop, &options);
    }
    return true;
}

/* Returns the shard that owns the slot, or NULL. */
static struct kw_family_shard *owner_of(const struct kw_family_round *round, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    const struct kw_map *map = map_of(round);
    for (unsigned i = 0; i < round->count && map->owner[slot] >= 0; i++) {
        if (strcmp(round->shards[i].primary.id, map->nodes[map->owner[slot]].id) == 0) return &round->shards[i];
    }
    return NULL;
}

/* ---- replies */

static void fail(const struct kw_family_shard *shard, const char *why) {
    struct kw_family_round *round = shard->round;
    if (round->error[0]) return;
    snprintf(round->error, sizeof(round->error), "%.128s:%u failed (%.200s)", shard->primary.host, shard->primary.port,
             why);
}

bool kw_family_round_accept(struct kw_family_shard *shard, const redisReply *reply) {
    struct kw_family_round *round = shard->round;
    KW_ASSERT(round->waiting > 0);
    if (--round->waiting == 0) {
        kw_task_schedule(round->task, round->gap_ms);
        round->gap_ms = 0;
    }
    if (reply && reply->type != REDIS_REPLY_ERROR) return true;
    fail(shard, reply ? reply->str : "no reply");
    return false;
}

static void add_element(struct kw_node_command *call, const redisReply *element) {
    kw_node_command_arg(call, element->str, element->len);
}

static void add_to_batch(struct kw_family_shard *source, redisReply *const *entry) {
    struct kw_family_shard *target =
        owner_of(source->round, kw_slot_of_key(entry[NEW_NAME]->str, entry[NEW_NAME]->len));
    if (!target) {
        fail(source, "no shard owns the new slot of a key");
        return;
    }
    for (int i = NEW_NAME; i < ENTRY_FIELDS; i++) add_element(&target->restores, entry[i]);
    add_element(&source->deletes, entry[OLD_NAME]);
    source->round->batch_keys++;
}

/* `sizes` has the new slot and the size of each key that the node has found since its last reply. */
static void add_incoming(struct kw_family_round *round, struct kw_arg sizes) {
    uint64_t slot, bytes;
    while (kw_arg_uint(kw_arg_cut(&sizes, ' '), KW_SLOT_COUNT - 1, &slot) &&
           kw_arg_uint(kw_arg_cut(&sizes, ' '), INT64_MAX, &bytes)) {
        struct kw_family_shard *target = owner_of(round, (unsigned)slot);
        if (target) target->incoming_bytes += bytes;
    }
}

static void on_reply(void *ctx, const redisReply *reply) {
    struct kw_family_shard *shard = ctx;
    if (!kw_family_round_accept(shard, reply) || reply->elements < PROGRESS_FIELDS) return;
    redisReply *const *fields = reply->element;
    shard->progress = (struct kw_family_progress){fields[SCANNED]->integer,
                                                  fields[BUSY]->integer,
                                                  (uint64_t)fields[KEYS]->integer,
                                                  (uint64_t)fields[BYTES]->integer,
                                                  (uint64_t)fields[LARGEST]->integer,
                                                  (uint64_t)fields[COST]->integer,
                                                  (uint64_t)fields[HIGHEST_COST]->integer};
    if (fields[CONFLICT]->len)
        snprintf(shard->round->conflict, sizeof(shard->round->conflict), "%s", fields[CONFLICT]->str);
    add_incoming(shard->round, (struct kw_arg){fields[SIZES]->str, fields[SIZES]->len});
    for (size_t i = PROGRESS_FIELDS; i + ENTRY_FIELDS <= reply->elements; i += ENTRY_FIELDS)
        add_to_batch(shard, &fields[i]);
}

static void on_position(void *ctx, const redisReply *reply) {
    struct kw_family_shard *shard = ctx;
    struct kw_node_info info;
    if (!kw_family_round_accept(shard, reply)) return;
    if (!kw_redis_text(reply) || !kw_node_info_parse(&info, reply->str, reply->len) || kw_node_info_is_replica(&info)) {
        fail(shard, "it is no longer a primary");
        return;
    }
    memcpy(shard->unconfirmed.replid, info.replid, sizeof(info.replid));
    shard->unconfirmed.offset = info.offset;
    shard->used_memory = info.used_memory;
    shard->maxmemory = info.maxmemory;
}

static void count_request(struct kw_family_shard *shard, int err) {
    if (err)
        fail(shard, "it is unreachable");
    else
        shard->round->waiting++;
}

void kw_family_round_send(struct kw_family_shard *shard, struct kw_node_command *call, bool confirms,
                          kw_control_link_reply_fn *fn) {
    const char *info[] = {"INFO", "replication", "memory"};
    count_request(shard, kw_node_command_send(call, shard->link, fn ? fn : on_reply, shard));
    if (confirms) count_request(shard, kw_control_link_command(shard->link, on_position, shard, 3, info, NULL));
}

/* WAIT would also count the replicas that cannot be promoted. */
bool kw_family_round_is_confirmed(struct kw_family_round *round) {
    const struct kw_map *map = map_of(round);
    bool is_confirmed = true;
    for (struct kw_family_shard *shard = round->shards; shard && shard < round->shards + round->count; shard++) {
        int primary = shard->unconfirmed.replid[0] ? kw_map_find(map, shard->primary.id) : -1;
        bool lags = false;
        for (const struct kw_map_node *node = map->nodes; primary >= 0 && node < map->nodes + map->node_count; node++) {
            if (node->primary || node->primary_index != primary || node->sync < KW_SYNC_JOINING) continue;
            const struct kw_probe *probe = kw_failover_probe(round->failover, node->id);
            if (probe && strcmp(probe->info.replid, shard->unconfirmed.replid) == 0 &&
                probe->info.offset >= shard->unconfirmed.offset)
                continue;
            kw_failover_query(round->failover, node->id);
            lags = true;
        }
        if (!lags) shard->unconfirmed.replid[0] = '\0';
        is_confirmed &= !lags;
    }
    return is_confirmed;
}

struct kw_family_progress kw_family_round_progress(const struct kw_family_round *round) {
    struct kw_family_progress total = {.is_scanned = true};
    for (const struct kw_family_shard *shard = round->shards; shard && shard < round->shards + round->count; shard++) {
        total.is_scanned &= shard->progress.is_scanned;
        total.is_busy |= shard->progress.is_busy;
        total.keys += shard->progress.keys;
        total.bytes += shard->progress.bytes;
        total.cost_us += shard->progress.cost_us;
        if (shard->progress.largest > total.largest) total.largest = shard->progress.largest;
        if (shard->progress.highest_cost_us > total.highest_cost_us)
            total.highest_cost_us = shard->progress.highest_cost_us;
    }
    return total;
}

/* ---- pace */

uint64_t kw_family_round_end_batch(struct kw_family_round *round) {
    struct kw_family_pace *pace = &round->pace;
    uint64_t keys = round->batch_keys, now = kw_clock_ms(), batch_ms = now - pace->batch_start_ms;
    if (keys && (pace->batches == 0 || batch_ms < pace->fastest_batch_ms)) pace->fastest_batch_ms = batch_ms;
    pace->batches += keys > 0;
    pace->batch_start_ms = now;
    round->batch_keys = 0;
    return keys;
}

struct kw_family_forecast kw_family_round_forecast(const struct kw_family_round *round) {
    enum { BATCHES_MIN = 3 }; /* one delay can affect two batches */
    const struct kw_family_pace *pace = &round->pace;
    uint64_t left_us = kw_family_round_progress(round).cost_us;
    if (pace->batches == 0 || left_us >= pace->cost_us) return (struct kw_family_forecast){.finish_ms = left_us / 1000};
    uint64_t done_us = pace->cost_us - left_us, spent_ms = kw_clock_ms() - pace->start_ms;
    uint64_t best_ms = pace->batches >= BATCHES_MIN ? pace->batches * pace->fastest_batch_ms : 0;
    return (struct kw_family_forecast){spent_ms * left_us / done_us, spent_ms, best_ms * pace->cost_us / done_us};
}
