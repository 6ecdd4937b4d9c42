/*
 * Stores and fetches script source in the metadata service, and lists functions on the nodes. Any number of sessions
 * can wait for one query. Every query completes, because the client times out (meta/client/meta_client.h).
 *
 * A flush can overtake a store that is in flight. That script is deleted as soon as its write completes, and until then
 * this proxy does not acknowledge the flush (proxy/meta/sync.c).
 */
#include "proxy/scripting/registry.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/script.h"
#include "lua/library/library.h"
#include "lua/registry/script_calls.h"
#include "lua/registry/script_registry.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/dispatch/keyless.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/meta/service_call.h"
#include "proxy/order/gate.h"
#include "proxy/request/route/route.h"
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
    ABSENT_US = 100 * 1000, /* negative cache TTL for an unknown script */
    DOWN_US = 1000 * 1000,  /* negative cache TTL after an error */
    REPORT_US = 30 * 1000 * 1000,
    REPORT_MAX = 1000,
    SHARED_MAX = 512 * 1024, /* largest script to store, in bytes */
    EXISTS_MAX = 16,         /* maximum digests that one SCRIPT EXISTS looks up in the service */
    /*
     * Token bucket for stores. Some applications generate a new script for every EVAL, and each store is a Raft write.
     */
    STORES_BURST = 200,
    STORE_INTERVAL_US = 50 * 1000,
    FUNCTIONS_US = 100 * 1000, /* TTL of the cached function list */
    REFRESH_US = 80 * 1000,    /* a call that finds the list this old has it refreshed in the background */
    CHANGING_US = 1000 * 1000, /* the cache is bypassed for this long after a local change */
};

enum query_kind { QUERY_FETCH, QUERY_STORE, QUERY_FLUSH, QUERY_FUNCTIONS, QUERY_ABANDONED };

struct kw_script_query {
    struct kw_script_query *next;
    struct kw_worker *worker;
    struct kw_session *waiting; /* linked through cold->script_next */
    enum query_kind kind;
    uint64_t generation; /* registry generation when the query was sent */
    char sha1[KW_SHA1_HEX + 1];
    /* QUERY_FUNCTIONS tries the shard of `slot`, and then each shard in order, until one has the function `name`. */
    struct kw_internal_call call;
    struct kw_str name;      /* owned */
    int slot;                /* of the call's first key, or -1 */
    unsigned shard;          /* the next one to try */
    uint64_t sent_us, pause; /* `pause` is from current_pause() */
};

struct kw_scripting_registry {
    struct kw_script_query *queries; /* owned list of the queries in flight */
    uint64_t store_bucket_us;        /* rate limit for storing the scripts of EVAL in the metadata service */
    uint64_t report_us;              /* when to report the scripts in use next */
    uint64_t functions_us;           /* when the list of functions was requested */
    uint64_t functions_pause;        /* current_pause() at that time */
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
    struct kw_session_cold *cold = kw_session_cold(session);
    KW_ASSERT(!cold->script_query);
    cold->script_query = query;
    cold->script_next = query->waiting;
    query->waiting = session;
    session->wait_script = true;
    return KW_SCRIPT_WAITING;
}

/* Unless the query `is_done`, its waiters send another. If `error` (static) is set, their commands fail with it. */
static void resume_waiters(struct kw_script_query *query, bool is_done, const char *error) {
    /* This may run from a timer, so keep the loop from blocking until the next event. */
    if (query->waiting) kw_worker_wake(query->worker);
    while (query->waiting) {
        struct kw_session *session = query->waiting;
        query->waiting = session->cold->script_next;
        session->cold->script_query = NULL;
        session->cold->script_query_done = is_done;
        session->cold->script_error = error;
        session->wait_script = false;
        kw_session_resume(session);
    }
}

