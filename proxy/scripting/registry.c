/*
 * Stores and fetches script source in the metadata service. Any number of sessions can wait for one query. Every query
 * completes, because the client times out (meta/client/meta_client.h).
 *
 * A flush can overtake a store that is in flight. That script is deleted as soon as its write completes, and until then
 * this proxy does not acknowledge the flush (proxy/meta/sync.c).
 */
#include "proxy/scripting/registry.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/script.h"
#include "lua/registry/script_calls.h"
#include "lua/registry/script_registry.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/dispatch/keyless.h"
#include "proxy/meta/service_call.h"
#include "proxy/order/gate.h"
#include "proxy/request/route/route.h"
#include "proxy/scripting/function_list.h"
#include "proxy/scripting/waiters.h"
#include "proxy/session/handler.h"
#include "proxy/session/transaction.h"
#include "proxy/txn/cross_slot.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link.h"

enum {
    FETCH_MS = 3000, /* outlasts an election or a stall of the leader */
    FETCH_IN_OUTAGE_MS = 500,
    STORE_MS = 1000,
    FLUSH_MS = 3000,
    REPORT_MS = 5000,
    DOWN_US = 1000 * 1000, /* negative cache TTL after an error */
    REPORT_US = 30 * 1000 * 1000,
    REPORT_MAX = 1000,
    SHARED_MAX = 512 * 1024, /* largest script to store, in bytes */
    EXISTS_MAX = 256,        /* maximum digests that one SCRIPT EXISTS looks up in the service */
    /*
     * Token bucket for stores. Some applications generate a new script for every EVAL, and each store is a Raft write.
     */
    STORES_BURST = 200,
    STORE_INTERVAL_US = 50 * 1000,
};

enum query_kind { QUERY_FETCH, QUERY_STORE, QUERY_FLUSH };

struct kw_script_query {
    struct kw_script_query *next;
    struct kw_worker *worker;
    struct kw_scripting_waiters waiters;
    enum query_kind kind;
    uint64_t generation; /* registry generation when the query was sent */
    char sha1[KW_SHA1_HEX + 1];
};

struct kw_scripting_registry {
    struct kw_script_query *queries; /* owned list of the queries in flight */
    uint64_t store_bucket_us;        /* rate limit for storing the scripts of EVAL in the metadata service */
    uint64_t report_us;              /* when to report the scripts in use next */
    bool is_in_outage;               /* the last fetch has failed */
};

static struct kw_script_registry *scripts_of(const struct kw_worker *worker) {
    return worker->server->scripts;
}

/* ---- queries */

static struct kw_script_query *add_query(struct kw_worker *worker, enum query_kind kind, const char *sha1) {
    struct kw_script_query *query = kw_malloc(sizeof(*query));
    *query = (struct kw_script_query){.next = worker->scripts.registry->queries, .worker = worker, .kind = kind};
    query->generation = kw_script_registry_generation(scripts_of(worker));
    memcpy(query->sha1, sha1, strlen(sha1));
    worker->scripts.registry->queries = query;
    return query;
}

static struct kw_script_query *send_query(struct kw_worker *worker, enum query_kind kind, const char *sha1,
                                          const struct kw_arg *argv, size_t argc, unsigned timeout_ms,
                                          kw_leader_reply_fn *fn) {
    struct kw_script_query *query = add_query(worker, kind, sha1);
    kw_service_call_leader(kw_worker_leader(worker), argv, argc, timeout_ms, fn, query);
    return query;
}

/* Returns an identical query that is already in flight, or NULL. */
static struct kw_script_query *find_query(const struct kw_worker *worker, enum query_kind kind, const char *sha1) {
    struct kw_script_query *query = worker->scripts.registry->queries;
    while (query && (query->kind != kind || strcmp(query->sha1, sha1) != 0)) query = query->next;
    return query;
}

