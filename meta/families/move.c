/*
 * A change is recorded twice: before the nodes search for its keys, and before the first key moves. A new leader
 * abandons it after the first record, and completes it after the second. The record is
 *
 *   prepare|move LARGEST-KEY-BYTES DESCRIPTION, the lines of the old families, a line "->", and the new lines
 *
 * The version of the latest record is the serial of the nodes' state, so they reject a former leader.
 */
#include "meta/families/move.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"
#include "cluster/slot.h"
#include "meta/families/round.h"
#include "meta/state/operations.h"

#define SEPARATOR "\n->\n"
#define CANCELED  "Canceled a change of the key families."

enum {
    IDLE_MS = 250,
    RETRY_MS = 20,
    SCAN_GAP_MS = 8, /* a node scans for 2 ms at a time */
    CONNECT_MS = 3000,
    FORCED_DRAIN_MS = 5000,
    PROXIES_MS = 1000, /* for them to move their subscriptions; this pause is better than lost notifications */
    ALARM_MS = 3000,
    KEY_BYTES_MAX = 256 << 20,
};

enum {
    PAUSE_BASE_MS = 40,   /* the fixed steps; the nodes estimate the cost of the keys */
    BATCH_US = 40 * 1000, /* the cost of a batch from all shards together, because one shard may receive all of it */
    KEY_SHARE = 4,        /* the pause limit, divided by the limit for one key */
};

/* The step whose replies the mover is waiting for. */
enum step {
    IDLE,
    ADOPTING,   /* reads the families of a node that has newer ones */
    CONNECTING, /* to all primaries */
    PREPARING,  /* writes the first record */
    SCANNING,
    DRAINING,
    FREEZING,
    DECIDING, /* writes the second record; the change can no longer fail */
    FETCHING, /* a batch */
    RESTORING,
    DELETING,
    FINISHING, /* replaces the record with the resulting families */
    PUBLISHING,
    SETTLING,
};

struct request {
    STAILQ_ENTRY(request) link;
    struct kw_family_request fields;
};

struct kw_family_mover {
    struct kw_task task;
    struct kw_family_mover_options options;
    struct kw_family_round round;
    STAILQ_HEAD(, request) queue;
    struct request *request; /* owned; NULL if the change was resumed */
    enum step step;
    bool is_recording, has_caught_up, cancels;
    struct kw_families *from, *to; /* owned; NULL while there is no change */
    struct kw_families *original;  /* owned; the result of a reversal, unless it was resumed */
    struct kw_str description;
    uint64_t sent_states; /* orders the states that have the same serial */
    uint64_t deadline_ms, paused_ms, failing_ms, largest;
    struct kw_family_outcome outcome;
    char error[512];
};

static const struct kw_meta_state *state_of(const struct kw_family_mover *mover) {
    return kw_raft_node_state(mover->task.raft_node);
}

/* Returns the record's value, and sets `*version` to 0 if there is none. */
static struct kw_arg lookup(const struct kw_meta_state *state, const char *key, uint64_t *version) {
    struct kw_ptable_item item;
    bool exists = kw_meta_state_get(state, KW_META_FAMILIES, key, &item);
    *version = exists ? item.version : 0;
    return exists ? (struct kw_arg){item.value, item.value_len} : kw_arg_of("");
}

static uint64_t version_of(const struct kw_meta_state *state, const char *key) {
    uint64_t version;
    (void)lookup(state, key, &version);
    return version;
}

static struct kw_families *parse(struct kw_arg lines) {
    char why[160], *text = kw_strndup(lines.data, lines.len);
    struct kw_families *families = kw_families_new(text, why, sizeof(why));
    kw_free(text);
    return families;
}

bool kw_families_delay_slots(const struct kw_meta_state *state, const struct kw_probe *target) {
    uint64_t version;
    bool has_families = lookup(state, KW_FAMILIES_ROW, &version).len > 0;
    return version_of(state, KW_FAMILIES_CHANGE) ||
           (has_families && target && target->info.has_module && (uint64_t)target->info.families_serial != version);
}

/* ---- outcomes */

KW_PRINTF(3, 4) static bool reject(struct kw_family_mover *mover, enum kw_family_status status, const char *text, ...) {
    va_list args;
    va_start(args, text);
    vsnprintf(mover->error, sizeof(mover->error), text, args);
    va_end(args);
    mover->outcome.status = status;
    mover->outcome.error = mover->error;
    return false;
}

/* Call it after reject(). */
static bool unless_forced(struct kw_family_mover *mover) {
    mover->outcome.needs_force = true;
    return false;
}

static void complete(struct request *request, const struct kw_family_outcome *outcome) {
    request->fields.done(request->fields.ctx, outcome);
    kw_free(request);
}

