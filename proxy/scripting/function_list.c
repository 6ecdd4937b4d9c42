/*
 * A listing asks the shard of the call's first key, and then each shard in order, until one has the function.
 * Otherwise, each slow command on one shard would delay the calls of all shards. Any number of sessions can wait for
 * it.
 *
 * A node with the module is first asked for its stamp (module/proxies/library_stamp.h). If its libraries have been
 * listed under that stamp, they are unchanged, and the lease is renewed without another list.
 *
 * A shard can lack a library, for example if another tool has added it. Its calls work nevertheless. It gets the
 * libraries too, because it may become the last shard that could keep them.
 */
#include "proxy/scripting/function_list.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/node_error.h"
#include "cluster/slot.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/order/gate.h"
#include "proxy/scripting/waiters.h"
#include "proxy/session/handler.h"
#include "proxy/session/transaction.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link_internal.h"

enum {
    REFRESH_US = 80 * 1000, /* a call that finds the list this old has it refreshed in the background */
    /* FUNCTION DELETE reaches the shards at different times. Copying at once could bring its library back. */
    REPAIR_DELAY_US = 1000 * 1000,
    OUTAGE_GAP_US = 1000 * 1000, /* failures that are further apart belong to different outages */
    STAMPS_MAX = 1024,
};

struct listing {
    struct listing *next;
    struct kw_worker *worker;
    struct kw_scripting_waiters waiters;
    struct kw_internal_call call;
    struct kw_str name;           /* owned; of the function */
    int slot;                     /* of the call's first key, or -1 */
    unsigned shard;               /* the next one to try */
    uint64_t sent_us, pause;      /* `pause` is from current_pause() */
    struct kw_functions *list;    /* owned; the one with the function, or else the longest so far */
    long long stamp, asked_stamp; /* of that shard, and of the one that is being asked; 0 if they have none */
    bool is_search;               /* the worker's list lacks the function, so no stamp can replace the list */
    bool is_renewed;              /* a stamp has confirmed the worker's list */
    bool has_missed;              /* a shard's list lacks the function */
    bool repairs, is_abandoned;
};

struct kw_scripting_function_list {
    struct listing *listings; /* owned; those in flight */
    uint64_t sent_us, pause;  /* of the listing that the script cache has; 0 if there is none */
    struct kw_str stamps;     /* owned array of long long; those under which nodes have had the same libraries */
    struct {
        struct kw_scripting_waiters waiters; /* they try again at the next tick */
        struct kw_str error;                 /* owned; a node's reply to the last listing, or empty */
        uint64_t first_us, last_us;          /* 0 after a success */
    } failure;
    struct {
        struct kw_str name; /* owned */
        int slot;
        uint64_t due_us; /* 0 if no shard seems to lack that function */
    } repair;
    struct {
        uint64_t sum, since_us; /* of the stamps of all shards, and when it was first seen */
    } unchanged;
};

/* Identifies the CLIENT PAUSE that is in effect by its deadline. Returns 0 if there is none. */
static uint64_t current_pause(struct kw_worker *worker) {
    uint64_t end_us = atomic_load(&worker->alert->pause_end_us);
    return end_us > kw_worker_now_us(worker) ? end_us : 0;
}

static bool is_valid_at(uint64_t sent_us, uint64_t at_us) {
    return sent_us && sent_us + KW_FUNCTION_LEASE_US > at_us;
}

static struct kw_node *owner_of(const struct kw_worker *worker, int slot) {
    return slot < 0 ? NULL : kw_worker_owner(worker, (unsigned)slot);
}

/* ---- Repairs */

static void on_copied(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len KW_UNUSED) {
    static struct kw_log_limit limit;
    if (text[0] == '-' || !link->node) return;
    kw_log_limited(&limit, KW_LOG_NOTICE, "Copied missing function libraries to node %s from another shard.",
                   link->node->addr);
}