/* Frees the query and resumes its waiters. */
static void finish(struct kw_script_query *query, const char *error) {
    struct kw_script_query **at = &query->worker->scripts.registry->queries;
    while (*at != query) at = &(*at)->next;
    *at = query->next;
    resume_waiters(query, true, error);
    kw_str_deinit(&query->name);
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
    } else {
        struct kw_script *script = kw_script_of_digest(worker->scripts.cache, kw_arg_of(query->sha1));
        script->is_absent = reply[0] != '-';
        script->fetch_after_us = kw_worker_now_us(worker) + (script->is_absent ? ABSENT_US : DOWN_US);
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

/* ---- listing function libraries */

/* Identifies the CLIENT PAUSE that is in effect by its deadline. Returns 0 if there is none. */
static uint64_t current_pause(struct kw_worker *worker) {
    uint64_t end_us = atomic_load(&worker->alert->pause_end_us);
    return end_us > kw_worker_now_us(worker) ? end_us : 0;
}

static size_t count_keys(const struct kw_call *call) {
    long long count;
    return kw_arg_int(&call->argv[2], &count) && count > 0 && (size_t)count <= call->argc - 3 ? (size_t)count : 0;
}

/* Returns the slot of the call's first key, or -1. */
static int first_slot(const struct kw_call *call) {
    if (count_keys(call) == 0 || !call->argv[3].data) return -1;
    struct kw_str stored = {0};
    kw_namespace_append_stored(kw_namespace_get(call->session->pipeline.ns), &call->argv[3], &stored);
    int slot = (int)kw_slot_of_key(stored.len ? stored.data : "", stored.len);
    kw_str_deinit(&stored);
    return slot;
}

static struct kw_node *owner_of(const struct kw_worker *worker, int slot) {
    return slot < 0 ? NULL : kw_worker_owner(worker, (unsigned)slot);
}

/* Returns the node whose list the query is waiting for, or NULL. */
static struct kw_node *queried_node(const struct kw_script_query *query) {
    bool more;
    if (query->shard == 0) return owner_of(query->worker, query->slot);
    return kw_keyspace_scan_nth_shard(query->worker, query->shard - 1, &more);
}

/* Returns false if the node is NULL or unreachable. */
static bool query_node(struct kw_script_query *query, struct kw_node *node) {
    if (!node || node->failed || query->worker->stopping || kw_node_is_avoided(node)) return false;
    struct kw_link *link = kw_link_pool_pick(node, KW_LINK_ADMIN, 0);
    return link && kw_internal_request_call(link, &query->call, "FUNCTION LIST WITHCODE") == 0;
}

/* Returns false if no reachable shard is left. */
static bool query_next_shard(struct kw_script_query *query) {
    struct kw_node *node;
    bool more;
    while (!query->worker->stopping && (node = kw_keyspace_scan_nth_shard(query->worker, query->shard++, &more))) {
        if (query_node(query, node)) return true;
    }
    return false;
}

static void on_listed(struct kw_internal_call *own, char *text, size_t len) {
    struct kw_script_query *query = KW_CONTAINER_OF(own, struct kw_script_query, call);
    struct kw_worker *worker = query->worker;
    struct kw_functions *functions = text ? kw_functions_new(text, len) : NULL;
    bool done = kw_functions_code(functions, &(struct kw_arg){query->name.data, query->name.len}).data ||
                !query_next_shard(query);
    kw_free(text);
    if (done && functions && query->sent_us >= worker->scripts.registry->functions_us) {
        kw_script_cache_set_functions(worker->scripts.cache, functions);
        worker->scripts.registry->functions_us = query->sent_us;
        worker->scripts.registry->functions_pause = query->pause;
    } else {
        kw_functions_free(functions);
    }
    if (done) finish(query, NULL);
}

/* Returns a query in flight that has started with the same shard, or NULL. */
static struct kw_script_query *find_listing(const struct kw_worker *worker, int slot) {
    for (struct kw_script_query *query = worker->scripts.registry->queries; query; query = query->next) {
        if (query->kind == QUERY_FUNCTIONS && owner_of(worker, query->slot) == owner_of(worker, slot)) return query;
    }
    return NULL;
}

/*
 * Starts with the call's own shard. Otherwise, each slow command on one shard would delay the function calls of all
 * shards. Returns NULL if no shard is reachable.
 */
static struct kw_script_query *list_functions(struct kw_worker *worker, const struct kw_arg *name, int slot) {
    struct kw_script_query *query = add_query(worker, QUERY_FUNCTIONS, "");
    query->call.on_reply = on_listed;
    query->slot = slot;
    query->sent_us = kw_worker_now_us(worker);
    query->pause = current_pause(worker);
    kw_str_append(&query->name, name->data, name->len);
    if (query_node(query, owner_of(worker, slot)) || query_next_shard(query)) return query;
    finish(query, NULL);
    return NULL;
}

/* Stops waiting for the function lists of unresponsive shards. */
static void abandon_stalled_queries(struct kw_worker *worker) {
    for (struct kw_script_query *query = worker->scripts.registry->queries; query; query = query->next) {
        struct kw_node *node = query->kind == QUERY_FUNCTIONS ? queried_node(query) : NULL;
        if (!node || !kw_node_is_avoided(node)) continue;
        query->kind = QUERY_ABANDONED;
        resume_waiters(query, false, NULL);
    }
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
static struct kw_script_plan plan_call(const struct kw_call *call, const struct kw_script *script,
                                       const struct kw_script_facts *facts) {
    const struct kw_session *session = call->session;
    const struct kw_worker *worker = session->worker;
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
        .is_built_in = is_function && kw_library_has(&argv[1]),
        .crosses_slots = is_function && facts && facts->flags & KW_SCRIPT_UNDECLARED_KEYS &&
                         kw_functions_has_flag(worker->scripts.cache, &argv[1], "allow-cross-slot-keys"),
        .is_fenced = kw_transaction_is_fenced(session),
        .is_queued = session->transaction != NULL,
        .needs_keys = session->pipeline.tracking,
        .may_exist = is_function ? !worker->scripts.registry->functions_us
                                 : script && !script->is_absent && worker->server->meta_sync,
        .has_module = kw_key_locks_have_module(worker),
        .lacks_module = kw_key_locks_lack_module(worker),
    });
}