static void end_change(struct kw_family_mover *mover) {
    struct request *request = mover->request;
    mover->request = NULL;
    if (request) complete(request, &mover->outcome);
    kw_families_free(mover->from);
    kw_families_free(mover->to);
    kw_families_free(mover->original);
    kw_str_clear(&mover->description);
    mover->from = mover->to = mover->original = NULL;
    mover->outcome = (struct kw_family_outcome){0};
    mover->step = IDLE;
    mover->cancels = false;
    mover->deadline_ms = mover->paused_ms = mover->failing_ms = mover->largest = 0;
    mover->round.conflict[0] = mover->round.error[0] = '\0';
    kw_task_schedule(&mover->task, STAILQ_EMPTY(&mover->queue) ? IDLE_MS : 0);
}

/* ---- records */

/* After a failure, the committed records decide how to go on, as they do for a new leader. */
static void on_recorded(void *ctx, int code, const struct kw_record_result *result) {
    struct kw_family_mover *mover = ctx;
    KW_ASSERT(mover->is_recording);
    mover->is_recording = false;
    if (!code && result) code = result->code;
    mover->has_caught_up = code == 0;
    if (code && !mover->task.closing) {
        reject(mover, KW_FAMILY_BUSY, "the metadata service cannot record the change (%s)", kw_error_text(code));
        mover->outcome.in_doubt = code == KW_EINDOUBT || mover->step >= DECIDING;
        end_change(mover);
    }
    kw_task_schedule(&mover->task, code ? RETRY_MS : 0);
    kw_task_unref(&mover->task);
}

static void submit(struct kw_family_mover *mover, const struct kw_record *record) {
    KW_ASSERT(!mover->is_recording);
    mover->is_recording = true;
    int err = kw_task_submit(&mover->task, record, NULL, 0, on_recorded, mover);
    if (!err) return;
    mover->task.refs++;
    on_recorded(mover, err, NULL);
}

static void add_write(struct kw_str *group, const struct kw_family_mover *mover, const char *key, struct kw_arg value) {
    uint64_t version = version_of(state_of(mover), key);
    struct kw_record record = kw_record_set(KW_META_FAMILIES, key, value.data, value.len, version);
    if (value.data || version) kw_record_encode(group, &record);
}

/* Writes the event and the active families, unless their data is NULL, and writes or deletes the change record. */
static void record(struct kw_family_mover *mover, enum step step, struct kw_arg event, struct kw_arg active,
                   struct kw_arg change) {
    struct kw_str group = {0};
    if (event.data) add_write(&group, mover, KW_FAMILIES_EVENT, event);
    if (active.data) add_write(&group, mover, KW_FAMILIES_ROW, active);
    add_write(&group, mover, KW_FAMILIES_CHANGE, change);
    mover->step = step;
    mover->deadline_ms = 0;
    submit(mover, &(struct kw_record){.type = KW_RECORD_GROUP, .value = group.data, .value_len = group.len});
    kw_str_deinit(&group);
}

static void record_change(struct kw_family_mover *mover, enum step step) {
    KW_ASSERT(step == PREPARING || step == DECIDING);
    static const struct kw_arg none;
    struct kw_str text = {0};
    kw_str_printf(&text, "%s %" PRIu64 " %s\n%s" SEPARATOR "%s", step == DECIDING ? "move" : "prepare", mover->largest,
                  mover->description.data, kw_families_text(mover->from), kw_families_text(mover->to));
    /* A proxy must not store its configured families in the meantime. */
    record(mover, step, none, version_of(state_of(mover), KW_FAMILIES_ROW) ? none : kw_arg_of(""),
           (struct kw_arg){text.data, text.len});
    kw_str_deinit(&text);
}

/* Activates the new families, or the old ones again if the change has failed. */
static void record_result(struct kw_family_mover *mover) {
    static const struct kw_arg none;
    struct kw_family_outcome *outcome = &mover->outcome;
    if (outcome->error) {
        kw_log(KW_LOG_NOTICE, "families: Abandoned a change: %s.", outcome->error);
        record(mover, FINISHING, none, kw_arg_of(kw_families_text(mover->from)), none);
        return;
    }
    if (mover->original) { /* no proxy has used the new names, so they need not stay reserved */
        kw_families_free(mover->to);
        mover->to = mover->original;
        mover->original = NULL;
    }
    outcome->pause_ms = mover->paused_ms ? kw_clock_ms() - mover->paused_ms : 0;
    if (outcome->keys) {
        kw_str_printf(&mover->description, " Moved %" PRIu64 " %s, which paused for %" PRIu64 " ms.", outcome->keys,
                      outcome->keys == 1 ? "key" : "keys", outcome->pause_ms);
    }
    kw_log(KW_LOG_NOTICE, "families: %s", mover->description.data);
    record(mover, FINISHING, kw_arg_of(mover->description.data), kw_arg_of(kw_families_text(mover->to)), none);
}