/* Without REPLACE, a node keeps the libraries that it has. */
static void copy_libraries(struct kw_worker *worker, const struct kw_functions *list) {
    static const struct kw_reply_handler handler = {.reply = on_copied};
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        struct kw_link *link = node->serves_slots && !node->failed ? kw_link_pool_pick(node, KW_LINK_ADMIN, 0) : NULL;
        for (size_t i = 0; link && i < kw_functions_library_count(list); i++) {
            struct kw_arg code = kw_functions_library(list, i);
            (void)kw_internal_request_send(link, &handler, "FUNCTION LOAD %.*s", KW_ARG(code));
        }
    }
}

static void note_missing(const struct listing *listing) {
    struct kw_scripting_function_list *state = listing->worker->scripts.functions;
    if (listing->repairs) {
        copy_libraries(listing->worker, listing->list);
    } else if (!state->repair.due_us) {
        kw_str_set(&state->repair.name, listing->name.data, listing->name.len);
        state->repair.slot = listing->slot;
        state->repair.due_us = kw_worker_now_us(listing->worker) + REPAIR_DELAY_US;
    }
}

/* ---- Listings */

static void listing_free(struct listing *listing) {
    kw_functions_free(listing->list);
    kw_str_deinit(&listing->name);
    kw_free(listing);
}

static bool has_stamp(const struct kw_scripting_function_list *state, long long stamp) {
    const long long *stamps = (const long long *)state->stamps.data;
    for (size_t i = 0; i < state->stamps.len / sizeof(*stamps); i++)
        if (stamps[i] == stamp) return true;
    return false;
}

static void take_list(struct listing *listing) {
    struct kw_scripting_function_list *state = listing->worker->scripts.functions;
    struct kw_script_cache *cache = listing->worker->scripts.cache;
    uint64_t version = cache->functions_version;
    kw_script_cache_set_functions(cache, listing->list);
    listing->list = NULL;
    if (version != cache->functions_version || state->stamps.len == STAMPS_MAX * sizeof(listing->stamp))
        kw_str_clear(&state->stamps);
    if (listing->stamp && !has_stamp(state, listing->stamp))
        kw_str_append(&state->stamps, &listing->stamp, sizeof(listing->stamp));
}

static void finish(struct listing *listing) {
    struct kw_scripting_function_list *state = listing->worker->scripts.functions;
    struct listing **at = &state->listings;
    while (*at != listing) at = &(*at)->next;
    *at = listing->next;
    if ((listing->list || listing->is_renewed) && listing->sent_us >= state->sent_us) {
        if (!listing->is_renewed) take_list(listing);
        state->sent_us = listing->sent_us;
        state->pause = listing->pause;
        state->failure.first_us = state->failure.last_us = 0;
    }
    kw_scripting_waiters_resume(&listing->waiters, true, NULL);
    listing_free(listing);
}

static void on_stamp(struct kw_link *link, struct kw_request *req, const char *text, size_t len);
static void on_probed(struct kw_link *link, struct kw_request *req, const char *text, size_t len);
static void on_query_lost(struct kw_link *link, struct kw_request *req, bool sent);

static bool ask_for_list(struct listing *listing, struct kw_link *link) {
    return kw_internal_request_call(link, &listing->call, "FUNCTION LIST WITHCODE") == 0;
}

/*
 * Returns false if the node is NULL or unreachable.
 *
 * A node that pauses writes still lists a library whose deletion is waiting there. A repair therefore first deletes a
 * name that no library can have, which waits behind that deletion.
 */
static bool ask_node(struct listing *listing, struct kw_node *node) {
    static const struct kw_reply_handler stamp = {.reply = on_stamp, .lost = on_query_lost};
    static const struct kw_reply_handler probe = {.reply = on_probed, .lost = on_query_lost};
    if (!node || node->failed || listing->worker->stopping || kw_node_is_avoided(node)) return false;
    struct kw_link *link = kw_link_pool_pick(node, KW_LINK_ADMIN, 0);
    if (!link) return false;
    listing->asked_stamp = 0;
    if (!listing->repairs && !kw_key_locks_have_module(listing->worker)) return ask_for_list(listing, link);
    int error = listing->repairs ? kw_internal_request_send(link, &probe, "FUNCTION DELETE -")
                                 : kw_internal_request_send(link, &stamp, "KW.LIBRARIES");
    if (error) return false;
    link->tail->internal.context = listing;
    return true;
}