/*
 * Returns true if the call depends on the list of functions. A native call does too, because another proxy can replace
 * its library with one that must run as a script. Only a built-in function is known without the list.
 */
static bool needs_functions(const struct kw_call *call, const struct kw_script_plan *plan) {
    struct kw_session *session = call->session;
    const struct kw_namespace *ns = kw_namespace_get(session->pipeline.ns);
    if (!kw_library_has(&call->argv[1])) return true;
    if (plan->is_replaced || plan->may_leave_slot || kw_transaction_is_fenced(session)) return true;
    if (ns && kw_namespace_is_single_slot(ns)) return false;
    struct kw_plan keys;
    kw_planner_plan(session->worker->planner, call->cmd, call->argv, call->argc, &keys);
    return session->transaction || keys.cross_slot;
}

/*
 * Returns true if the call must wait for a newer list of functions.
 *
 * A function's flags decide whether CLIENT PAUSE WRITE delays FCALL. FUNCTION LOAD is paused too, so only a list from
 * the same pause can be trusted for that. A transaction can outlast the pause, so its calls always count as writes.
 */
static bool awaits_functions(struct kw_call *call, const struct kw_script_plan *plan, bool is_known) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    const struct kw_scripting_registry *registry = worker->scripts.registry;
    const struct kw_arg *name = &call->argv[1];
    uint64_t pause = call->cmd->flags & KW_CMD_READONLY || session->transaction ? 0 : current_pause(worker);
    bool is_from_pause = pause && pause == registry->functions_pause;
    call->is_read_only_function = is_from_pause && kw_functions_has_flag(worker->scripts.cache, name, "no-writes");
    if (was_queried(session)) return false;
    if (!pause && !needs_functions(call, plan)) return false;

    uint64_t age_us = kw_worker_now_us(worker) - registry->functions_us;
    bool is_fresh = age_us < FUNCTIONS_US && (!pause || is_from_pause);
    is_known = is_known && registry->functions_us > worker->server->functions_changed_us + CHANGING_US;
    if (is_known && is_fresh) {
        bool needs_refresh = age_us >= REFRESH_US && !find_query(worker, QUERY_FUNCTIONS, "");
        if (needs_refresh) (void)list_functions(worker, name, first_slot(call));
        return false;
    }
    if (kw_order_gate_awaits_earlier(&session->pipeline)) return true; /* FUNCTION LOAD may be in flight */
    session->pipeline.lacks_shards = worker->routes.home_slot < 0 && !session->pipeline.awaited_shards;
    if (kw_handler_awaits_shards(session)) return true;
    int slot = first_slot(call);
    struct kw_script_query *query = is_known ? find_listing(worker, slot) : NULL;
    if (!query || (pause && query->pause != pause)) query = list_functions(worker, name, slot);
    return query && wait_for(session, query) == KW_SCRIPT_WAITING;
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