/* Loads a change record. Returns false if a newer version wrote it. */
static bool load_change(struct kw_family_mover *mover, struct kw_arg rest, bool *is_decided) {
    *is_decided = kw_arg_equals(kw_arg_cut(&rest, ' '), "move");
    bool is_valid = kw_arg_uint(kw_arg_cut(&rest, ' '), UINT64_MAX, &mover->largest);
    struct kw_arg description = kw_arg_cut(&rest, '\n');
    const char *separator = memmem(rest.data, rest.len, SEPARATOR, strlen(SEPARATOR));
    if (!is_valid || !separator) return false;
    size_t first = (size_t)(separator - rest.data), second = first + strlen(SEPARATOR);
    kw_str_append(&mover->description, description.data, description.len);
    mover->from = parse((struct kw_arg){rest.data, first});
    mover->to = parse((struct kw_arg){rest.data + second, rest.len - second});
    return mover->from && mover->to;
}

static void resume(struct kw_family_mover *mover, struct kw_arg change) {
    bool is_decided;
    if (!load_change(mover, change, &is_decided)) {
        end_change(mover);
    } else if (is_decided) {
        mover->paused_ms = kw_clock_ms();
        record_change(mover, DECIDING);
    } else {
        reject(mover, KW_FAMILY_BUSY, "the metadata leader changed");
        record_result(mover);
    }
}

/* ---- commands to the nodes */

static void start_call(struct kw_node_command *call, const struct kw_family_mover *mover, const char *action) {
    uint64_t change = version_of(state_of(mover), KW_FAMILIES_CHANGE);
    kw_node_command_text(call, "KW.MOVE");
    kw_node_command_text(call, action);
    kw_node_command_number(call, (long long)(change ? change : version_of(state_of(mover), KW_FAMILIES_ROW)));
}

static void send_state(struct kw_family_mover *mover, struct kw_family_shard *shard, const char *phase,
                       const struct kw_families *from, const struct kw_families *to) {
    uint64_t version;
    struct kw_node_command call = {0};
    struct kw_arg text = lookup(state_of(mover), from ? KW_FAMILIES_CHANGE : KW_FAMILIES_ROW, &version);
    const struct kw_arg fields[] = {kw_arg_of(phase), kw_families_encoded(from ? from : &kw_families_none),
                                    kw_families_encoded(to), text};
    start_call(&call, mover, "SET");
    kw_node_command_number(&call, (long long)++mover->sent_states);
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) kw_node_command_arg(&call, fields[i].data, fields[i].len);
    kw_family_round_send(shard, &call, mover->step == FREEZING || mover->step == DELETING, NULL);
}

static void enter_phase(struct kw_family_mover *mover, enum step step, const char *phase) {
    mover->step = step;
    for (unsigned i = 0; i < mover->round.count; i++)
        send_state(mover, &mover->round.shards[i], phase, mover->from, mover->to);
}

/* A change that is forced, resumed or reversed has no limit. */
static uint64_t pause_limit_ms(const struct kw_family_mover *mover) {
    return mover->request ? mover->request->fields.max_pause_ms : 0;
}

static uint64_t key_limit_us(const struct kw_family_mover *mover) {
    return pause_limit_ms(mover) ? pause_limit_ms(mover) * 1000 / KEY_SHARE : INT64_MAX;
}

/* Sends an action to all shards. A shard without a part of the batch is left out of RESTORE and DELETE. */
static void send_action(struct kw_family_mover *mover, enum step step, const char *action) {
    bool writes = step == RESTORING || step == DELETING;
    mover->step = step;
    for (struct kw_family_shard *shard = mover->round.shards; shard && shard < mover->round.shards + mover->round.count;
         shard++) {
        struct kw_node_command call = {0}, *part = step == RESTORING ? &shard->restores : &shard->deletes;
        if (writes && part->count == 0) continue;
        start_call(&call, mover, action);
        if (writes) {
            kw_node_command_append(&call, part);
            kw_node_command_deinit(part);
        } else {
            kw_node_command_number(&call, BATCH_US / mover->round.count);
            kw_node_command_number(&call, (long long)key_limit_us(mover));
        }
        kw_family_round_send(shard, &call, step >= FETCHING, NULL);
    }
}

/* ---- checks */