/* Returns false if no reachable shard is left. */
static bool ask_next_shard(struct listing *listing) {
    bool more;
    while (!listing->worker->stopping) {
        struct kw_node *node = kw_keyspace_scan_nth_shard(listing->worker, listing->shard++, &more);
        if (!node) break;
        if (ask_node(listing, node)) return true;
    }
    return false;
}

static void on_query_lost(struct kw_link *link KW_UNUSED, struct kw_request *req, bool sent KW_UNUSED) {
    struct listing *listing = req->internal.context;
    if (!ask_next_shard(listing)) finish(listing);
}

static void on_probed(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    static const char missing[] = "Library not found";
    bool has_run = memmem(text, len, missing, strlen(missing)) != NULL;
    if (!has_run || kw_link_is_closing(link) || !ask_for_list(req->internal.context, link))
        on_query_lost(link, req, true);
}

static void on_stamp(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct listing *listing = req->internal.context;
    struct kw_scripting_function_list *state = listing->worker->scripts.functions;
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    listing->asked_stamp = kw_resp_take_integer(&reader);
    bool needs_list = listing->is_search || listing->has_missed;
    listing->is_renewed = !needs_list && listing->asked_stamp && has_stamp(state, listing->asked_stamp);
    bool is_stalled = kw_node_error_has(text, len, KW_NODE_ERROR_STALLED);
    if (is_stalled) kw_str_set(&state->failure.error, text, len);
    if (listing->is_renewed)
        finish(listing);
    else if (is_stalled || kw_link_is_closing(link) || !ask_for_list(listing, link))
        on_query_lost(link, req, true);
}

static void on_listed(struct kw_internal_call *call, char *text, size_t len) {
    struct listing *listing = KW_CONTAINER_OF(call, struct listing, call);
    struct kw_worker *worker = listing->worker;
    struct kw_functions *list = text ? kw_functions_new(text, len) : NULL;
    bool is_found = kw_functions_code(list, &(struct kw_arg){listing->name.data, listing->name.len}).data != NULL;
    if (text && text[0] == '-') kw_str_set(&worker->scripts.functions->failure.error, text, len);
    kw_free(text);
    listing->has_missed |= list && !is_found;
    worker->scripts.runner_losses += list && !kw_functions_have_runner(list);
    bool is_better = list && (is_found || !listing->list ||
                              kw_functions_library_count(list) > kw_functions_library_count(listing->list));
    kw_functions_free(is_better ? listing->list : list);
    if (is_better) {
        listing->list = list;
        listing->stamp = listing->asked_stamp;
    }
    if (is_found && listing->has_missed) note_missing(listing);
    if (is_found || !ask_next_shard(listing)) finish(listing);
}

/* Returns NULL if no shard is reachable. */
static struct listing *start(struct kw_worker *worker, struct kw_arg name, int slot) {
    struct kw_scripting_function_list *state = worker->scripts.functions;
    struct listing *listing = kw_malloc(sizeof(*listing));
    *listing = (struct listing){.next = state->listings,
                                .worker = worker,
                                .call.on_reply = on_listed,
                                .slot = slot,
                                .is_search = !kw_functions_name(worker->scripts.cache->functions, &name).data,
                                .sent_us = kw_clock_us(),
                                .pause = current_pause(worker)};
    state->listings = listing;
    kw_str_clear(&state->failure.error);
    kw_str_set(&listing->name, name.data, name.len);
    if (ask_node(listing, owner_of(worker, slot)) || ask_next_shard(listing)) return listing;
    finish(listing);
    return NULL;
}

/* Returns a listing in flight that has started with the same shard, and whose result is valid at that time, or NULL. */
static struct listing *find_listing(const struct kw_worker *worker, int slot, uint64_t at_us) {
    for (struct listing *listing = worker->scripts.functions->listings; listing; listing = listing->next) {
        bool is_useful = !listing->is_abandoned && is_valid_at(listing->sent_us, at_us);
        if (is_useful && owner_of(worker, listing->slot) == owner_of(worker, slot)) return listing;
    }
    return NULL;
}