static enum kw_script_readiness wait_for(struct kw_session *session, struct kw_script_query *query) {
    kw_scripting_waiters_add(&query->waiters, session);
    return KW_SCRIPT_WAITING;
}

/* Frees the query and resumes its waiters. */
static void finish(struct kw_script_query *query, const char *error) {
    struct kw_script_query **at = &query->worker->scripts.registry->queries;
    while (*at != query) at = &(*at)->next;
    *at = query->next;
    kw_scripting_waiters_resume(&query->waiters, true, error);
    kw_free(query);
}

/* ---- storing scripts */

static bool on_removed(void *ctx, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    ((struct kw_worker *)ctx)->scripts.writes--;
    return true;
}

static void remove_script(struct kw_worker *worker, const char *sha1) {
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"DELETE", 6}, {"scripts", 7}, {sha1, KW_SHA1_HEX}};
    worker->scripts.writes++;
    kw_service_call_leader(kw_worker_leader(worker), argv, KW_ARRAY_LEN(argv), STORE_MS, on_removed, worker);
}

static bool on_stored(void *ctx, const char *reply, size_t len KW_UNUSED) {
    struct kw_script_query *query = ctx;
    struct kw_script_registry *scripts = scripts_of(query->worker);
    if (query->generation != kw_script_registry_generation(scripts)) {
        remove_script(query->worker, query->sha1);
    } else if (reply[0] == ':') {
        kw_script_registry_set_shared(scripts, query->sha1, true);
    }
    query->worker->scripts.writes--;
    finish(query, NULL);
    return true;
}

static struct kw_script_query *store(struct kw_worker *worker, const char *sha1, const struct kw_arg *text) {
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"PUT", 3}, {"scripts", 7}, {sha1, KW_SHA1_HEX}, *text};
    struct kw_script_query *same = find_query(worker, QUERY_STORE, sha1);
    if (same) return same;
    worker->scripts.writes++;
    return send_query(worker, QUERY_STORE, sha1, argv, KW_ARRAY_LEN(argv), STORE_MS, on_stored);
}

void kw_scripting_registry_forget(struct kw_worker *worker, struct kw_arg text) {
    char sha1[KW_SHA1_HEX + 1];
    text = kw_script_original(worker->scripts.cache, text, false);
    kw_digest_sha1_hex(text.data, text.len, sha1);
    bool was_shared = kw_script_registry_unregister(scripts_of(worker), text.data, text.len);
    if (kw_worker_leader(worker) && (was_shared || find_query(worker, QUERY_STORE, sha1))) remove_script(worker, sha1);
}

static bool may_share(struct kw_worker *worker, const struct kw_arg *text) {
    return text->len <= SHARED_MAX && kw_worker_leader(worker);
}

/* Takes a token for a background store. Returns false if the rate limit is reached. */
static bool take_store_token(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker), oldest_us = (uint64_t)STORES_BURST * STORE_INTERVAL_US;
    uint64_t *bucket_us = &worker->scripts.registry->store_bucket_us;
    if (*bucket_us + oldest_us < now_us) *bucket_us = now_us - oldest_us;
    if (*bucket_us + STORE_INTERVAL_US > now_us) return false;
    *bucket_us += STORE_INTERVAL_US;
    return true;
}

/* ---- fetching scripts */

static bool on_fetched(void *ctx, const char *reply, size_t len) {
    struct kw_script_query *query = ctx;
    struct kw_worker *worker = query->worker;
    struct kw_script_registry *scripts = scripts_of(worker);
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    struct kw_arg text = kw_resp_take_string(&reader);
    worker->scripts.registry->is_in_outage = reply[0] == '-';
    if (!reader.failed && query->generation == kw_script_registry_generation(scripts)) {
        char sha1[KW_SHA1_HEX + 1];
        kw_script_registry_add(scripts, text.data, text.len, sha1);
        kw_script_registry_set_shared(scripts, sha1, true);
    } else if (reply[0] == '-') {
        struct kw_script *script = kw_script_of_digest(worker->scripts.cache, kw_arg_of(query->sha1));
        script->fetch_after_us = kw_worker_now_us(worker) + DOWN_US;
    }
    finish(query, NULL);
    return true;
}