static bool check_nodes(struct kw_family_mover *mover, const struct kw_map *map) {
    const struct kw_probe *first = NULL;
    for (const struct kw_map_node *node = map->nodes; node && node < map->nodes + map->node_count; node++) {
        const struct kw_probe *probe = kw_failover_probe(mover->options.failover, node->id);
        bool is_up = probe && probe->health == KW_HEALTH_UP && probe->info_ms, is_protected = node->primary;
        if (is_up && !probe->info.has_module) {
            return reject(mover, KW_FAMILY_FAILED,
                          "%s:%u has not loaded the Keyway module, so the families are static (see "
                          "docs/deploy/module.md)",
                          node->host, node->port);
        }
        for (unsigned i = 0; i < map->node_count && !is_protected; i++)
            is_protected = map->nodes[i].primary_index == node->primary_index && map->nodes[i].sync == KW_SYNC_IN;
        if (!is_protected && is_up)
            return reject(mover, KW_FAMILY_BUSY, "the shard of %s:%u has no in-sync replica", node->host, node->port);
        if (!is_up || !node->primary) continue;
        if (!first) first = probe;
        if (!kw_node_info_reads_dumps(&first->info, &probe->info) ||
            !kw_node_info_reads_dumps(&probe->info, &first->info))
            return reject(mover, KW_FAMILY_BUSY, "the shards have different DUMP formats. Finish the upgrade first");
    }
    return true;
}

static bool check_cluster(struct kw_family_mover *mover) {
    const struct kw_meta_state *state = state_of(mover);
    if (kw_meta_state_map(state)->node_count == 0)
        return reject(mover, KW_FAMILY_FAILED, "no cluster is attached, so the families are static");
    if (kw_operations_is_migrating(state)) return reject(mover, KW_FAMILY_BUSY, "a slot migration is in progress");
    if (version_of(state, KW_RESTORE_KEY)) return reject(mover, KW_FAMILY_BUSY, "a restore has not finished");
    return check_nodes(mover, kw_meta_state_map(state));
}

static long long gain_of(const struct kw_family_shard *shard) {
    return (long long)shard->incoming_bytes - (long long)shard->progress.bytes;
}

static unsigned memory_limit_percent(const struct kw_family_mover *mover) {
    return mover->request->fields.max_memory_percent ? mover->request->fields.max_memory_percent : 90;
}

static bool reject_full(struct kw_family_mover *mover, const struct kw_family_shard *shard) {
    return reject(mover, KW_FAMILY_TOO_LARGE, "%s:%u would have less than %u%% of its maxmemory free",
                  shard->primary.host, shard->primary.port, 100 - memory_limit_percent(mover));
}

static bool check_memory(struct kw_family_mover *mover) {
    const struct kw_family_round *round = &mover->round;
    for (const struct kw_family_shard *shard = round->shards; shard && shard < round->shards + round->count; shard++) {
        const struct kw_probe *probe = kw_failover_probe(mover->options.failover, shard->primary.id);
        if (gain_of(shard) > 0 && probe && probe->info.maxmemory &&
            probe->info.used_memory + gain_of(shard) > probe->info.maxmemory / 100 * memory_limit_percent(mover))
            return reject_full(mover, shard);
    }
    return true;
}

/* Checks whether the change is worth making, by the request's own measure. */
static bool check_purpose(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    const struct kw_family_request *request = &mover->request->fields;
    bool is_enough = !found->is_scanned || mover->step != SCANNING;
    for (unsigned i = 0; i < mover->round.count; i++)
        is_enough |= mover->round.shards[i].progress.bytes >= request->min_shard_bytes;
    if (request->max_keys && found->keys > request->max_keys)
        return reject(mover, KW_FAMILY_FAILED, "the family still has keys");
    return is_enough ||
           reject(mover, KW_FAMILY_FAILED, "they are too small to be the reason why a shard is filling up");
}

/*
 * Other writes can fill a shard during the move, and it would then evict keys. A batch needs room for its command, its
 * values and the replication stream. A change that is resumed or reversed has no request, and always completes.
 */
static bool check_batch(struct kw_family_mover *mover) {
    const struct kw_family_round *round = &mover->round;
    for (const struct kw_family_shard *shard = round->shards; shard && shard < round->shards + round->count; shard++) {
        if (mover->request && gain_of(shard) > 0 && shard->maxmemory &&
            shard->used_memory + 3 * (long long)shard->restores.bytes.len > shard->maxmemory / 20 * 19)
            return reject_full(mover, shard);
    }
    return true;
}

static bool reject_long_pause(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    reject(mover, KW_FAMILY_TOO_LARGE,
           "at least %" PRIu64 " keys (%" PRIu64 " MB) would pause for more than %" PRIu64 " ms", found->keys,
           found->bytes >> 20, pause_limit_ms(mover));
    return unless_forced(mover);
}

static bool check_largest_key(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    if (found->highest_cost_us <= key_limit_us(mover)) return true;
    reject(mover, KW_FAMILY_TOO_LARGE, "a key is so large that it would block its node for more than %" PRIu64 " ms",
           key_limit_us(mover) / 1000);
    return unless_forced(mover);
}

