/*
 * FLUSHALL and FLUSHDB. The shards do not flush at the same instant, so a key could move from one that has yet to flush
 * to one that already has. Each pass over the nodes therefore lies between two surveys, in which the nodes report their
 * slots (lua/scripts/database/claims.lua). The proxy's own topology may be outdated, and only says whom to ask.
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
 * A survey also holds back the database's cross-slot transactions (module/txn/node/flush_hold.h). If a hold has lapsed
 * by the next survey, the pass may have cut a transaction in half, so the flush starts over. The holds are not renewed
 * between pages until that has happened once. Transactions therefore keep running while most keys of a large database
 * are deleted. A database in one slot needs no holds, because its last page deletes all remaining keys at once.
 */
#include <hiredis/hiredis.h>
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/hash.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"
#include "cluster/slot_set.h"
#include "lua/rewrite/db_script.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/request/async.h"
#include "proxy/request/fan_out.h"
#include "proxy/session/flush_event.h"
#include "proxy/session/gather.h"
#include "proxy/session/session.h"
#include "proxy/upstream/link.h"

enum { RESURVEY_US = 20 * 1000 };
enum { HOLD_MS = 1000, HOLD_US = HOLD_MS * 1000, RENEW_US = HOLD_US / 4, MAX_LAPSES = 8 };
enum { CLAIM_ID, CLAIM_INCARNATION, CLAIM_EPOCH, CLAIM_ASSIGNED, CLAIM_OWNED, CLAIM_OPEN, CLAIM_TARGETS, CLAIM_HOLD };

/* RENEWING and RELEASING send a survey only for its effect on the holds. */
enum phase { SURVEYING, DELETING, RENEWING, RELEASING };

struct survey {
    uint32_t holders[KW_SLOT_COUNT]; /* a hash of the processes that own or import the slot */
    struct kw_slot_set owned, open;
    uint64_t epochs;  /* their sum */
    uint64_t holds;   /* a digest of their serials and processes */
    bool is_draining; /* some node may still have a transaction */
};

struct flush {
    struct kw_async_steps steps;
    struct kw_str command; /* owned; the frame for every node, or empty if the script deletes pages */
    unsigned database;
    int slot;                      /* the only slot with keys of the database, or -1 */
    struct kw_args nodes, targets; /* owned; addresses of the surveyed nodes, and of the targets that they named */
    size_t next_node;              /* of a pass in pages */
    char cursor[KW_CURSOR_SIZE];
    enum phase phase;
    bool has_run;
    char hold_id[17];
    uint64_t held_us; /* when the holds were last set */
    unsigned lapses;
    uint64_t start_us, incomplete_us; /* the latter: since when surveys have missed a node, or 0 */
    struct survey last;               /* the last complete one */
    struct kw_slot_set done;
    uint8_t passes[KW_SLOT_COUNT]; /* in a row, with the same holders */
};

static void flush_free(void *context) {
    struct flush *flush = context;
    kw_str_deinit(&flush->command);
    kw_args_deinit(&flush->nodes);
    kw_args_deinit(&flush->targets);
    kw_free(flush);
}

/* ---- Sending */

static bool is_surveyed(const struct kw_node *node, const void *context) {
    const struct flush *flush = context;
    const struct kw_node *owner = flush->slot < 0 ? NULL : kw_worker_owner(node->worker, (unsigned)flush->slot);
    return (owner ? node == owner : node->serves_slots) || kw_args_contain(&flush->targets, kw_arg_of(node->addr));
}

static bool is_flushed(const struct kw_node *node, const void *context) {
    const struct flush *flush = context;
    return flush->command.len ? kw_args_contain(&flush->nodes, kw_arg_of(node->addr))
                              : kw_arg_equals(flush->nodes.argv[flush->next_node], node->addr);
}

static void build_survey(const struct flush *flush, struct kw_str *frame) {
    /* While a shard is missing, the transactions of the others must not wait for it too. */
    int ttl_ms = flush->phase == RELEASING || flush->incomplete_us ? 0 : HOLD_MS;
    if (flush->slot >= 0) {
        kw_resp_command(frame, "EVAL_RO %s 0 %d", kw_lua_database_claims, flush->slot);
    } else if (flush->command.len) {
        kw_resp_command(frame, "EVAL_RO %s 0 -1 %s %d ALL", kw_lua_database_claims, flush->hold_id, ttl_ms);
    } else {
        kw_resp_command(frame, "EVAL_RO %s 0 -1 %s %d %u", kw_lua_database_claims, flush->hold_id, ttl_ms,
                        flush->database);
    }
}