static struct kw_script_query *fetch(struct kw_worker *worker, const char *sha1) {
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"SCRIPTS", 7}, {"GET", 3}, {sha1, KW_SHA1_HEX}};
    struct kw_script_query *same = find_query(worker, QUERY_FETCH, sha1);
    unsigned timeout_ms = worker->scripts.registry->is_in_outage ? FETCH_IN_OUTAGE_MS : FETCH_MS;
    return same ? same : send_query(worker, QUERY_FETCH, sha1, argv, KW_ARRAY_LEN(argv), timeout_ms, on_fetched);
}

/* ---- commands */

/* Returns true if the script's source must be fetched. */
static bool needs_fetch(struct kw_worker *worker, struct kw_script *script) {
    return script && !kw_script_is_loaded(worker->scripts.cache, script) &&
           script->fetch_after_us <= kw_worker_now_us(worker) && kw_worker_leader(worker);
}

static bool was_queried(const struct kw_session *session) {
    return session->cold && session->cold->script_query_done;
}

static enum kw_script_readiness prepare_load(struct kw_session *session, const struct kw_arg *text) {
    char sha1[KW_SHA1_HEX + 1];
    struct kw_worker *worker = session->worker;
    if (was_queried(session) || !may_share(worker, text)) return KW_SCRIPT_READY;
    if (!kw_script_registry_add(scripts_of(worker), text->data, text->len, sha1)) return KW_SCRIPT_READY;
    return wait_for(session, store(worker, sha1, text));
}

static bool on_flushed(void *ctx, const char *reply, size_t len) {
    static const char no_quorum_error[] =
        "NOQUORUM Cannot reach the leader of the metadata service. No scripts were flushed. Try again.";
    static const char in_doubt_error[] =
        "INDOUBT The metadata service did not respond in time. The scripts may still be "
        "cached. Run SCRIPT FLUSH again.";
    bool no_quorum = kw_resp_is_error(reply, len, "NOQUORUM");
    bool in_doubt = kw_resp_is_error(reply, len, "INDOUBT");
    finish(ctx, no_quorum ? no_quorum_error : in_doubt ? in_doubt_error : NULL);
    return true;
}

static enum kw_script_readiness prepare_flush(struct kw_session *session) {
    static const struct kw_arg argv[] = {{"KEYWAY", 6}, {"SCRIPTS", 7}, {"FLUSH", 5}};
    if (was_queried(session)) {
        if (!session->cold->script_error) return KW_SCRIPT_READY;
        struct kw_str error = {0};
        kw_str_resp_error(&error, "%s", session->cold->script_error);
        session->cold->script_query_done = false;
        kw_handler_send_reply(session, &error);
        kw_str_deinit(&error);
        return KW_SCRIPT_REJECTED;
    }
    /* Earlier calls may still have to load their scripts on a node. */
    if (kw_order_gate_awaits_earlier(&session->pipeline)) return KW_SCRIPT_WAITING;
    if (!kw_worker_leader(session->worker)) return KW_SCRIPT_READY;
    return wait_for(session,
                    send_query(session->worker, QUERY_FLUSH, "", argv, KW_ARRAY_LEN(argv), FLUSH_MS, on_flushed));
}

static enum kw_script_readiness prepare_exists(struct kw_session *session, const struct kw_arg *argv, size_t argc) {
    struct kw_worker *worker = session->worker;
    struct kw_script_query *last = NULL;
    for (size_t i = 0; i < argc && argc <= EXISTS_MAX && !was_queried(session); i++) {
        struct kw_script *script = kw_script_of_digest(worker->scripts.cache, argv[i]);
        if (needs_fetch(worker, script)) last = fetch(worker, script->name);
    }
    /* The service replies in order, so it is enough to wait for the last query. */
    return last ? wait_for(session, last) : KW_SCRIPT_READY;
}