static bool check_keys(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    uint64_t limit_ms = pause_limit_ms(mover);
    struct kw_family_outcome *outcome = &mover->outcome;
    *outcome = (struct kw_family_outcome){.keys = found->keys, .bytes = found->bytes};
    outcome->pause_ms = PAUSE_BASE_MS + found->cost_us / 1000;
    mover->largest = found->largest;
    if (limit_ms && mover->round.conflict[0]) {
        reject(mover, KW_FAMILY_FAILED, "%s", mover->round.conflict);
        return unless_forced(mover);
    }
    if (found->largest > KEY_BYTES_MAX)
        return reject(mover, KW_FAMILY_TOO_LARGE, "a key is larger than %d MB", KEY_BYTES_MAX >> 20);
    if (!check_largest_key(mover, found)) return false;
    return limit_ms && outcome->pause_ms > limit_ms ? reject_long_pause(mover, found) : check_memory(mover);
}

/*
 * Returns false at the last moment at which the keys can move back within the limit, unless finishing is faster. A
 * failure is expected to last as long again. The keys are the cause only if even the best pace is too slow.
 */
static bool check_pause(struct kw_family_mover *mover, const struct kw_family_progress *left) {
    struct kw_family_forecast forecast = kw_family_round_forecast(&mover->round);
    uint64_t now = kw_clock_ms(), limit_ms = pause_limit_ms(mover), back_ms = PAUSE_BASE_MS + forecast.back_ms;
    uint64_t finish_ms = forecast.finish_ms + (mover->failing_ms ? now - mover->failing_ms : 0);
    if (!limit_ms || now - mover->paused_ms + back_ms < limit_ms || finish_ms <= back_ms) return true;
    if (mover->failing_ms) {
        char failure[sizeof(mover->error)];
        memcpy(failure, mover->error, sizeof(failure));
        return reject(mover, KW_FAMILY_BUSY, "%s", failure);
    }
    if (forecast.best_total_ms > limit_ms) return reject_long_pause(mover, left);
    reject(mover, KW_FAMILY_BUSY,
           "a slow node, replica or transaction would have paused the keys for more than %" PRIu64 " ms", limit_ms);
    return unless_forced(mover);
}

/* ---- a change */

static void begin(struct kw_family_mover *mover) {
    KW_ASSERT(!mover->request && mover->step == IDLE);
    uint64_t version;
    struct request *request = mover->request = STAILQ_FIRST(&mover->queue);
    STAILQ_REMOVE_HEAD(&mover->queue, link);
    mover->from = parse(lookup(state_of(mover), KW_FAMILIES_ROW, &version));
    if (mover->from) mover->to = request->fields.edit(request->fields.ctx, mover->from, &mover->description);
    if (!mover->to) {
        reject(mover, KW_FAMILY_FAILED, "%s",
               mover->from ? mover->description.data : "a newer version of Keyway has stored the families");
    } else if (strlen(kw_families_text(mover->to)) > kw_meta_tables[KW_META_FAMILIES].value_max / 3) {
        reject(mover, KW_FAMILY_FAILED, "there are too many families");
    } else if (kw_families_same_mapping(mover->from, mover->to)) {
        if (strcmp(kw_families_text(mover->from), kw_families_text(mover->to)) != 0) record_result(mover);
    } else if (check_cluster(mover) || mover->outcome.status == KW_FAMILY_BUSY) {
        mover->step = CONNECTING;
        mover->deadline_ms = kw_clock_ms() + CONNECT_MS;
        kw_family_round_connect(&mover->round, true);
        for (unsigned i = 0; i < mover->round.count; i++) { /* the checks are repeated after each round */
            mover->round.shards[i].progress = (struct kw_family_progress){0};
            mover->round.shards[i].incoming_bytes = 0;
            kw_failover_query(mover->options.failover, mover->round.shards[i].primary.id);
        }
        kw_task_schedule(&mover->task, 0);
    }
    if (mover->step == IDLE) end_change(mover);
}

static void start_pause(struct kw_family_mover *mover) {
    uint64_t limit_ms = pause_limit_ms(mover);
    mover->paused_ms = kw_clock_ms();
    mover->deadline_ms = mover->paused_ms + (limit_ms ? limit_ms : FORCED_DRAIN_MS);
    enter_phase(mover, DRAINING, "draining");
}

