/* Each thread has its own pointer to the families, so they never change in the middle of a command. */
#include "proxy/families/switch.h"

#include "base/alloc.h"
#include "base/clock.h"
#include "base/family_patterns.h"
#include "base/log.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/server.h"
#include "proxy/core/slot_history.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"
#include "proxy/tracking/tracking.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/link_internal.h"

enum { KEPT_MS = 60 * 1000, POLL_US = 1000 * 1000, RESUBSCRIBE_MS = 1000 };

struct kw_family_version {
    struct kw_families *families;    /* owned */
    struct kw_family_version *older; /* owned; a request that spans the switch may still read it */
    uint64_t since_ms;
    uint64_t serial;          /* under which the nodes store them, or 0 */
    uint64_t digest;          /* of their lines, as the nodes store them */
    _Atomic unsigned workers; /* that have yet to switch to it */
};

/* ---- Worker threads */

static void activate(struct kw_worker *worker, const struct kw_family_version *version) {
    kw_namespace_set_families(version->families);
    worker->keyspace.families_serial = version->serial;
    worker->keyspace.families_digest = version->digest;
    worker->routes.keys_moved_us = kw_clock_us();
}

/*
 * CLIENT PAUSE postpones a read after the node has checked its names. A change does not wait for a replica that is no
 * longer in sync. That replica could later apply the change, run the read, and report the moved key as missing. Closing
 * the connection repeats the read with its new names.
 */
static void close_stalled_replica_links(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker);
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        for (struct kw_link *link = node->all, *next; link; link = next) {
            next = link->next;
            bool awaits_reply = link->head && !link->paused && !link->head->delivery.has_started;
            if (kw_link_is_replica(link) && awaits_reply && kw_link_stalled_us(link, now_us) >= KW_UNRESPONSIVE_US)
                kw_link_close(link, "the key families changed while it was unresponsive");
        }
    }
}

static void switch_worker(struct kw_worker *worker, void *ctx) {
    struct kw_family_version *version = ctx;
    bool renames = !kw_family_change_keeps_mapping(kw_namespace_families(), version->families);
    struct kw_session *next;
    activate(worker, version);
    kw_free(worker->keyspace.family_uses); /* the indexes have changed */
    worker->keyspace.family_uses = NULL;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        kw_session_select(session, session->pipeline.database);
        if (!renames) continue;
        if (session->transaction) session->transaction->is_outdated = true;
        kw_order_queue_mark_outdated(&session->pipeline);
        if (session->pipeline.written.ranges)
            kw_written_add_slot(&session->pipeline.written, -1); /* its keys have moved */
        kw_pubsub_rename(session);
    }
    if (renames) kw_tracking_rename_all(worker);
    if (renames) close_stalled_replica_links(worker);
    KW_ASSERT(version->workers > 0);
    version->workers--;
}

void kw_family_switch_start(struct kw_worker *worker) {
    KW_ASSERT(!worker->sessions);
    activate(worker, atomic_load(&worker->server->families));
}

/* ---- The main thread */

static void free_versions(struct kw_family_version *version) {
    for (struct kw_family_version *older; version; version = older) {
        older = version->older;
        kw_families_free(version->families);
        kw_free(version);
    }
}

static void add_version(struct kw_server *server, struct kw_families *families, uint64_t serial, struct kw_arg lines) {
    struct kw_family_version *version = kw_malloc(sizeof(*version));
    if (serial) kw_families_use_nodes(families);
    *version = (struct kw_family_version){
        families, server->families, kw_clock_ms(), serial, kw_family_patterns_digest(lines), server->worker_count};
    kw_namespace_set_families(families);
    kw_slot_history_set_families(server->moves.history, (uint32_t)kw_families_hash(families));
    atomic_store(&server->families, version);
    while (version && (version->workers || kw_clock_ms() - version->since_ms < KEPT_MS)) version = version->older;
    if (!version) return;
    free_versions(version->older);
    version->older = NULL;
}