/* Returns the node whose list is awaited, or NULL. */
static struct kw_node *asked_node(const struct listing *listing) {
    bool more;
    if (listing->shard == 0) return owner_of(listing->worker, listing->slot);
    return kw_keyspace_scan_nth_shard(listing->worker, listing->shard - 1, &more);
}

void kw_scripting_function_list_tick(struct kw_worker *worker) {
    struct kw_scripting_function_list *state = worker->scripts.functions;
    for (struct listing *listing = state->listings; listing; listing = listing->next) {
        struct kw_node *node = listing->is_abandoned ? NULL : asked_node(listing);
        if (!node || !kw_node_is_avoided(node)) continue;
        listing->is_abandoned = true;
        kw_scripting_waiters_resume(&listing->waiters, false, NULL);
    }
    kw_scripting_waiters_resume(&state->failure.waiters, false, NULL);
    if (!state->repair.due_us || kw_worker_now_us(worker) < state->repair.due_us) return;
    state->repair.due_us = 0;
    struct kw_arg name = {state->repair.name.data, state->repair.name.len};
    struct listing *listing = start(worker, name, state->repair.slot);
    if (listing) listing->repairs = true;
}

/* ---- Calls */

/* Returns the slot of the call's first key, or -1. */
static int first_slot(const struct kw_call *call) {
    if (call->argc < 4 || kw_arg_equals(call->argv[2], "0") || !call->argv[3].data) return -1;
    struct kw_str stored = {0};
    kw_namespace_append_stored(kw_namespace_get(call->session->pipeline.ns), &call->argv[3], &stored);
    int slot = (int)kw_slot_of_key(stored.len ? stored.data : "", stored.len);
    kw_str_deinit(&stored);
    return slot;
}

/* Returns how long a call waits for a shard, after the last listing has failed with this error or none. */
static uint64_t patience_us(const struct kw_worker *worker, const struct kw_str *error) {
    if (error->len == 0) return kw_request_timeout_us(worker);
    if (kw_resp_is_error(error->data, error->len, "BUSY")) return kw_server_limits(worker->server)->busy_threshold_us;
    return kw_node_error_has(error->data, error->len, KW_NODE_ERROR_RETRY) ? kw_request_timeout_us(worker) : 0;
}

/* The time counts from the start of the outage. Otherwise, each call of a pipeline would wait for all of it in turn. */
static enum kw_script_readiness await_shard(const struct kw_call *call) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    struct kw_scripting_function_list *state = worker->scripts.functions;
    uint64_t now_us = kw_clock_us();
    if (!state->failure.last_us || now_us > state->failure.last_us + OUTAGE_GAP_US)
        state->failure.first_us = session->cold->functions.arrived_us;
    state->failure.last_us = now_us;
    if (!worker->stopping && now_us < state->failure.first_us + patience_us(worker, &state->failure.error)) {
        kw_scripting_waiters_add(&state->failure.waiters, session);
        return KW_SCRIPT_WAITING;
    }
    struct kw_str error = {0};
    if (state->failure.error.len)
        kw_str_append(&error, state->failure.error.data, state->failure.error.len);
    else
        kw_str_resp_error(&error, "CLUSTERDOWN No shard is available to list its functions. The function did not run.");
    kw_scripting_registry_reset(session);
    kw_transaction_mark_dirty(session);
    kw_handler_send_reply(session, &error);
    kw_str_deinit(&error);
    return KW_SCRIPT_REJECTED;
}

static void note_queued(struct kw_transaction *txn, uint64_t version) {
    txn->functions_version = !txn->functions_version || txn->functions_version == version ? version : UINT64_MAX;
}

static void refresh_early(const struct kw_call *call, uint64_t now_us) {
    struct kw_worker *worker = call->session->worker;
    const struct kw_scripting_function_list *state = worker->scripts.functions;
    if (now_us < state->sent_us + REFRESH_US) return;
    const struct listing *latest = state->listings;
    if (!latest || latest->is_abandoned || now_us >= latest->sent_us + REFRESH_US)
        (void)start(worker, call->argv[1], first_slot(call));
}