/* Runs the step after a round of the first half. Returns false if the change fails. */
static bool prepare(struct kw_family_mover *mover) {
    struct kw_family_progress found = kw_family_round_progress(&mover->round);
    /* An obstacle such as a replica that is joining may be gone in a moment. */
    if (!check_cluster(mover)) return mover->step == CONNECTING && mover->outcome.status == KW_FAMILY_BUSY;
    if (!check_keys(mover, &found) || !check_purpose(mover, &found)) return false;
    if (mover->step == CONNECTING) {
        for (unsigned i = 0; i < mover->round.count; i++) {
            if (!kw_control_link_is_up(mover->round.shards[i].link)) return true;
        }
        record_change(mover, PREPARING);
    } else if (mover->step == PREPARING) {
        enter_phase(mover, SCANNING, "scanning");
    } else if (mover->step == SCANNING && found.is_scanned) {
        start_pause(mover);
    } else if (mover->step == SCANNING || (mover->step == DRAINING && found.is_busy)) {
        send_action(mover, mover->step, "NEXT");
        mover->round.gap_ms = mover->step == SCANNING ? SCAN_GAP_MS : 1;
    } else if (mover->step == DRAINING) {
        enter_phase(mover, FREEZING, "frozen");
    } else if (found.is_busy) {
        enter_phase(mover, DRAINING, "draining"); /* a transaction has reached another shard, and must finish */
    } else {
        mover->outcome.keys = 0;
        mover->round.pace = (struct kw_family_pace){.cost_us = found.cost_us, .start_ms = kw_clock_ms()};
        record_change(mover, DECIDING);
    }
    return true;
}

/* Returns false if something other than the keys makes the first half fail. */
static bool may_go_on(struct kw_family_mover *mover, bool has_new_shards) {
    if (mover->cancels) return reject(mover, KW_FAMILY_FAILED, "the change was canceled");
    if (has_new_shards) return reject(mover, KW_FAMILY_BUSY, "the primaries have changed");
    if (mover->round.error[0]) return reject(mover, KW_FAMILY_BUSY, "%s", mover->round.error);
    if (!mover->deadline_ms || kw_clock_ms() < mover->deadline_ms) return true;
    if (mover->step == CONNECTING && !check_cluster(mover)) return false;
    if (mover->step == CONNECTING || !kw_family_round_progress(&mover->round).is_busy)
        return reject(mover, KW_FAMILY_BUSY, "a node is slow or unreachable");
    return reject(
        mover, KW_FAMILY_BUSY,
        "a long script or a long or parked transaction uses its keys, or a client has an open MULTI on a node");
}

/* Drops the outstanding replies and the current batch. */
static void reconnect(struct kw_family_mover *mover) {
    kw_family_round_connect(&mover->round, false);
    kw_family_round_connect(&mover->round, true);
    mover->round.batch_keys = 0;
    mover->round.error[0] = '\0';
}

static void abandon(struct kw_family_mover *mover) {
    if (mover->round.waiting) reconnect(mover);
    for (unsigned i = 0; i < mover->round.count; i++) mover->round.shards[i].unconfirmed.replid[0] = '\0';
    if (mover->step == CONNECTING)
        end_change(mover);
    else
        record_result(mover);
}

/* Fails the request with the current outcome. The keys that have moved are now the ones to move. */
static void reverse(struct kw_family_mover *mover) {
    KW_ASSERT(!mover->original);
    struct kw_families *to = kw_families_succeed(mover->to, mover->from);
    mover->original = mover->from;
    mover->from = mover->to;
    mover->to = to;
    mover->cancels = false;
    kw_log(KW_LOG_NOTICE, "families: Moving the keys back: %s.", mover->outcome.error);
    if (mover->request) complete(mover->request, &mover->outcome);
    mover->request = NULL;
    mover->outcome = (struct kw_family_outcome){0};
    kw_str_clear(&mover->description);
    kw_str_append_text(&mover->description, CANCELED);
    reconnect(mover);
    record_change(mover, DECIDING);
}

/* Runs the step after a round of the second half. A batch is deleted only when the replicas of its targets have it. */
static void move(struct kw_family_mover *mover) {
    struct kw_family_round *round = &mover->round;
    struct kw_family_progress left = kw_family_round_progress(round);
    if (mover->step == DECIDING) {
        enter_phase(mover, DELETING, "moving");
    } else if (mover->step == DELETING) {
        if (round->batch_keys) mover->failing_ms = 0;
        mover->outcome.keys += kw_family_round_end_batch(round);
        send_action(mover, FETCHING, "NEXT");
    } else if (mover->step == RESTORING) {
        send_action(mover, DELETING, "DELETE");
    } else if (!check_largest_key(mover, &left) ||
               (round->batch_keys && !(check_batch(mover) && check_pause(mover, &left)))) {
        reverse(mover);
    } else if (round->batch_keys) {
        send_action(mover, RESTORING, "RESTORE");
    } else if (!left.is_scanned) {
        send_action(mover, FETCHING, "NEXT");
    } else {
        record_result(mover);
    }
}

