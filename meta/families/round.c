/* The connections of a key family move. They carry progress and acknowledgments, but no values. */
#include "meta/families/round.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

enum { COMMAND_TIMEOUT_MS = 60 * 1000 }; /* for a large key that is copied whole */
enum { DONE, BUSY, COPIED, KEYS, COPIES, BYTES, LARGEST, PAUSE, CONFLICT, SIZES, ROUND_ID, TARGETS, PROGRESS_FIELDS };

static const struct kw_map *map_of(const struct kw_family_round *round) {
    return kw_meta_state_map(kw_raft_node_state(round->task->raft_node));
}

/* ---- connections */

static void on_up(void *ctx) {
    const struct kw_family_shard *shard = ctx;
    kw_task_schedule(shard->round->task, 0);
}

static bool takes_part(const struct kw_map *map, const struct kw_map_node *node) {
    if (!node->primary) return false;
    return !node->failed || kw_map_owns_slots(map, (int)(node - map->nodes));
}

static bool is_same_node(const struct kw_map_node *a, const struct kw_map_node *b) {
    return strcmp(a->id, b->id) == 0 && strcmp(a->host, b->host) == 0 && a->port == b->port;
}

static bool has_same_primaries(const struct kw_family_round *round, const struct kw_map *map) {
    unsigned count = 0;
    for (unsigned i = 0; i < map->node_count; i++) {
        if (!takes_part(map, &map->nodes[i])) continue;
        if (count == round->count) return false;
        if (!is_same_node(&round->shards[count].primary, &map->nodes[i])) return false;
        count++;
    }
    return count == round->count;
}

static void close_shards(struct kw_family_round *round) {
    for (unsigned i = 0; i < round->count; i++) {
        kw_control_link_close(round->shards[i].link, NULL, NULL);
        kw_str_deinit(&round->shards[i].round_id);
        kw_str_deinit(&round->shards[i].targets);
        kw_str_deinit(&round->shards[i].ack);
        kw_str_deinit(&round->shards[i].next_ack);
    }
    kw_free(round->shards);
    round->shards = NULL;
    round->count = 0;
}

static void open_shards(struct kw_family_round *round, const struct kw_map *map) {
    if (map->node_count == 0) return;

    round->shards = kw_calloc(map->node_count, sizeof(*round->shards));
    for (unsigned i = 0; i < map->node_count; i++) {
        if (!takes_part(map, &map->nodes[i])) continue;
        struct kw_family_shard *shard = &round->shards[round->count++];
        struct kw_control_link_options options = {.host = map->nodes[i].host,
                                                  .port = map->nodes[i].port,
                                                  .auth = kw_failover_node_auth(round->failover),
                                                  .command_timeout_ms = COMMAND_TIMEOUT_MS,
                                                  .moves_keys = true,
                                                  .on_up = on_up,
                                                  .ctx = shard};
        shard->round = round;
        shard->primary = map->nodes[i];
        shard->link = kw_control_link_new(round->task->timer.loop, &options);
    }
}

bool kw_family_round_connect(struct kw_family_round *round, bool wanted) {
    bool is_unchanged = wanted ? has_same_primaries(round, map_of(round)) : round->count == 0;
    if (is_unchanged) return false;

    close_shards(round);
    if (wanted) open_shards(round, map_of(round));
    return true;
}

bool kw_family_round_is_connected(const struct kw_family_round *round) {
    for (unsigned i = 0; i < round->count; i++)
        if (!kw_control_link_is_up(round->shards[i].link)) return false;
    return true;
}

/* Returns the shard that owns the slot, or NULL. */
static struct kw_family_shard *owner_of(const struct kw_family_round *round, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    const struct kw_map *map = map_of(round);
    if (map->owner[slot] < 0) return NULL;

    for (unsigned i = 0; i < round->count; i++) {
        if (strcmp(round->shards[i].primary.id, map->nodes[map->owner[slot]].id) == 0) return &round->shards[i];
    }
    return NULL;
}

/* ---- replies */

static void fail(struct kw_family_shard *shard, const char *why) {
    struct kw_family_round *round = shard->round;
    shard->has_failed = true;
    if (round->error[0]) return;
    snprintf(round->error, sizeof(round->error), "%.128s:%u failed (%.200s)", shard->primary.host, shard->primary.port,
             why);
}

void kw_family_round_forget_failure(struct kw_family_round *round) {
    for (unsigned i = 0; i < round->count; i++) round->shards[i].unconfirmed.replid[0] = '\0';
    round->error[0] = '\0';
    round->is_lost = false;
}

