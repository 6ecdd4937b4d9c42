/*
 * KEYS for database 0 and distributed databases. The shards do not list their keys at the same instant, so a key that
 * moves between them could appear twice or not at all. The listing therefore lies between two surveys (survey.h):
 *
 *   1. The first holds back the database's cross-slot transactions, and waits for those in progress. It admits those
 *      that are older than the command, so that a stream of KEYS calls starves none of them.
 *   2. Each primary lists its keys. While slots migrate, a second listing finds the keys that were between two shards.
 *      It starts once the batches in flight have arrived.
 *   3. The second survey releases the holds. If a transaction has run or a slot has moved unnoticed, KEYS starts over.
 *
 * Without the metadata service, no transaction spans shards, and one listing is all.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/command.h"
#include "proxy/core/reply_element.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/keyspace/name_list.h"
#include "proxy/keyspace/survey.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/session/session.h"

enum phase { HOLDING, LISTING, AWAITING_BATCHES, RELISTING, VERIFYING };

struct listing {
    struct kw_outq names; /* stored names, without an array header */
    size_t count;
};

struct keys {
    struct kw_survey_series surveys;
    struct kw_worker *worker;            /* borrowed */
    struct kw_str command;               /* owned; the frame for every node */
    struct kw_reply_names_filter filter; /* owns its pattern */
    enum phase phase;
    bool expects_moves;
    int hold_ms;
    uint64_t start_us, listed_us; /* of the command, and of this attempt's first survey */
    struct listing first, second;
};

static void discard_listings(struct keys *keys) {
    kw_outq_clear(&keys->first.names, keys->worker->pool);
    kw_outq_clear(&keys->second.names, keys->worker->pool);
    keys->first.count = keys->second.count = 0;
}

static void keys_free(void *context) {
    struct keys *keys = context;
    discard_listings(keys);
    kw_survey_series_deinit(&keys->surveys);
    kw_str_deinit(&keys->command);
    kw_free((char *)(uintptr_t)keys->filter.pattern.data);
    kw_free(keys);
}

static bool has_surveys(const struct keys *keys) {
    return keys->surveys.since_ms != 0;
}

/* ---- Sending */

static struct kw_broadcast_options build_step(struct keys *keys, struct kw_str *frame) {
    if (keys->phase == HOLDING) {
        keys->listed_us = kw_worker_now_us(keys->worker);
        return kw_survey_build(&keys->surveys, keys->hold_ms, frame);
    }
    if (keys->phase == VERIFYING) return kw_survey_build(&keys->surveys, 0, frame);
    if (keys->phase == AWAITING_BATCHES) {
        struct kw_broadcast_options options = kw_survey_build_batch_wait(frame);
        options.selects = kw_survey_has_reached;
        options.context = keys;
        return options;
    }

    kw_str_append(frame, keys->command.data, keys->command.len);
    return (struct kw_broadcast_options){
        .selects = has_surveys(keys) ? kw_survey_has_reached : NULL, .context = keys, .needs_run_id = true};
}