/*
 * A function's flags decide whether CLIENT PAUSE WRITE delays FCALL. FUNCTION LOAD is paused too, so only a list from
 * the same pause can be trusted for that. A transaction can outlast the pause, so its calls always count as writes.
 */
enum kw_script_readiness kw_scripting_function_list_await(struct kw_call *call, bool is_known) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    const struct kw_scripting_function_list *state = worker->scripts.functions;
    struct kw_session_functions *wait = &kw_session_cold(session)->functions;
    if (wait->has_changed && !session->is_replaying) {
        if (kw_order_gate_awaits_earlier(&session->pipeline)) return KW_SCRIPT_WAITING;
        wait->has_changed = false;
    }
    /* The event loop's time can precede the call's arrival by any amount. */
    if (!wait->arrived_us) wait->arrived_us = kw_clock_us();
    /* A replay starts over after each wait, so all of its calls must accept one list. */
    uint64_t at_us = session->is_replaying ? wait->executed_us : wait->arrived_us;
    bool has_waited = session->cold->script_query_done, is_valid = is_valid_at(state->sent_us, at_us);
    uint64_t pause = call->cmd->flags & KW_CMD_READONLY || session->transaction ? 0 : current_pause(worker);
    bool is_from_pause = pause && pause == state->pause;
    bool must_search = !is_known && !session->is_replaying && !(wait->has_searched && has_waited);
    if (is_valid && !must_search && (!pause || is_from_pause || has_waited)) {
        call->is_read_only_function =
            is_from_pause && kw_functions_flags(worker->scripts.cache, &call->argv[1]) & KW_FUNCTION_NO_WRITES;
        if (session->transaction) note_queued(session->transaction, worker->scripts.cache->functions_version);
        if (is_known) refresh_early(call, wait->arrived_us);
        return KW_SCRIPT_READY;
    }
    if (has_waited && !is_valid) return await_shard(call);
    int slot = first_slot(call);
    struct listing *listing = is_known ? find_listing(worker, slot, at_us) : NULL;
    if (!listing || (pause && listing->pause != pause)) {
        listing = start(worker, call->argv[1], slot);
        wait->has_searched = true;
    }
    if (!listing) return await_shard(call);
    kw_scripting_waiters_add(&listing->waiters, session);
    return KW_SCRIPT_WAITING;
}

void kw_scripting_function_list_note_change(struct kw_session *session) {
    kw_session_cold(session)->functions.has_changed = true;
}

uint64_t kw_scripting_function_list_age_us(struct kw_worker *worker, uint64_t stamps) {
    struct kw_scripting_function_list *state = worker->scripts.functions;
    uint64_t now_us = kw_clock_us();
    if (!state->unchanged.since_us || state->unchanged.sum != stamps) state->unchanged.since_us = now_us;
    state->unchanged.sum = stamps;
    return now_us - state->unchanged.since_us;
}

bool kw_scripting_function_list_outdates(struct kw_session *session) {
    const struct kw_worker *worker = session->worker;
    uint64_t version = session->transaction->functions_version;
    if (!version || session->is_replaying) return false;
    uint64_t now_us = session->cold->functions.executed_us = kw_clock_us();
    return version != worker->scripts.cache->functions_version ||
           !is_valid_at(worker->scripts.functions->sent_us, now_us);
}

void kw_scripting_function_list_init(struct kw_worker *worker) {
    worker->scripts.functions = kw_calloc(1, sizeof(*worker->scripts.functions));
}

void kw_scripting_function_list_deinit(struct kw_worker *worker) {
    struct kw_scripting_function_list *state = worker->scripts.functions;
    while (state->listings) {
        struct listing *listing = state->listings;
        state->listings = listing->next;
        listing_free(listing);
    }
    kw_str_deinit(&state->stamps);
    kw_str_deinit(&state->failure.error);
    kw_str_deinit(&state->repair.name);
    kw_free(state);
}