static void switch_to(struct kw_server *server, const struct kw_stored_families *stored) {
    const struct kw_family_version *current = server->families;
    if (stored->version < server->families_version) return;
    server->families_version = stored->version;
    if (kw_arg_equals(stored->lines, kw_families_text(current->families)) && (current->serial || !stored->is_on_nodes))
        return;
    char error[160], *lines = kw_strndup(stored->lines.data, stored->lines.len);
    struct kw_families *families = kw_families_new(lines, error, sizeof(error));
    kw_free(lines);
    if (!families) {
        kw_log_and_exit(
            "Exiting: cannot read the cluster's key families (%s). Run the same Keyway version as the other proxies.",
            error);
    }
    add_version(server, families, stored->is_on_nodes ? stored->version : 0, stored->lines);
    kw_log(KW_LOG_NOTICE, "Key families updated (%zu active).", kw_families_count(families));
    kw_server_broadcast(server, switch_worker, server->families);
}

static bool has_resubscribed(const struct kw_worker *worker) {
    const struct kw_family_version *version = atomic_load(&worker->server->families);
    return !worker->pubsub || kw_pubsub_feed_all_renamed(worker->pubsub) ||
           kw_clock_ms() - version->since_ms > RESUBSCRIBE_MS;
}

void kw_family_switch_apply(struct kw_server *server, const struct kw_stored_families *stored,
                            void (*done)(void *ctx, bool), void *ctx) {
    switch_to(server, stored);
    kw_server_barrier(server, has_resubscribed, done, ctx);
}

void kw_family_switch_init(struct kw_server *server, const char *lines) {
    KW_ASSERT(!server->families);
    char error[160];
    struct kw_families *families = kw_families_new(lines, error, sizeof(error));
    KW_ASSERT(families); /* the setting was already validated */
    server->has_configured_families = !kw_families_are_empty(families);
    add_version(server, families, 0, kw_arg_of(kw_families_text(families)));
}

void kw_family_switch_deinit(struct kw_server *server) {
    free_versions(server->families);
}

/* ---- Without the metadata service */

struct node_query {
    struct kw_internal_call call;
    struct kw_server *server;
    char *reply; /* owned */
    size_t len;
};

static void apply_reply(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct node_query *query = ctx;
    struct kw_resp_reader reader = kw_resp_reader_over(query->reply, query->len);
    (void)kw_resp_take_array(&reader);
    struct kw_stored_families stored = {.version = (uint64_t)kw_resp_take_integer(&reader), .is_on_nodes = true};
    stored.lines = kw_resp_take_string(&reader);
    if (!reader.failed) switch_to(query->server, &stored);
    kw_free(query->reply);
    kw_free(query);
}

static void on_node_reply(struct kw_internal_call *call, char *text, size_t len) {
    struct node_query *query = KW_CONTAINER_OF(call, struct node_query, call);
    query->reply = text;
    query->len = len;
    if (text && text[0] == '*' && kw_mailbox_call(&query->server->mailbox, apply_reply, query)) return;
    kw_free(text);
    kw_free(query);
}

/*
 * A client that only listens causes no rejection. It would miss the notifications of the moved keys, or keep their old
 * values in its cache forever.
 */
static bool polls_regularly(const struct kw_worker *worker) {
    if (worker->index == 0 && worker->server->meta_sync) return true;
    return kw_tracking_has_clients(worker) || (worker->pubsub && kw_pubsub_feed_any_notifies(worker->pubsub));
}

/* Polls at the start, and after a rejection, which can mean that the families are outdated. */
void kw_family_switch_tick(struct kw_worker *worker) {
    struct kw_server *server = worker->server;
    uint64_t now_us = kw_worker_now_us(worker), *polled_us = &worker->keyspace.families_polled_us;
    if (kw_family_sync_is_confirmed(server) || worker->links.module < KW_MODULE_LOADED || worker->stopping) return;
    bool is_due = !*polled_us || (now_us - *polled_us >= POLL_US && polls_regularly(worker));
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        bool asks = !node->failed && (node->may_have_newer_families || (is_due && node->serves_slots));
        struct kw_link *link =
            asks ? kw_link_pool_pick(node, node->serves_slots ? KW_LINK_SHARED : KW_LINK_REPLICA, 0) : NULL;
        if (!link) continue;
        node->may_have_newer_families = false;
        struct node_query *query = kw_malloc(sizeof(*query));
        *query = (struct node_query){{.on_reply = on_node_reply}, server, NULL, 0};
        if (kw_internal_request_call(link, &query->call, "KW.FAMILIES %llu",
                                     (unsigned long long)server->families_version))
            kw_free(query);
        *polled_us = now_us;
        is_due = false;
    }
}