static void send_step(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    struct kw_str frame = {0};
    struct kw_broadcast_options options = build_step(parent->group->context, &frame);
    kw_fan_out_broadcast_again(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- Replies */

static bool fail(struct kw_worker *worker, struct kw_request *parent, const char *error) {
    kw_request_reply_error(worker, parent, "%s", error);
    return true;
}

static bool enter(struct kw_worker *worker, struct kw_request *parent, enum phase phase) {
    ((struct keys *)parent->group->context)->phase = phase;
    return kw_async_steps_continue(worker, parent);
}

static bool reply(struct kw_worker *worker, struct kw_request *parent) {
    struct keys *keys = parent->group->context;
    size_t count = kw_reply_names_filter_list(worker, &keys->first.names, keys->first.count, &keys->filter);
    char header[KW_RESP_HEADER_MAX];
    parent->start_us = keys->start_us;
    kw_request_reply_text(worker, parent, header, kw_str_format_resp_header(header, '*', count));
    kw_outq_splice(&parent->reply, &keys->first.names);
    return true;
}

static bool merge_listing(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    struct keys *keys = group->context;
    struct listing *listing = keys->phase == LISTING ? &keys->first : &keys->second;
    for (uint32_t i = 0; i < group->part_count; i++) {
        long long count = kw_reply_element_take_header(worker, &group->parts[i]->reply, '*');
        if (count < 0) return fail(worker, parent, "ERR Unexpected reply from a node to KEYS");
        listing->count += (size_t)count;
        kw_outq_splice(&listing->names, &group->parts[i]->reply);
    }
    if (!has_surveys(keys)) return reply(worker, parent);
    return enter(worker, parent, keys->phase == LISTING && keys->expects_moves ? AWAITING_BATCHES : VERIFYING);
}

/* A key moves at most once in so short a time, so one of the two listings has it. */
static void add_moved_keys(struct keys *keys, const struct kw_slot_set *moved) {
    struct kw_name_list list = {0};
    keys->first.count = kw_name_list_filter(&list, keys->worker, &keys->first.names, keys->first.count, NULL);
    keys->first.count += kw_name_list_filter(&list, keys->worker, &keys->second.names, keys->second.count, moved);
    kw_outq_splice(&keys->first.names, &keys->second.names);
    kw_name_list_deinit(&list);
}

/* The longer hold is for a listing that has outlasted the first one. */
static bool start_over(struct kw_worker *worker, struct kw_request *parent) {
    struct keys *keys = parent->group->context;
    uint64_t now_us = kw_worker_now_us(worker);
    if (now_us - keys->start_us >= kw_request_timeout_us(worker))
        return fail(
            worker, parent,
            "TRYAGAIN KEYS could not list all shards between two transactions within 'request-timeout'. Use SCAN.");
    if (now_us - keys->listed_us >= 1000ULL * KW_SURVEY_HOLD_MS) keys->hold_ms = KW_SURVEY_LONGEST_HOLD_MS;
    discard_listings(keys);
    return enter(worker, parent, HOLDING);
}

static bool verify(struct kw_worker *worker, struct kw_request *parent, const struct kw_survey *survey) {
    struct keys *keys = parent->group->context;
    const struct kw_survey *before = &keys->surveys.last;
    if (kw_survey_has_lapsed(&keys->surveys, survey)) return start_over(worker, parent);

    struct kw_slot_set moved = before->open;
    kw_slot_set_add_all(&moved, &survey->open);
    bool has_same_holders = memcmp(survey->holders, before->holders, sizeof(before->holders)) == 0;
    for (unsigned slot = 0; !has_same_holders && slot < KW_SLOT_COUNT; slot++) {
        if (survey->holders[slot] != before->holders[slot]) kw_slot_set_add(&moved, slot);
    }
    if (kw_slot_set_is_empty(&moved)) return reply(worker, parent);
    if (!keys->expects_moves) {
        keys->expects_moves = true;
        return start_over(worker, parent);
    }
    add_moved_keys(keys, &moved);
    return reply(worker, parent);
}

static bool use_survey(struct kw_worker *worker, struct kw_request *parent, struct kw_survey *survey) {
    struct keys *keys = parent->group->context;
    enum kw_survey_result result = kw_survey_read(worker, parent->group, survey);
    if (result == KW_SURVEY_TIMED_OUT) return fail(worker, parent, KW_SURVEY_ERROR);
    if (result == KW_SURVEY_REPEAT) return kw_async_steps_continue(worker, parent);
    if (keys->phase == VERIFYING) return verify(worker, parent, survey);
    if (survey->is_draining) return start_over(worker, parent);

    keys->surveys.last = *survey;
    keys->expects_moves |= worker->server->moves.migration_id || !kw_slot_set_is_empty(&survey->open);
    return enter(worker, parent, LISTING);
}

static bool merge_step(struct kw_worker *worker, struct kw_request *parent) {
    const struct keys *keys = parent->group->context;
    char text[KW_SURVEY_ERROR_SIZE];
    const char *error = kw_survey_find_error(parent->group, text);
    if (error) return fail(worker, parent, error);
    if (keys->phase == LISTING || keys->phase == RELISTING) return merge_listing(worker, parent);
    if (keys->phase == AWAITING_BATCHES) return enter(worker, parent, RELISTING);

    struct kw_survey *survey = kw_calloc(1, sizeof(*survey));
    bool is_done = use_survey(worker, parent, survey);
    kw_free(survey);
    return is_done;
}

void kw_keyspace_keys_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *pattern) {
    struct kw_worker *worker = session->worker;
    struct keys *keys = kw_calloc(1, sizeof(*keys));
    kw_survey_series_init(&keys->surveys, (int)session->pipeline.database, -1);
    keys->surveys.steps.next = send_step;
    if (worker->server->may_lock || !worker->server->may_lock_known) keys->surveys.since_ms = kw_clock_wall_us() / 1000;
    keys->worker = worker;
    keys->phase = has_surveys(keys) ? HOLDING : LISTING;
    keys->hold_ms = KW_SURVEY_HOLD_MS;
    keys->start_us = kw_worker_now_us(worker);
    keys->filter.ns = session->pipeline.ns;
    keys->filter.pattern = (struct kw_arg){kw_strndup(pattern->data, pattern->len), pattern->len};
    struct kw_str selector = {0};
    kw_keyspace_database_put_selector(&selector, worker, session->pipeline.database);
    kw_resp_command_start(&keys->command, selector.len ? 2 : 1, "KEYS");
    kw_keyspace_scan_put_pattern(&keys->command, keys->filter.ns, pattern);
    if (selector.len) kw_str_append(&keys->command, selector.data, selector.len);
    kw_str_deinit(&selector);

    struct kw_str frame = {0};
    struct kw_broadcast_options options = build_step(keys, &frame);
    options.merge = merge_step;
    options.free_context = keys_free;
    kw_fan_out_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}