/* Returns 0 if the count is invalid. */
static size_t count_keys(const struct kw_call *call) {
    long long count;
    return kw_arg_int(&call->argv[2], &count) && count > 0 && (size_t)count <= call->argc - 3 ? (size_t)count : 0;
}

static bool needs_script(struct kw_worker *worker, const struct kw_script *function) {
    return function->function_flags & (KW_FUNCTION_NO_CLUSTER | KW_FUNCTION_OTHER_FLAG) ||
           kw_worker_now_us(worker) < worker->scripts.runner_retry_us;
}

static struct kw_script_plan plan_call(const struct kw_call *call, const struct kw_script *script,
                                       const struct kw_script_facts *facts) {
    const struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    const struct kw_arg *argv = call->argv;
    bool is_function = script && script->is_function;
    return kw_script_plan(&(struct kw_script_context){
        .facts = facts,
        .user = session->user,
        .ns = kw_namespace_get(session->pipeline.ns),
        .args = argv + 3,
        .key_count = count_keys(call),
        .arg_count = call->argc - 3,
        .database = session->user->limits_databases ? session->pipeline.database : 0,
        .is_function = is_function,
        .is_built_in = is_function && script->is_built_in,
        .crosses_slots = is_function && script->function_flags & KW_FUNCTION_CROSSES_SLOTS,
        .is_fenced = kw_transaction_is_fenced(session),
        .is_queued = session->transaction != NULL,
        .needs_keys = session->pipeline.tracking,
        .needs_script = is_function && needs_script(worker, script),
        .has_module = kw_key_locks_have_module(worker),
        .lacks_module = kw_key_locks_lack_module(worker),
    });
}

/* A queued script is loaded at EXEC, since it may never run, or when a later command of its transaction calls it. */
static void note_queued(struct kw_transaction *txn, const struct kw_script *script) {
    kw_str_append(&txn->digests, script->name, KW_SHA1_HEX);
}

static struct kw_script *take_digest(const struct kw_session *session, struct kw_arg sha1) {
    struct kw_script_cache *cache = session->worker->scripts.cache;
    struct kw_script *script = kw_script_of_digest(cache, sha1);
    const struct kw_str *queued = session->transaction ? &session->transaction->digests : NULL;
    if (queued && queued->len && script && script->text.data && !kw_script_is_loaded(cache, script) &&
        memmem(queued->data, queued->len, script->name, KW_SHA1_HEX))
        (void)kw_script_load(cache, script);
    return script;
}

static struct kw_script *take_text(const struct kw_session *session, struct kw_arg text) {
    struct kw_worker *worker = session->worker;
    struct kw_script *script = kw_script_of_text(worker->scripts.cache, text);
    if (session->transaction) note_queued(session->transaction, script);
    if (!session->transaction && kw_script_load(worker->scripts.cache, script) && may_share(worker, &script->text) &&
        take_store_token(worker))
        store(worker, script->name, &script->text);
    return script;
}

/* Appends an error reply if the script calls a command whose result would depend on the node that runs it. */
static void check_commands(const struct kw_worker *worker, const struct kw_script_facts *facts, struct kw_str *error) {
    /* A script that continues on another shard would find another client's state there, or none. */
    if (facts->stateful) {
        kw_str_resp_error(error, "ERR The script calls '%s', which is not supported through Keyway: %s",
                          facts->stateful->name, facts->stateful->serving->why);
    }
    if (!(facts->flags & KW_SCRIPT_CALLS_UNROUTED)) return;
    for (size_t i = 0; i < facts->call_count && error->len == 0; i++) {
        const struct kw_command *cmd = facts->calls[i].cmd;
        if (cmd && cmd->traits & KW_TRAIT_UNROUTED) (void)kw_keyless_route(worker, cmd, true, error);
    }
}

