/*
 * FLUSHALL and FLUSHDB. The shards do not flush at the same instant, so a key could move from one that has yet to flush
 * to one that already has. Each pass over the nodes therefore lies between two surveys (survey.h).
 *
 * Passes are repeated until every slot is known to have lost its old keys:
 *
 *   - One pass is enough if the same process owned the slot before and after it. Without a migration, that is all.
 *   - A slot that migrates key by key needs two passes over both nodes. The source flushes only between batches, so
 *     after the first pass, any old keys are on the target.
 *   - A slot also needs two if an epoch has changed, because it may have left and returned.
 *
 * A node keeps all keys in one database, so with several databases, FLUSHDB runs a script on one page of one node at a
 * time. Each page also deletes the keys that were created since the previous one, so that the last page leaves none of
 * the database on its node. If the node has lost track of those keys, its hold counts as lapsed.
 *
 * A survey also holds back the database's cross-slot transactions. If a hold has lapsed
 * by the next survey, the pass may have cut a transaction in half, so the flush starts over. The holds are not renewed
 * between pages until that has happened once. Transactions therefore keep running while most keys of a large database
 * are deleted. A database in one slot needs no holds, because its last page deletes all remaining keys at once.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/db_script.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/keyspace/survey.h"
#include "proxy/session/flush_event.h"
#include "proxy/session/session.h"
#include "proxy/upstream/link.h"

enum { HOLD_US = KW_SURVEY_HOLD_MS * 1000, RENEW_US = HOLD_US / 4, MAX_LAPSES = 8 };

/* RENEWING sends a survey only for its effect on the holds. */
enum phase { SURVEYING, DELETING, RENEWING, RELEASING };

struct flush {
    struct kw_survey_series surveys;
    struct kw_str command; /* owned; the frame for every node, or empty if the script deletes pages */
    size_t next_node;      /* of a pass in pages */
    char cursor[KW_CURSOR_SIZE];
    enum phase phase;
    bool has_run;
    uint64_t held_us; /* when the holds were last set */
    unsigned lapses;
    uint64_t start_us;
    struct kw_slot_set done;
    uint8_t passes[KW_SLOT_COUNT]; /* in a row, with the same holders */
};

static void flush_free(void *context) {
    struct flush *flush = context;
    kw_str_deinit(&flush->command);
    kw_survey_series_deinit(&flush->surveys);
    kw_free(flush);
}

/* ---- Sending */

static bool is_next_node(const struct kw_node *node, const void *context) {
    const struct flush *flush = context;
    return kw_arg_equals(flush->surveys.nodes.argv[flush->next_node], node->addr);
}

static struct kw_broadcast_options build_step(struct flush *flush, struct kw_worker *worker, struct kw_str *frame) {
    struct kw_broadcast_options options = {.selects = kw_survey_has_reached, .needs_run_id = true, .context = flush};
    if (flush->phase != DELETING) {
        options = flush->phase == RELEASING ? kw_survey_build_release(&flush->surveys, frame)
                                            : kw_survey_build(&flush->surveys, KW_SURVEY_HOLD_MS, frame);
        flush->held_us = kw_worker_now_us(worker);
        if (flush->phase == RELEASING) options.wait_us = HOLD_US;
    } else if (flush->command.len) {
        kw_str_append(frame, flush->command.data, flush->command.len);
    } else {
        kw_db_script_start_node_call(frame, kw_lua_database_flushdb, kw_server_limits(worker->server)->databases,
                                     (unsigned)flush->surveys.database, 2);
        kw_str_resp_text(frame, flush->cursor);
        kw_str_resp_text(frame, flush->surveys.last.holds ? flush->surveys.hold_id : "");
        options.selects = is_next_node;
        options.tolerant = true; /* merge_step() knows whether an earlier page has run */
        options.asking = true;
    }
    return options;
}