bool kw_family_round_accept(struct kw_family_shard *shard, const redisReply *reply) {
    struct kw_family_round *round = shard->round;
    KW_ASSERT(round->waiting > 0);
    round->waiting--;
    if (round->waiting == 0) {
        kw_task_schedule(round->task, round->gap_ms);
        round->gap_ms = 0;
    }
    if (reply && reply->type != REDIS_REPLY_ERROR) return true;

    /* The module replies with ERR if it cannot continue. Other errors, such as CLUSTERDOWN, may pass. */
    if (kw_redis_reply_is_error(reply, "ERR")) round->is_lost = true;
    fail(shard, reply ? reply->str : "no reply");
    return false;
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
    if (!kw_family_round_accept(shard, reply)) return;
    if (reply->elements < PROGRESS_FIELDS) return; /* START reports no progress */

    redisReply *const *fields = reply->element;
    shard->progress = (struct kw_family_progress){fields[DONE]->integer,
                                                  fields[BUSY]->integer,
                                                  fields[COPIED]->integer,
                                                  (uint64_t)fields[KEYS]->integer,
                                                  (uint64_t)fields[COPIES]->integer,
                                                  (uint64_t)fields[BYTES]->integer,
                                                  (uint64_t)fields[LARGEST]->integer,
                                                  (uint64_t)fields[PAUSE]->integer};
    if (fields[CONFLICT]->len)
        snprintf(shard->round->conflict, sizeof(shard->round->conflict), "%s", fields[CONFLICT]->str);
    add_incoming(shard->round, (struct kw_arg){fields[SIZES]->str, fields[SIZES]->len});
    kw_str_set(&shard->round_id, fields[ROUND_ID]->str, fields[ROUND_ID]->len);
    kw_str_set(&shard->targets, fields[TARGETS]->str, fields[TARGETS]->len);
}

static void on_position(void *ctx, const redisReply *reply) {
    struct kw_family_shard *shard = ctx;
    struct kw_node_info info;
    if (!kw_family_round_accept(shard, reply)) return;

    bool is_valid = kw_redis_reply_text(reply) && kw_node_info_parse(&info, reply->str, reply->len);
    if (!is_valid || kw_node_info_is_replica(&info)) {
        fail(shard, "it is no longer a primary");
        return;
    }
    memcpy(shard->unconfirmed.replid, info.replid, sizeof(info.replid));
    shard->unconfirmed.offset = info.offset;
    shard->unconfirmed_ms = kw_clock_ms();
    shard->used_memory = info.used_memory;
}

static void count_request(struct kw_family_shard *shard, int err) {
    if (err == KW_ENOTLEADER)
        fail(shard, "the metadata leader stalled before it could send a command");
    else if (err)
        fail(shard, "it is unreachable");
    else
        shard->round->waiting++;
}

void kw_family_round_send(struct kw_family_shard *shard, struct kw_node_command *call, bool confirms,
                          kw_control_link_reply_fn *fn) {
    const char *info[] = {"INFO", "replication", "memory"};
    const struct kw_authority *authority = kw_failover_node_authority(shard->round->failover);
    count_request(shard, kw_node_command_send(call, authority, shard->link, fn ? fn : on_reply, shard));
    if (confirms)
        count_request(shard,
                      kw_authority_query((struct kw_node_route){.link = shard->link}, on_position, shard, 3, info));
}

/*
 * A position belongs to one replication history. Suppose that a replica lags, and its primary restarts before the
 * position is confirmed. No command is in flight, so nothing fails. The replica then copies the primary under a new
 * replication ID, and never reaches the old position. The primary may also have lost the writes, so the step must run
 * again.
 */
static bool has_new_history(const struct kw_family_shard *shard) {
    const struct kw_probe *probe = kw_failover_node_probe(shard->round->failover, shard->primary.id);
    bool is_recent = probe && probe->info_ms > shard->unconfirmed_ms;
    return is_recent && strcmp(probe->info.replid, shard->unconfirmed.replid) != 0;
}

/*
 * Polls the shard's replicas that are in sync or joining. Returns true if all of them have reached its position. WAIT
 * cannot do this, because it would also count the replicas that cannot be promoted.
 */
static bool poll_replicas(struct kw_family_shard *shard) {
    const struct kw_map *map = map_of(shard->round);
    int primary = kw_map_find(map, shard->primary.id);
    if (primary < 0) return true;

    bool have_reached = true;
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        bool is_its_replica = !node->primary && node->primary_index == primary;
        if (!is_its_replica || node->sync < KW_SYNC_JOINING) continue;
        have_reached &= kw_failover_node_poll_position(shard->round->failover, node->id, &shard->unconfirmed);
    }
    return have_reached;
}