/* Returns true after sending that error. */
static bool rejects_commands(struct kw_session *session, const struct kw_script_facts *facts) {
    struct kw_str error = {0};
    check_commands(session->worker, facts, &error);
    if (error.len == 0) return false;
    kw_scripting_registry_reset(session);
    kw_transaction_mark_dirty(session);
    kw_handler_send_reply(session, &error);
    kw_str_deinit(&error);
    return true;
}

/* A script without keys runs on any node, but is never resent. So a PING first finds a responsive one. */
static bool awaits_responsive_node(struct kw_session *session) {
    struct kw_pipeline *pipeline = &session->pipeline;
    if (session->transaction || pipeline->queue_head || pipeline->awaited_shards) return false;
    pipeline->lacks_shards = kw_route_is_untested(session->worker);
    return kw_handler_awaits_shards(session);
}

static enum kw_script_readiness prepare_call(struct kw_call *call) {
    struct kw_session *session = call->session;
    size_t key_count = count_keys(call);
    if (key_count == 0 && awaits_responsive_node(session)) return KW_SCRIPT_WAITING;
    const struct kw_arg *argv = call->argv;
    size_t argc = call->argc;
    struct kw_worker *worker = session->worker;
    struct kw_script_cache *cache = worker->scripts.cache;
    bool has_text = call->cmd->traits & KW_TRAIT_SCRIPT_TEXT, has_digest = call->cmd->traits & KW_TRAIT_SCRIPT_DIGEST;
    KW_ASSERT(argv[1].data || !has_text);
    if (key_count == 0 && !kw_script_calls_numkeys_is_valid(&argv[2], argc)) return KW_SCRIPT_READY; /* it cannot run */
    struct kw_script *script = has_text       ? take_text(session, argv[1])
                               : has_digest   ? take_digest(session, argv[1])
                               : argv[1].data ? kw_script_of_function(cache, argv[1])
                                              : NULL;
    bool is_known = has_text || (script && kw_script_is_loaded(cache, script));
    const struct kw_script_facts *facts = is_known ? kw_script_get_facts(script) : NULL;
    bool is_plain = facts && !script->is_function && !session->pipeline.ns && !session->user->restricts_scripts;
    if (KW_LIKELY(is_plain && kw_script_needs_no_plan(facts, key_count))) {
        call->script = call->variant = script;
        call->plan.flags = facts->flags;
        call->plan.is_replaced = call->plan.marks_errors = !session->transaction;
        return KW_SCRIPT_READY;
    }
    /* A replay starts over after each wait, so it would fetch forever. Its first run has already looked. */
    if (has_digest && !is_known && needs_fetch(worker, script) && !was_queried(session) && !session->is_replaying)
        return wait_for(session, fetch(worker, script->name));
    if (script && script->is_function) {
        enum kw_script_readiness readiness = kw_scripting_function_list_await(call, is_known);
        if (readiness != KW_SCRIPT_READY) return readiness;
    }
    struct kw_script_plan plan = plan_call(call, script, facts);
    if (facts && rejects_commands(session, facts)) return KW_SCRIPT_REJECTED;
    if (is_known && plan.flags & KW_SCRIPT_UNDECLARED_KEYS && kw_cross_slot_awaits_probe(session))
        return KW_SCRIPT_WAITING;
    call->script = script;
    call->variant = is_known ? script : NULL;
    call->plan = plan;
    return KW_SCRIPT_READY;
}

/* Handles SCRIPT, FUNCTION and other commands that scripts cannot call. */
static enum kw_script_readiness prepare_subcommand(struct kw_session *session, const struct kw_command *cmd,
                                                   const struct kw_arg *argv, size_t argc) {
    if (cmd->traits & KW_TRAIT_SCRIPT_LOAD && argc == 3) return prepare_load(session, &argv[2]);
    if (kw_script_calls_is_flush(cmd, argv, argc)) return prepare_flush(session);
    if (cmd->serving->handler == KW_HANDLER_script_exists) return prepare_exists(session, argv + 2, argc - 2);
    return KW_SCRIPT_READY;
}