/* Starts over with the current primaries, which search for the keys that are left. */
static void retry_move(struct kw_family_mover *mover) {
    struct kw_family_round *round = &mover->round;
    snprintf(mover->error, sizeof(mover->error), "%s", round->count ? round->error : "no cluster is attached");
    if (!mover->failing_ms) mover->failing_ms = kw_clock_ms();
    for (struct kw_family_shard *shard = round->shards; shard && shard < round->shards + round->count; shard++) {
        kw_node_command_deinit(&shard->restores);
        kw_node_command_deinit(&shard->deletes);
        shard->unconfirmed.replid[0] = '\0';
    }
    round->batch_keys = 0;
    round->error[0] = '\0';
    mover->step = DECIDING;
}

/* ---- the nodes' copy of the families */

/* The nodes know better than a metadata service that is new, or was restored from an older backup. */
static void on_newer_families(void *ctx, const redisReply *reply) {
    static const struct kw_arg none;
    struct kw_family_shard *shard = ctx;
    struct kw_family_mover *mover = KW_CONTAINER_OF(shard->round, struct kw_family_mover, round);
    if (!kw_family_round_accept(shard, reply) || reply->elements != 3 || !kw_redis_text(reply->element[2])) return;
    struct kw_arg text = {reply->element[2]->str, reply->element[2]->len}, active = text;
    bool is_settled = reply->element[1]->integer, is_decided;
    if (!is_settled && !load_change(mover, text, &is_decided)) return;
    if (!is_settled) active = kw_arg_of(kw_families_text(mover->from));
    record(mover, ADOPTING, kw_arg_of("Adopted the key families that the Redis nodes store."), active,
           is_settled ? none : text);
}

/* Returns the serial of the families that a primary stores, or -1 if it cannot store any now. */
static long long serial_on(const struct kw_family_mover *mover, const struct kw_map_node *node) {
    const struct kw_probe *probe = node->primary ? kw_failover_probe(mover->options.failover, node->id) : NULL;
    bool is_ready = probe && probe->health == KW_HEALTH_UP && probe->info_ms && probe->info.has_module;
    return is_ready ? probe->info.families_serial : -1;
}

/* Stores the families on the primaries that lack them. Returns true if the service must adopt theirs instead. */
static bool reconcile(struct kw_family_mover *mover) {
    const struct kw_map *map = kw_meta_state_map(state_of(mover));
    uint64_t version;
    struct kw_arg lines = lookup(state_of(mover), KW_FAMILIES_ROW, &version);
    long long newest = 0;
    bool differs = false;
    for (unsigned i = 0; i < map->node_count; i++) {
        long long serial = serial_on(mover, &map->nodes[i]);
        differs |= serial >= (lines.len ? 0 : 1) && serial != (long long)version;
        if (serial > newest) newest = serial;
    }
    kw_family_round_connect(&mover->round, differs);
    bool adopts = newest > (long long)version ||
                  (newest && newest != (long long)version && !version_of(state_of(mover), KW_FAMILIES_EVENT));
    struct kw_families *active = differs && !adopts && STAILQ_EMPTY(&mover->queue) ? parse(lines) : NULL;
    for (unsigned i = 0; i < mover->round.count && mover->step == IDLE; i++) {
        struct kw_family_shard *shard = &mover->round.shards[i];
        struct kw_node_command call = {0};
        long long serial = serial_on(mover, &shard->primary);
        if (serial < 0 || serial == (long long)version || !kw_control_link_is_up(shard->link)) continue;
        if (active) send_state(mover, shard, "settled", NULL, active);
        kw_failover_query(mover->options.failover, shard->primary.id);
        if (!adopts || serial != newest) continue;
        mover->step = ADOPTING;
        kw_node_command_text(&call, "KW.FAMILIES");
        kw_node_command_text(&call, "0");
        kw_family_round_send(shard, &call, false, on_newer_families);
    }
    if (mover->round.waiting) mover->round.gap_ms = RETRY_MS;
    kw_families_free(active);
    return adopts;
}

static bool awaits_proxies(struct kw_family_mover *mover) {
    if (kw_clock_ms() >= mover->deadline_ms ||
        mover->options.is_loaded(mover->options.ctx, version_of(state_of(mover), KW_FAMILIES_ROW)))
        return false;
    kw_task_schedule(&mover->task, 1);
    return true;
}

