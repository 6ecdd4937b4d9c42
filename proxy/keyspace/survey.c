/* Sends the surveys, and combines the nodes' replies. */
#include "proxy/keyspace/survey.h"

#include <hiredis/hiredis.h>
#include <inttypes.h>
#include <string.h>

#include "base/hash.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "cluster/redis_reply.h"
#include "lua/scripts/embedded.h"
#include "proxy/session/gather.h"
#include "proxy/upstream/link.h"

enum { RESURVEY_US = 20 * 1000 };
enum { CLAIM_ID, CLAIM_INCARNATION, CLAIM_EPOCH, CLAIM_ASSIGNED, CLAIM_OWNED, CLAIM_OPEN, CLAIM_TARGETS, CLAIM_HOLD };

void kw_survey_series_init(struct kw_survey_series *series, int database, int slot) {
    series->database = database;
    series->slot = slot;
    kw_random_hex(series->hold_id, sizeof(series->hold_id));
}

void kw_survey_series_deinit(struct kw_survey_series *series) {
    kw_args_deinit(&series->nodes);
    kw_args_deinit(&series->targets);
}

/* ---- Sending */

static bool is_surveyed(const struct kw_node *node, const void *context) {
    const struct kw_survey_series *series = context;
    const struct kw_node *owner = series->slot < 0 ? NULL : kw_worker_owner(node->worker, (unsigned)series->slot);
    return (owner ? node == owner : node->serves_slots) || kw_args_contain(&series->targets, kw_arg_of(node->addr));
}

bool kw_survey_has_reached(const struct kw_node *node, const void *series) {
    return kw_args_contain(&((const struct kw_survey_series *)series)->nodes, kw_arg_of(node->addr));
}

static struct kw_broadcast_options broadcast_options(struct kw_survey_series *series) {
    return (struct kw_broadcast_options){.selects = is_surveyed,
                                         .context = series,
                                         .needs_run_id = true,
                                         .admin = true,
                                         .reads = true,
                                         .tolerant = true,
                                         .is_survey = true,
                                         .plain = true,
                                         .delay_us = series->incomplete_us ? RESURVEY_US : 0};
}

struct kw_broadcast_options kw_survey_build(struct kw_survey_series *series, int hold_ms, struct kw_str *frame) {
    /* While a shard is missing, the transactions of the others must not wait for it too. */
    if (series->incomplete_us) hold_ms = 0;
    if (series->slot >= 0) {
        kw_resp_command(frame, "EVAL_RO %s 0 %d", kw_lua_database_claims, series->slot);
    } else if (series->database == KW_SURVEY_ALL_DATABASES) {
        kw_resp_command(frame, "EVAL_RO %s 0 -1 %s %d ALL %" PRIu64, kw_lua_database_claims, series->hold_id, hold_ms,
                        series->since_ms);
    } else {
        kw_resp_command(frame, "EVAL_RO %s 0 -1 %s %d %d %" PRIu64, kw_lua_database_claims, series->hold_id, hold_ms,
                        series->database, series->since_ms);
    }
    return broadcast_options(series);
}

struct kw_broadcast_options kw_survey_build_release(struct kw_survey_series *series, struct kw_str *frame) {
    if (series->database == KW_SURVEY_ALL_DATABASES)
        kw_resp_command(frame, "KW.HOLD %s 0 ALL", series->hold_id);
    else
        kw_resp_command(frame, "KW.HOLD %s 0 %d", series->hold_id, series->database);
    return broadcast_options(series);
}

/*
 * The proxy repeats a rejected request. Until one succeeds, the migrating slots are reserved ahead of the leader, which
 * would lock the next batch at once. A reservation of the node would hold up transactions too.
 */
struct kw_broadcast_options kw_survey_build_batch_wait(struct kw_str *frame) {
    kw_resp_command(frame, "EVAL_RO %s 0",
                    "local has_batch = redis.call('INFO', 'keyway'):find('keyway_moves_keys:1')\n"
                    "for slot in redis.call('CLUSTER', 'NODES'):gmatch('%[(%d+)%->') do\n"
                    "  redis.pcall('KW.ENTER', 1, has_batch and 100 or 0, slot)\n"
                    "end\n"
                    "return has_batch and redis.pcall('KW.LOCKED')");
    return (struct kw_broadcast_options){
        .needs_run_id = true, .admin = true, .reads = true, .tolerant = true, .is_survey = true};
}

/* ---- Replies */