bool kw_family_round_is_confirmed(struct kw_family_round *round) {
    bool is_confirmed = true;
    for (unsigned i = 0; i < round->count; i++) {
        struct kw_family_shard *shard = &round->shards[i];
        if (!shard->unconfirmed.replid[0]) continue;

        bool have_reached = poll_replicas(shard);
        if (have_reached) {
            shard->unconfirmed.replid[0] = '\0';
            continue;
        }

        is_confirmed = false;
        if (has_new_history(shard)) {
            fail(shard, "its replication ID changed before its replicas had confirmed the last step");
            shard->unconfirmed.replid[0] = '\0';
        }
    }
    return is_confirmed;
}

struct kw_family_progress kw_family_round_progress(const struct kw_family_round *round) {
    struct kw_family_progress total = {.is_done = true, .is_copied = true};
    for (unsigned i = 0; i < round->count; i++) {
        const struct kw_family_shard *shard = &round->shards[i];
        total.is_done &= shard->progress.is_done;
        total.is_busy |= shard->progress.is_busy;
        total.is_copied &= shard->progress.is_copied;
        total.keys += shard->progress.keys;
        total.copies += shard->progress.copies;
        total.bytes += shard->progress.bytes;
        total.pause_us += shard->progress.pause_us;
        if (shard->progress.largest > total.largest) total.largest = shard->progress.largest;
    }
    return total;
}

/* ---- the nodes' transfers */

void kw_family_round_append_owners(const struct kw_family_round *round, struct kw_node_command *call) {
    const struct kw_map *map = map_of(round);
    for (unsigned i = 0; i < round->count; i++) {
        unsigned char slots[KW_SLOT_COUNT / 8] = {0};
        int node = kw_map_find(map, round->shards[i].primary.id);
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
            slots[slot / 8] |= (unsigned char)((map->owner[slot] == node) << slot % 8);
        kw_node_command_text(call, round->shards[i].primary.id);
        kw_node_command_arg(call, slots, sizeof(slots));
    }
}

static bool sends_to(const struct kw_family_shard *source, const struct kw_family_shard *target) {
    size_t index = (size_t)(target - target->round->shards);
    return index < source->targets.len && source->targets.data[index] == '1';
}

/* A source gets its acknowledgment only when all of its targets have applied their parts. */
static void count_applied(struct kw_family_shard *source) {
    source->unapplied--;
    if (source->unapplied == 0) kw_str_set(&source->ack, source->next_ack.data, source->next_ack.len);
}

/* A part that has not arrived yet leaves its source's acknowledgment as it is, so the round is repeated. */
static void on_applied(void *ctx, const redisReply *reply) {
    struct kw_family_shard *target = ctx;
    struct kw_family_round *round = target->round;
    if (!kw_family_round_accept(target, reply)) return;
    KW_REDIS_REPLY_FOREACH (ack, reply) {
        round->is_lost |= ack->type == REDIS_REPLY_ERROR;
        if (ack->type == REDIS_REPLY_ERROR) fail(target, ack->str);
        for (struct kw_family_shard *source = round->shards; source < round->shards + round->count; source++) {
            if (!sends_to(source, target) || !kw_starts_with(ack->str, ack->len, source->round_id.data)) continue;
            kw_str_append_text(&source->next_ack, ack->str + source->round_id.len);
            count_applied(source);
        }
    }
}

void kw_family_round_apply(struct kw_family_round *round, const struct kw_node_command *prefix) {
    struct kw_family_shard *end = round->shards + round->count;
    for (struct kw_family_shard *source = round->shards; source < end; source++) {
        kw_str_set(&source->next_ack, source->round_id.data, source->round_id.len);
        source->unapplied = 1; /* counted below, which acknowledges a round without targets at once */
        for (const struct kw_family_shard *target = round->shards; target < end; target++)
            source->unapplied += sends_to(source, target);
        count_applied(source);
    }
    for (struct kw_family_shard *target = round->shards; target < end; target++) {
        struct kw_node_command call = {0};
        for (const struct kw_family_shard *source = round->shards; source < end; source++) {
            if (!sends_to(source, target)) continue;
            if (call.count == 0) kw_node_command_append(&call, prefix);
            kw_node_command_text(&call, source->primary.id);
            kw_node_command_text(&call, source->round_id.data);
        }
        if (call.count) kw_family_round_send(target, &call, true, on_applied);
    }
}

bool kw_family_round_is_applied(const struct kw_family_round *round) {
    for (unsigned i = 0; i < round->count; i++) {
        const struct kw_family_shard *source = &round->shards[i];
        if (source->unapplied) return false;

        /* After the round's ID, an acknowledgment lists the entries that have failed. */
        if (source->ack.len != source->round_id.len) return false;
    }
    return true;
}