enum kw_script_readiness kw_scripting_registry_prepare(struct kw_call *call) {
    struct kw_session *session = call->session;
    kw_script_cache_trim(session->worker->scripts.cache);
    if (kw_command_runs_script(call->cmd)) return prepare_call(call);
    if (!session->transaction) return prepare_subcommand(session, call->cmd, call->argv, call->argc);
    if (call->cmd->traits & KW_TRAIT_SCRIPT_LOAD && call->argc == 3)
        note_queued(session->transaction, kw_script_of_text(session->worker->scripts.cache, call->argv[2]));
    return KW_SCRIPT_READY;
}

void kw_scripting_registry_reset(struct kw_session *session) {
    struct kw_session_cold *cold = session->cold;
    session->pipeline.awaited_shards = false;
    if (!cold) return;
    cold->script_query_done = cold->functions.has_searched = false;
    cold->functions.arrived_us = 0;
}

/* ---- usage reports */

/* Stores the scripts that the service is missing, because it was restored from a backup or had no leader earlier. */
static bool on_reported(void *ctx, const char *reply, size_t len) {
    struct kw_worker *worker = ctx;
    struct kw_script_registry *scripts = scripts_of(worker);
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    for (size_t left = kw_resp_take_array(&reader); left > 0; left--) {
        struct kw_arg digest = kw_resp_take_string(&reader);
        if (digest.len != KW_SHA1_HEX) break;
        char sha1[KW_SHA1_HEX + 1] = "";
        struct kw_str text = {0};
        memcpy(sha1, digest.data, KW_SHA1_HEX);
        if (kw_script_registry_find(scripts, sha1, KW_SHA1_HEX, kw_script_registry_sequence(scripts), &text)) {
            struct kw_arg arg = {text.data ? text.data : "", text.len};
            kw_script_registry_set_shared(scripts, sha1, false);
            if (may_share(worker, &arg)) store(worker, sha1, &arg);
        }
        kw_str_deinit(&text);
    }
    return true;
}

void kw_scripting_registry_tick(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker);
    kw_scripting_function_list_tick(worker);
    if (now_us < worker->scripts.registry->report_us) return;
    worker->scripts.registry->report_us = now_us + REPORT_US;
    struct kw_arg argv[REPORT_MAX + 3] = {{"KEYWAY", 6}, {"SCRIPTS", 7}, {"USED", 4}};
    size_t argc = 3;
    struct kw_script *script;
    TAILQ_FOREACH(script, &worker->scripts.cache->all, link) {
        if (script->is_function || script->stats.calls == script->stats.reported || argc == KW_ARRAY_LEN(argv))
            continue;
        script->stats.reported = script->stats.calls;
        if (kw_script_registry_touch(scripts_of(worker), script->name))
            argv[argc++] = (struct kw_arg){script->name, KW_SHA1_HEX};
    }
    if (argc > 3 && kw_worker_leader(worker))
        kw_service_call_leader(worker->leader, argv, argc, REPORT_MS, on_reported, worker);
}

void kw_scripting_registry_init(struct kw_worker *worker) {
    KW_ASSERT(!worker->scripts.registry);
    worker->scripts.registry = kw_calloc(1, sizeof(*worker->scripts.registry));
    worker->scripts.cache = kw_script_cache_new(scripts_of(worker));
    kw_scripting_function_list_init(worker);
}

void kw_scripting_registry_deinit(struct kw_worker *worker) {
    while (worker->scripts.registry->queries) {
        struct kw_script_query *query = worker->scripts.registry->queries;
        worker->scripts.registry->queries = query->next;
        kw_free(query);
    }
    kw_free(worker->scripts.registry);
    kw_scripting_function_list_deinit(worker);
    kw_script_cache_free(worker->scripts.cache);
}