const char *kw_survey_find_error(const struct kw_request_group *group, char text[KW_SURVEY_ERROR_SIZE]) {
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (group->parts[i]->reply_type != '-') continue;
        text[kw_outq_peek(&group->parts[i]->reply, text, KW_SURVEY_ERROR_SIZE - 1)] = '\0';
        text[strcspn(text, "\r")] = '\0';
        return text + 1;
    }
    return NULL;
}

static uint32_t process_of(const redisReply *reply) {
    return kw_fnv1a_text(KW_FNV1A_INIT, kw_redis_reply_string(kw_redis_reply_at(reply, CLAIM_INCARNATION)));
}

static void add_hold(struct kw_survey *survey, const redisReply *reply) {
    long long serial = kw_redis_reply_int(kw_redis_reply_at(reply, CLAIM_HOLD), 0);
    if (serial > 0) survey->holds += (uint64_t)serial * (process_of(reply) | 1);
    survey->is_draining |= serial == 0;
}

/* Adds the slots in one field of a reply to `all`, and the node to their holders. */
static void add_slots(struct kw_survey *survey, struct kw_slot_set *all, const redisReply *reply, size_t field) {
    const char *ranges = kw_redis_reply_string(kw_redis_reply_at(reply, field));
    uint32_t process = process_of(reply);
    struct kw_slot_set slots = {0};
    if (!kw_slot_set_parse(&slots, ranges, ranges + strlen(ranges))) return;
    kw_slot_set_add_all(all, &slots);
    for (unsigned word = 0; word < KW_ARRAY_LEN(slots.bits); word++) {
        for (uint64_t bits = slots.bits[word]; bits; bits &= bits - 1)
            survey->holders[64 * word + (unsigned)__builtin_ctzll(bits)] += process;
    }
}

/* Reads the nodes' replies. Returns false if a slot's owner or target is not among them. */
static bool read_survey(struct kw_worker *worker, const struct kw_request_group *group, struct kw_survey *survey) {
    struct kw_survey_series *series = group->context;
    struct kw_args ids = {0}, target_ids = {0};
    long long assigned = 0;
    kw_args_deinit(&series->nodes);
    kw_args_deinit(&series->targets);
    for (uint32_t i = 0; i < group->part_count; i++) {
        redisReply *reply = kw_gather_parse_reply(&group->parts[i]->reply);
        long long known = kw_redis_reply_int(kw_redis_reply_at(reply, CLAIM_ASSIGNED), KW_SLOT_COUNT);
        if (known > assigned) assigned = known;
        add_slots(survey, &survey->owned, reply, CLAIM_OWNED);
        add_slots(survey, &survey->open, reply, CLAIM_OPEN);
        add_hold(survey, reply);
        survey->epochs += (uint64_t)kw_redis_reply_int(kw_redis_reply_at(reply, CLAIM_EPOCH), 0);
        kw_args_add_text(&series->nodes, kw_fan_out_part_name(worker, group->parts[i]));
        kw_args_add_text(&ids, kw_redis_reply_string(kw_redis_reply_at(reply, CLAIM_ID)));
        const redisReply *targets = kw_redis_reply_at(reply, CLAIM_TARGETS);
        KW_REDIS_REPLY_FOREACH (id, targets) kw_args_add_text(&target_ids, kw_redis_reply_string(id));
        if (reply) freeReplyObject(reply);
    }
    bool is_complete = series->slot < 0 ? kw_slot_set_count(&survey->owned) >= assigned
                                        : kw_slot_set_has(&survey->owned, (unsigned)series->slot);
    for (size_t i = 0; i < target_ids.argc; i++) {
        int index = kw_topology_find_id(worker->topology, target_ids.argv[i].data);
        if (index >= 0) kw_args_add_text(&series->targets, worker->topology->nodes[index].addr);
        is_complete = is_complete && kw_args_contain(&ids, target_ids.argv[i]);
    }
    kw_args_deinit(&ids);
    kw_args_deinit(&target_ids);
    return is_complete;
}

enum kw_survey_result kw_survey_read(struct kw_worker *worker, const struct kw_request_group *group,
                                     struct kw_survey *survey) {
    struct kw_survey_series *series = group->context;
    if (read_survey(worker, group, survey)) {
        series->incomplete_us = 0;
        return KW_SURVEY_COMPLETE;
    }
    if (!series->incomplete_us) series->incomplete_us = kw_worker_now_us(worker);
    if (kw_worker_now_us(worker) - series->incomplete_us >= kw_request_timeout_us(worker)) return KW_SURVEY_TIMED_OUT;
    kw_server_refresh_topology(worker->server);
    return KW_SURVEY_REPEAT;
}

bool kw_survey_has_lapsed(const struct kw_survey_series *series, const struct kw_survey *survey) {
    return series->last.is_draining || survey->holds != series->last.holds;
}