static void send_step(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_str frame = {0};
    struct kw_broadcast_options options = build_step(parent->group->context, worker, &frame);
    kw_fan_out_broadcast_again(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- Surveys */

/* Credits the pass between the last survey and this one. Returns true if no slot needs another. */
static bool count_pass(struct flush *flush, const struct kw_survey *survey) {
    const struct kw_survey *last = &flush->surveys.last;
    int only_slot = flush->surveys.slot;
    if (kw_survey_has_lapsed(&flush->surveys, survey)) {
        flush->lapses++;
        flush->done = (struct kw_slot_set){0};
        memset(flush->passes, 0, sizeof(flush->passes));
        return false;
    }
    bool is_still = survey->epochs == last->epochs && kw_slot_set_is_empty(&survey->open);
    if (is_still && memcmp(survey->holders, last->holders, sizeof(last->holders)) == 0) return true;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        bool is_calm = survey->epochs == last->epochs && !kw_slot_set_has(&survey->open, slot);
        flush->passes[slot] = survey->holders[slot] == last->holders[slot] ? flush->passes[slot] + 1 : 0;
        if (flush->passes[slot] >= (is_calm ? 1 : 2)) kw_slot_set_add(&flush->done, slot);
    }
    return only_slot < 0 ? kw_slot_set_count(&flush->done) == KW_SLOT_COUNT
                         : kw_slot_set_has(&flush->done, (unsigned)only_slot);
}

/* `error` is a RESP error without its "-" and its line end. */
static bool fail(struct kw_worker *worker, struct kw_request *parent, const char *error) {
    const struct flush *flush = parent->group->context;
    const char *claim = strstr(error, " The command did not run.");
    if (flush->has_run) {
        kw_request_reply_error(worker, parent, "INDOUBT The flush may have missed keys. Run it again. The cause: %.*s",
                               (int)(claim ? (size_t)(claim - error) : strlen(error)), error);
    } else {
        kw_request_reply_error(worker, parent, "%s", error);
    }
    return true;
}

static bool succeed(struct kw_worker *worker, struct kw_request *parent) {
    const struct flush *flush = parent->group->context;
    parent->start_us = flush->start_us;
    kw_request_reply_text(worker, parent, "+OK\r\n", strlen("+OK\r\n"));
    return true;
}

static bool merge_survey(struct kw_worker *worker, struct kw_request *parent) {
    struct flush *flush = parent->group->context;
    struct kw_survey *survey = kw_calloc(1, sizeof(*survey));
    enum kw_survey_result result = kw_survey_read(worker, parent->group, survey);
    bool is_done = result == KW_SURVEY_COMPLETE && flush->has_run && count_pass(flush, survey);
    if (result == KW_SURVEY_COMPLETE) flush->surveys.last = *survey;
    kw_free(survey);
    if (result == KW_SURVEY_TIMED_OUT) return fail(worker, parent, KW_SURVEY_ERROR);
    if (result == KW_SURVEY_REPEAT) return kw_async_steps_continue(worker, parent);
    if (is_done && !flush->surveys.last.holds) return succeed(worker, parent);
    if (flush->lapses > MAX_LAPSES)
        return fail(worker, parent,
                    "TRYAGAIN The nodes were too slow to keep concurrent transactions out of the flush.");
    flush->phase = is_done ? RELEASING : DELETING;
    flush->next_node = 0;
    return kw_async_steps_continue(worker, parent);
}

/* ---- Passes */

static enum phase phase_after_page(struct flush *flush, uint64_t now_us) {
    if (strcmp(flush->cursor, "0") == 0) flush->next_node++;
    if (flush->next_node == flush->surveys.nodes.argc) return SURVEYING;
    return flush->lapses > 0 && now_us - flush->held_us >= RENEW_US ? RENEWING : DELETING;
}

static bool merge_step(struct kw_worker *worker, struct kw_request *parent) {
    struct flush *flush = parent->group->context;
    if (flush->phase == RELEASING) return succeed(worker, parent); /* a hold that was missed expires */
    char text[KW_SURVEY_ERROR_SIZE];
    const char *error = kw_survey_find_error(parent->group, text);
    if (error) return fail(worker, parent, error);
    if (flush->phase == SURVEYING) return merge_survey(worker, parent);
    if (flush->phase == RENEWING) {
        flush->phase = DELETING;
        return kw_async_steps_continue(worker, parent);
    }
    flush->has_run = true;
    if (!flush->command.len &&
        !kw_keyspace_database_take_cursor(worker, &parent->group->parts[0]->reply, flush->cursor))
        return fail(worker, parent, "ERR Unexpected reply from a node");
    flush->phase = flush->command.len ? SURVEYING : phase_after_page(flush, kw_worker_now_us(worker));
    return kw_async_steps_continue(worker, parent);
}

void kw_keyspace_flush_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                           size_t argc) {
    struct kw_worker *worker = session->worker;
    struct flush *flush = kw_calloc(1, sizeof(*flush));
    const struct kw_namespace *ns = kw_namespace_get(session->pipeline.database);
    struct kw_str frame = {0};
    bool is_flushall = strcmp(cmd->name, "flushall") == 0;
    kw_flush_event_report(session, is_flushall ? KW_FLUSH_ALL : KW_FLUSH_DATABASE);
    if (is_flushall || kw_server_limits(worker->server)->databases <= 1)
        kw_resp_command_argv(&flush->command, argv, argc);
    unsigned database = session->pipeline.database;
    bool has_one_slot = !flush->command.len && database && kw_namespace_is_single_slot(ns);
    kw_survey_series_init(&flush->surveys, flush->command.len ? KW_SURVEY_ALL_DATABASES : (int)database,
                          has_one_slot ? (int)ns->slot : -1);
    flush->surveys.steps.next = send_step;
    flush->cursor[0] = '0';
    flush->phase = SURVEYING;
    flush->start_us = kw_worker_now_us(worker);
    struct kw_broadcast_options options = build_step(flush, worker, &frame);
    options.merge = merge_step;
    options.free_context = flush_free;
    options.has_steps = true;
    kw_fan_out_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}