static struct kw_broadcast_options build_step(struct flush *flush, struct kw_worker *worker, struct kw_str *frame) {
    struct kw_broadcast_options options = {.selects = is_flushed, .needs_run_id = true, .context = flush};
    if (flush->phase != DELETING) {
        build_survey(flush, frame);
        flush->held_us = kw_worker_now_us(worker);
        if (flush->phase == RELEASING) options.wait_us = HOLD_US;
        options.selects = is_surveyed;
        options.admin = options.reads = options.tolerant = options.plain = true;
        options.delay_us = flush->incomplete_us ? RESURVEY_US : 0;
    } else if (flush->command.len) {
        kw_str_append(frame, flush->command.data, flush->command.len);
    } else {
        kw_db_script_start_node_call(frame, kw_lua_database_flushdb, kw_server_limits(worker->server)->databases,
                                     flush->database, 2);
        kw_str_resp_text(frame, flush->cursor);
        kw_str_resp_text(frame, flush->last.holds ? flush->hold_id : "");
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

static uint32_t process_of(const redisReply *reply) {
    return kw_fnv1a_text(KW_FNV1A_INIT, kw_redis_reply_string(kw_redis_reply_at(reply, CLAIM_INCARNATION)));
}

static void add_hold(struct survey *survey, const redisReply *reply) {
    long long serial = kw_redis_reply_int(kw_redis_reply_at(reply, CLAIM_HOLD), 0);
    if (serial > 0) survey->holds += (uint64_t)serial * (process_of(reply) | 1);
    survey->is_draining |= serial == 0;
}

/* Adds the slots in one field of a reply to `all`, and the node to their holders. */
static void add_slots(struct survey *survey, struct kw_slot_set *all, const redisReply *reply, size_t field) {
    const char *ranges = kw_redis_reply_string(kw_redis_reply_at(reply, field));
    uint32_t process = process_of(reply);
    struct kw_slot_set slots = {0};
    if (!kw_slot_set_parse(&slots, ranges, ranges + strlen(ranges))) return;
    for (unsigned slot = kw_slot_set_next(&slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(&slots, slot + 1)) {
        survey->holders[slot] += process;
        kw_slot_set_add(all, slot);
    }
}

/* Reads the nodes' replies. Returns false if a slot's owner or target is not among them. */
static bool read_survey(struct kw_worker *worker, const struct kw_request_group *group, struct survey *survey) {
    struct flush *flush = group->context;
    struct kw_args ids = {0}, target_ids = {0};
    long long assigned = 0;
    kw_args_deinit(&flush->nodes);
    kw_args_deinit(&flush->targets);
    for (uint32_t i = 0; i < group->part_count; i++) {
        redisReply *reply = kw_gather_parse_reply(&group->parts[i]->reply);
        long long known = kw_redis_reply_int(kw_redis_reply_at(reply, CLAIM_ASSIGNED), KW_SLOT_COUNT);
        if (known > assigned) assigned = known;
        add_slots(survey, &survey->owned, reply, CLAIM_OWNED);
        add_slots(survey, &survey->open, reply, CLAIM_OPEN);
        add_hold(survey, reply);
        survey->epochs += (uint64_t)kw_redis_reply_int(kw_redis_reply_at(reply, CLAIM_EPOCH), 0);
        kw_args_add_text(&flush->nodes, kw_fan_out_part_name(worker, group->parts[i]));
        kw_args_add_text(&ids, kw_redis_reply_string(kw_redis_reply_at(reply, CLAIM_ID)));
        const redisReply *targets = kw_redis_reply_at(reply, CLAIM_TARGETS);
        KW_REDIS_REPLY_FOREACH (id, targets) kw_args_add_text(&target_ids, kw_redis_reply_string(id));
        if (reply) freeReplyObject(reply);
    }
    bool is_complete = flush->slot < 0 ? kw_slot_set_count(&survey->owned) >= assigned
                                       : kw_slot_set_has(&survey->owned, (unsigned)flush->slot);
    for (size_t i = 0; i < target_ids.argc; i++) {
        int index = kw_topology_find_id(worker->topology, target_ids.argv[i].data);
        if (index >= 0) kw_args_add_text(&flush->targets, worker->topology->nodes[index].addr);
        is_complete = is_complete && kw_args_contain(&ids, target_ids.argv[i]);
    }
    kw_args_deinit(&ids);
    kw_args_deinit(&target_ids);
    return is_complete;
}

/* Credits the pass between the last survey and this one. Returns true if no slot needs another. */
static bool count_pass(struct flush *flush, const struct survey *survey) {
    if (flush->last.is_draining || survey->holds != flush->last.holds) {
        flush->lapses++;
        flush->done = (struct kw_slot_set){0};
        memset(flush->passes, 0, sizeof(flush->passes));
        return false;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        bool is_calm = survey->epochs == flush->last.epochs && !kw_slot_set_has(&survey->open, slot);
        flush->passes[slot] = survey->holders[slot] == flush->last.holders[slot] ? flush->passes[slot] + 1 : 0;
        if (flush->passes[slot] >= (is_calm ? 1 : 2)) kw_slot_set_add(&flush->done, slot);
    }
    return flush->slot < 0 ? kw_slot_set_count(&flush->done) == KW_SLOT_COUNT
                           : kw_slot_set_has(&flush->done, (unsigned)flush->slot);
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

static bool survey_again(struct kw_worker *worker, struct kw_request *parent) {
    struct flush *flush = parent->group->context;
    if (!flush->incomplete_us) flush->incomplete_us = kw_worker_now_us(worker);
    if (kw_worker_now_us(worker) - flush->incomplete_us >= kw_request_timeout_us(worker)) {
        return fail(worker, parent,
                    "CLUSTERDOWN Some slots had no reachable owner within 'request-timeout'. The command did not run.");
    }
    kw_server_refresh_topology(worker->server);
    return kw_async_steps_continue(worker, parent);
}

static bool merge_survey(struct kw_worker *worker, struct kw_request *parent) {
    struct flush *flush = parent->group->context;
    struct survey *survey = kw_calloc(1, sizeof(*survey));
    bool is_complete = read_survey(worker, parent->group, survey);
    bool is_done = is_complete && flush->has_run && count_pass(flush, survey);
    if (is_complete) flush->last = *survey;
    kw_free(survey);
    if (!is_complete) return survey_again(worker, parent);
    if (is_done && !flush->last.holds) return succeed(worker, parent);
    if (flush->lapses > MAX_LAPSES)
        return fail(worker, parent,
                    "TRYAGAIN The nodes were too slow to keep concurrent transactions out of the flush.");
    flush->phase = is_done ? RELEASING : DELETING;
    flush->incomplete_us = 0;
    flush->next_node = 0;
    return kw_async_steps_continue(worker, parent);
}

/* ---- Passes */

static enum phase phase_after_page(struct flush *flush, uint64_t now_us) {
    if (strcmp(flush->cursor, "0") == 0) flush->next_node++;
    if (flush->next_node == flush->nodes.argc) return SURVEYING;
    return flush->lapses > 0 && now_us - flush->held_us >= RENEW_US ? RENEWING : DELETING;
}

static bool merge_step(struct kw_worker *worker, struct kw_request *parent) {
    struct flush *flush = parent->group->context;
    if (flush->phase == RELEASING) return succeed(worker, parent); /* a hold that was missed expires */
    char text[400];
    for (uint32_t i = 0; i < parent->group->part_count; i++) {
        if (parent->group->parts[i]->reply_type != '-') continue;
        text[kw_outq_peek(&parent->group->parts[i]->reply, text, sizeof(text) - 1)] = '\0';
        text[strcspn(text, "\r")] = '\0';
        return fail(worker, parent, text + 1);
    }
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
    flush->steps.next = send_step;
    flush->database = session->pipeline.database;
    flush->slot = !flush->command.len && flush->database && kw_namespace_is_single_slot(ns) ? (int)ns->slot : -1;
    flush->cursor[0] = '0';
    flush->phase = SURVEYING;
    kw_random_hex(flush->hold_id, sizeof(flush->hold_id));
    flush->start_us = kw_worker_now_us(worker);
    struct kw_broadcast_options options = build_step(flush, worker, &frame);
    options.merge = merge_step;
    options.free_context = flush_free;
    kw_fan_out_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    session->pipeline.wait_idle = session->pipeline.queue_head != NULL; /* later commands must see an empty database */
    kw_str_deinit(&frame);
}