static struct kw_script *take_text(const struct kw_session *session, const struct kw_arg *argv, size_t argc) {
    struct kw_worker *worker = session->worker;
    struct kw_script *script = kw_script_of_text(worker->scripts.cache, argv[1]);
    if (session->transaction) note_queued(session->transaction, script);
    if (!session->transaction && kw_script_calls_numkeys_is_valid(&argv[2], argc) &&
        kw_script_load(worker->scripts.cache, script) && may_share(worker, &script->text) && take_store_token(worker))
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
    struct kw_script *script = has_text       ? take_text(session, argv, argc)
                               : has_digest   ? take_digest(session, argv[1])
                               : argv[1].data ? kw_script_of_function(cache, argv[1])
                                              : NULL;
    bool is_known = has_text || (script && kw_script_is_loaded(cache, script));
    const struct kw_script_facts *facts = is_known ? kw_script_get_facts(script) : NULL;
    bool is_plain = facts && !script->is_function && !session->pipeline.ns && !session->user->restricts_scripts;
    if (KW_LIKELY(is_plain && kw_script_needs_no_plan(facts, key_count))) {
        call->script = call->variant = script;
        call->plan.flags = facts->flags;
        return KW_SCRIPT_READY;
    }
    if (has_digest && !is_known && needs_fetch(worker, script) && !was_queried(session))
        return wait_for(session, fetch(worker, script->name));
    struct kw_script_plan plan = plan_call(call, script, facts);
    if (script && script->is_function && awaits_functions(call, &plan, is_known)) return KW_SCRIPT_WAITING;
    if (facts && rejects_commands(session, facts)) return KW_SCRIPT_REJECTED;
    if (is_known && plan.flags & KW_SCRIPT_UNDECLARED_KEYS && kw_cross_slot_awaits_probe(session))
        return KW_SCRIPT_WAITING;
    call->script = script;
    call->variant = is_known ? script : NULL;
    call->plan = plan;
    return KW_SCRIPT_READY;
}

/* A variable can be a harmless cache, so the library is not rejected. */
static void warn_about_state(struct kw_arg library) {
    enum { FIRST_LINE_MAX = 100 };
    static struct kw_log_limit limit;
    struct kw_script_facts facts;
    if (kw_arg_equals(library, kw_lua_library)) return; /* the built-in one fills its tables only while it loads */
    kw_script_facts_init(&facts, library, true);
    if (facts.flags & KW_SCRIPT_KEEPS_STATE) {
        struct kw_arg first_line = kw_arg_cut(&library, '\n');
        if (first_line.len > FIRST_LINE_MAX) first_line.len = FIRST_LINE_MAX;
        kw_log_limited(
            &limit, KW_LOG_WARNING,
            "The function library '%.*s' changes its own variables. Each shard has separate values, and many "
            "calls reset them, so a counter or flag there gives wrong results. Keep such state in keys. See "
            "docs/develop/scripts.md.",
            KW_ARG(first_line));
    }
    kw_script_facts_deinit(&facts);
}

/* Handles SCRIPT, FUNCTION and other commands that scripts cannot call. */
static enum kw_script_readiness prepare_subcommand(struct kw_session *session, const struct kw_command *cmd,
                                                   const struct kw_arg *argv, size_t argc) {
    if (cmd->parent && cmd->flags & KW_CMD_WRITE) { /* FUNCTION LOAD, DELETE and similar */
        session->worker->server->functions_changed_us = kw_worker_now_us(session->worker);
    }
    if (strcmp(cmd->name, "function|load") == 0 && argv[argc - 1].data) warn_about_state(argv[argc - 1]);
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
    if (session->cold) session->cold->script_query_done = false;
    session->pipeline.awaited_shards = false;
}

void kw_scripting_registry_cancel(struct kw_session *session) {
    struct kw_session_cold *cold = session->cold;
    if (!cold || !cold->script_query) return;
    struct kw_session **at = &cold->script_query->waiting;
    while (*at != session) at = &(*at)->cold->script_next;
    *at = cold->script_next;
    cold->script_query = NULL;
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
    abandon_stalled_queries(worker);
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
}

void kw_scripting_registry_deinit(struct kw_worker *worker) {
    while (worker->scripts.registry->queries) {
        struct kw_script_query *query = worker->scripts.registry->queries;
        worker->scripts.registry->queries = query->next;
        kw_str_deinit(&query->name);
        kw_free(query);
    }
    kw_free(worker->scripts.registry);
    kw_script_cache_free(worker->scripts.cache);
}