/* A node that misses this gets the families from reconcile(). */
static void settle(struct kw_family_mover *mover) {
    uint64_t now = kw_clock_ms();
    if (mover->step == FINISHING) mover->deadline_ms = now + (mover->outcome.error ? 0 : PROXIES_MS);
    mover->step = PUBLISHING;
    if (awaits_proxies(mover)) return;
    mover->step = SETTLING;
    mover->deadline_ms = now + CONNECT_MS;
    for (unsigned i = 0; i < mover->round.count; i++)
        send_state(mover, &mover->round.shards[i], "settled", NULL, mover->outcome.error ? mover->from : mover->to);
    kw_task_schedule(&mover->task, 1);
}

/* ---- the control loop */

static void run_idle(struct kw_family_mover *mover) {
    uint64_t version;
    struct kw_arg change = lookup(state_of(mover), KW_FAMILIES_CHANGE, &version);
    mover->round.error[0] = '\0';
    if (!mover->has_caught_up) {
        submit(mover, &(struct kw_record){.type = KW_RECORD_NOP});
    } else if (version) {
        resume(mover, change);
    } else if (!reconcile(mover) && !STAILQ_EMPTY(&mover->queue)) {
        begin(mover);
    }
}

static void run(uv_timer_t *timer) {
    struct kw_family_mover *mover = timer->data;
    struct kw_family_round *round = &mover->round;
    kw_task_schedule(&mover->task, mover->step == IDLE ? IDLE_MS : RETRY_MS);
    if (mover->is_recording) return;
    bool is_preparing = mover->step >= CONNECTING && mover->step < DECIDING;
    bool is_moving = mover->step >= DECIDING && mover->step < FINISHING;
    bool has_new_shards = (is_preparing || is_moving || round->waiting) && kw_family_round_connect(round, true);
    if (mover->step == SETTLING && kw_clock_ms() > mover->deadline_ms) kw_family_round_connect(round, false);
    if (is_preparing && !may_go_on(mover, has_new_shards)) {
        abandon(mover);
    } else if (is_moving && mover->cancels) {
        reject(mover, KW_FAMILY_FAILED, "the change was canceled");
        reverse(mover);
    } else if (round->waiting) {
        return;
    } else if (is_moving && (has_new_shards || round->error[0] || round->count == 0)) {
        retry_move(mover);
    } else if (!kw_family_round_is_confirmed(round)) {
        kw_task_schedule(&mover->task, 1);
    } else if (is_preparing) {
        if (!prepare(mover)) abandon(mover);
    } else if (is_moving) {
        move(mover);
    } else if (mover->step == FINISHING || mover->step == PUBLISHING) {
        settle(mover);
    } else if (mover->step == IDLE) {
        run_idle(mover);
    } else if (!awaits_proxies(mover)) {
        end_change(mover);
    }
}

/* ---- interface */

const char *kw_family_mover_alarm(const struct kw_family_mover *mover) {
    return mover && mover->failing_ms && kw_clock_ms() - mover->failing_ms > ALARM_MS ? mover->error : NULL;
}

void kw_family_mover_request(struct kw_family_mover *mover, const struct kw_family_request *fields) {
    KW_ASSERT(fields->edit && fields->done && !mover->task.closing);
    struct request *request = kw_calloc(1, sizeof(*request));
    request->fields = *fields;
    STAILQ_INSERT_TAIL(&mover->queue, request, link);
    if (mover->step == IDLE) kw_task_schedule(&mover->task, 0);
}

bool kw_family_mover_cancel(struct kw_family_mover *mover) {
    if (mover->step < CONNECTING || mover->step >= FINISHING) return false;
    mover->cancels = strcmp(mover->description.data, CANCELED) != 0;
    return true;
}

static void destroy(void *owner) {
    struct kw_family_mover *mover = owner;
    KW_ASSERT(!mover->request && STAILQ_EMPTY(&mover->queue) && mover->round.count == 0);
    kw_str_deinit(&mover->description);
    kw_free(mover);
}

struct kw_family_mover *kw_family_mover_new(uv_loop_t *loop, const struct kw_family_mover_options *options) {
    struct kw_family_mover *mover = kw_calloc(1, sizeof(*mover));
    mover->options = *options;
    mover->round = (struct kw_family_round){.task = &mover->task, .failover = options->failover};
    STAILQ_INIT(&mover->queue);
    kw_task_init(&mover->task, loop, options->raft_node, run, destroy, mover);
    kw_task_schedule(&mover->task, 0);
    return mover;
}

void kw_family_mover_close(struct kw_family_mover *mover) {
    const struct kw_family_outcome lost = {KW_FAMILY_BUSY, .in_doubt = true, .error = "the metadata leader changed"};
    kw_task_close(&mover->task);
    kw_family_round_connect(&mover->round, false);
    mover->outcome = lost;
    end_change(mover);
    for (struct request *request; (request = STAILQ_FIRST(&mover->queue));) {
        STAILQ_REMOVE_HEAD(&mover->queue, link);
        complete(request, &lost);
    }
}
