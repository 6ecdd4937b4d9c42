/*
 * The backend connections with CLIENT TRACKING, which a worker's clients share. In RESP3, one link to a node carries
 * both replies and invalidations. RESP2 cannot, so a second link receives the invalidations through REDIRECT.
 * The feed for BCAST with NOLOOP always has that second link, so its first can switch to the protocol of each request.
 *
 * A node cannot drop or widen a connection's prefix. New links then replace the old ones, which stay open until they
 * have delivered everything from before. Losing a link flushes the caches that depend on it.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/tracking/internal.h"
#include "proxy/upstream/link_internal.h"

/* The links of one feed to one node. */
struct kw_tracking_source {
    LIST_ENTRY(kw_tracking_source) entry;
    struct kw_tracking_feed *feed;
    struct kw_node *node;          /* borrowed; outlives its links */
    struct kw_link *data;          /* borrowed; NULL until the invalidation link is ready */
    struct kw_link *invalidations; /* borrowed; NULL in RESP3 */
    unsigned pending;              /* CLIENT TRACKING commands without a reply */
    unsigned pings;                /* a replaced source closes after their replies */
    unsigned drain_pings;          /* those of kw_tracking_feed_drain() without a reply */
    bool confirmed;                /* the node has accepted the first CLIENT TRACKING */
    bool has_flushed;              /* BCAST: the node has reported a flush that the clients have yet to get */
};

static struct kw_tracking_source *current_source(const struct kw_tracking_feed *feed, const struct kw_node *node) {
    return node->index < feed->current_size ? feed->current[node->index] : NULL;
}

static bool is_current(const struct kw_tracking_source *source) {
    return current_source(source->feed, source->node) == source;
}

/* Closes both links gracefully. Requests that are in flight still run. */
static void close_source(struct kw_tracking_source *source) {
    struct kw_link *links[] = {source->data, source->invalidations};
    if (is_current(source)) source->feed->current[source->node->index] = NULL;
    source->feed->worker->routes.seq++; /* later requests must not overtake those on the old link */
    LIST_REMOVE(source, entry);
    kw_free(source);
    for (size_t i = 0; i < KW_ARRAY_LEN(links); i++) {
        if (!links[i]) continue;
        links[i]->owner = NULL;
        links[i]->owner_ref = NULL;
        kw_link_pool_retire(links[i]);
    }
}

static void on_lost(struct kw_link *link) {
    struct kw_tracking_source *source = link->owner_ref;
    struct kw_tracking_feed *feed = source->feed;
    bool was_tracking = source->data && kw_link_has_connected(source->data);
    close_source(source);
    if (was_tracking) kw_tracking_flush_feed(feed);
}

static void finish_flush(struct kw_tracking_feed *feed) {
    feed->flush_due_us = 0;
    for (struct kw_tracking_source *at = LIST_FIRST(&feed->sources); at; at = LIST_NEXT(at, entry))
        at->has_flushed = false;
    kw_tracking_flush_feed(feed);
}

static bool has_every_primary_flushed(const struct kw_tracking_feed *feed) {
    for (const struct kw_node *node = feed->worker->nodes; node; node = node->next) {
        const struct kw_tracking_source *source = current_source(feed, node);
        if (node->serves_slots && source && !source->has_flushed) return false;
    }
    return true;
}

/*
 * Every shard reports a FLUSHALL, but a client should get one message. With BCAST, that message must be the last. Other
 * connections can fill the client's cache, and could otherwise read from a shard that has not been flushed yet.
 * If a shard is slow, or only one node was flushed, kw_tracking_feed_tick() ends the wait.
 */
static void on_flushed(struct kw_tracking_source *source) {
    struct kw_tracking_feed *feed = source->feed;
    if (!kw_tracking_feed_is_bcast(feed)) {
        kw_tracking_flush_feed(feed);
        return;
    }
    source->has_flushed = true;
    if (has_every_primary_flushed(feed)) {
        finish_flush(feed);
    } else if (!feed->flush_due_us) {
        feed->flush_due_us = kw_worker_now_us(feed->worker) + KW_TRACKING_FLUSH_DELAY_US;
    }
}

/* An invalidation has an array of keys, or null after FLUSHALL. */
static void on_pushed(struct kw_link *link, struct kw_outq *frame) {
    static const char head[] = KW_INVALIDATE_HEAD;
    struct kw_tracking_source *source = link->owner_ref;
    char *text = kw_malloc(frame->bytes);
    size_t len = kw_outq_peek(frame, text, frame->bytes);
    if (kw_starts_with(text, len, head)) {
        struct kw_resp_reader reader = kw_resp_reader_over(text + strlen(head), len - strlen(head));
        size_t count = kw_resp_take_array(&reader);
        struct kw_arg *keys = kw_calloc(count + 1, sizeof(*keys));
        for (size_t i = 0; i < count; i++) keys[i] = kw_resp_take_string(&reader);
        if (reader.failed) {
            on_flushed(source);
        } else {
            kw_tracking_on_change(source->feed, keys, count, NULL);
        }
        kw_free(keys);
    }
    kw_free(text);
}

static void on_answered(struct kw_link *link, struct kw_request *req) {
    const struct kw_tracking_source *source = link->owner_ref;
    kw_tracking_reads_on_answer(source->feed, req, !source->invalidations && is_current(source));
}

/* ---- Draining */

bool kw_tracking_feed_is_drained(const struct kw_tracking_feed *feed) {
    for (const struct kw_tracking_source *at = LIST_FIRST(&feed->sources); at; at = LIST_NEXT(at, entry)) {
        if (at->drain_pings > 0) return false;
    }
    return true;
}

static void on_drain_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text KW_UNUSED,
                           size_t len KW_UNUSED) {
    struct kw_tracking_source *source = link->owner_ref;
    if (!source) return;
    struct kw_tracking_feed *feed = source->feed;
    source->drain_pings--;
    if (kw_tracking_feed_is_drained(feed)) kw_tracking_on_drained(feed);
}

/* Sends PING on the source's links, and returns how many were sent. */
static unsigned send_pings(const struct kw_tracking_source *source, const struct kw_reply_handler *handler) {
    unsigned sent = 0;
    if (source->data) sent += !kw_internal_request_send(source->data, handler, "PING");
    if (source->invalidations) sent += !kw_internal_request_send(source->invalidations, handler, "PING");
    return sent;
}

void kw_tracking_feed_drain(struct kw_tracking_feed *feed) {
    static const struct kw_reply_handler handler = {.reply = on_drain_reply};
    for (struct kw_tracking_source *at = LIST_FIRST(&feed->sources); at; at = LIST_NEXT(at, entry)) {
        if (at->confirmed) at->drain_pings += send_pings(at, &handler);
    }
}

/* ---- Setup */

static void on_ping_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text KW_UNUSED,
                          size_t len KW_UNUSED) {
    struct kw_tracking_source *source = link->owner_ref;
    if (source && --source->pings == 0) close_source(source);
}

/* Starts to close the sources that this one replaces. Returns true if one of them has been tracking until now. */
static bool relieve_predecessors(const struct kw_tracking_source *source) {
    static const struct kw_reply_handler handler = {.reply = on_ping_reply};
    bool was_covered = false;
    for (struct kw_tracking_source *old = LIST_FIRST(&source->feed->sources); old; old = LIST_NEXT(old, entry)) {
        if (old == source || old->node != source->node || old->pings) continue;
        was_covered |= old->confirmed;
        old->pings = send_pings(old, &handler);
    }
    return was_covered;
}

static void on_tracking_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_tracking_source *source = link->owner_ref;
    kw_internal_request_check_reply(link, req, text, len);
    if (!source) return;
    struct kw_tracking_feed *feed = source->feed;
    /* A busy node rejects the setup at first, and may then run reads without tracking them. */
    if (text[0] == '-' || (link->setup.is_late && !kw_tracking_feed_is_bcast(feed))) kw_tracking_flush_feed(feed);
    link->worker->tracking->denied |= text[0] == '-';
    if (text[0] == '-') return;
    source->pending--;
    if (!is_current(source)) return;
    bool after_gap = !source->confirmed && !relieve_predecessors(source);
    source->confirmed = true;
    if (kw_tracking_feed_is_bcast(feed)) kw_tracking_on_confirmed(feed, after_gap);
}

/* Adds the prefixes on the node. With OPTOUT, a request can ask not to be tracked. Closes the source on failure. */
static void send_tracking_on(struct kw_tracking_source *source, const struct kw_arg *prefixes, size_t count) {
    static const struct kw_reply_handler handler = {.reply = on_tracking_reply, .is_setup = true};
    bool noloop = source->feed->kind == KW_FEED_NOLOOP;
    struct kw_str text = {0};
    kw_resp_command_start(&text, noloop + (source->invalidations ? 2U : 0) + 2 * count, "CLIENT TRACKING ON %s",
                          kw_tracking_feed_is_bcast(source->feed) ? "BCAST" : "OPTOUT");
    if (noloop) kw_str_resp_text(&text, "NOLOOP");
    if (source->invalidations) {
        kw_str_resp_text(&text, "REDIRECT");
        kw_str_resp_count(&text, source->invalidations->node_client_id);
    }
    for (size_t i = 0; i < count; i++) {
        kw_str_resp_text(&text, "PREFIX");
        kw_str_resp_bulk(&text, prefixes[i].data, prefixes[i].len);
    }
    source->pending++;
    if (kw_link_send_internal(source->data, &handler, text.data, text.len))
        kw_link_close(source->data, "out of memory");
    kw_str_deinit(&text);
}

static void on_ready(struct kw_link *link);
static const struct kw_link_owner owner = {
    .pushed = on_pushed, .ready = on_ready, .answered = on_answered, .lost = on_lost, .is_shared = true};

/* Closes the source on failure. */
static void open_data(struct kw_tracking_source *source) {
    source->data = kw_link_pool_new_owned(source->node, &owner, source);
    if (!source->data || (source->feed->resp == 3 && kw_link_set_protocol(source->data, 3))) {
        close_source(source);
        return;
    }
    source->data->mixes_protocols = source->feed->kind == KW_FEED_NOLOOP;
    send_tracking_on(source, source->feed->prefixes.argv, source->feed->prefixes.argc);
}

/* The invalidation link has its client ID. */
static void on_ready(struct kw_link *link) {
    kw_order_queue_retry_all(link->worker);
    open_data(link->owner_ref);
}

static void open_source(struct kw_tracking_feed *feed, struct kw_node *node) {
    unsigned size = feed->worker->routes.node_table_size;
    if (feed->current_size < size) {
        feed->current = (struct kw_tracking_source **)kw_realloc((void *)feed->current, size * sizeof(void *));
        while (feed->current_size < size) feed->current[feed->current_size++] = NULL;
    }
    struct kw_tracking_source *source = feed->current[node->index] = kw_malloc(sizeof(*source));
    *source = (struct kw_tracking_source){.feed = feed, .node = node};
    LIST_INSERT_HEAD(&feed->sources, source, entry);
    if (feed->resp == 3) {
        open_data(source);
    } else if (!(source->invalidations = kw_link_pool_new_push(node, &owner, source))) {
        close_source(source);
    }
}

struct kw_link *kw_tracking_feed_link(struct kw_tracking_feed *feed, struct kw_node *node) {
    if (!current_source(feed, node)) open_source(feed, node);
    const struct kw_tracking_source *source = current_source(feed, node);
    return source ? source->data : NULL;
}

void kw_tracking_feed_open_all(struct kw_tracking_feed *feed) {
    for (struct kw_node *node = feed->worker->nodes; node; node = node->next) {
        if (kw_node_may_have_keys(node) && !node->failed) (void)kw_tracking_feed_link(feed, node);
    }
}

/* ---- BCAST */

static void replace_sources(struct kw_tracking_feed *feed) {
    for (unsigned i = 0; i < feed->current_size; i++) feed->current[i] = NULL;
    feed->worker->routes.seq++;
    kw_tracking_feed_open_all(feed);
}

/* Adds the prefix to a list without overlaps, unless that covers it. Returns true if it has displaced longer ones. */
static bool add_prefix(struct kw_args *list, struct kw_arg prefix) {
    if (kw_tracking_prefixes_match(list, prefix)) return false;
    struct kw_args only = {&prefix, 1, 1}, kept = {0};
    size_t displaced = 0;
    for (size_t i = 0; i < list->argc; i++) displaced += kw_tracking_prefixes_match(&only, list->argv[i]);
    for (size_t i = 0; i < list->argc && displaced; i++) {
        if (!kw_tracking_prefixes_match(&only, list->argv[i])) kw_args_add(&kept, &list->argv[i], 1);
    }
    if (displaced) {
        kw_args_deinit(list);
        *list = kept;
    }
    kw_args_add(list, &prefix, 1);
    return displaced > 0;
}

void kw_tracking_feed_add_prefixes(struct kw_tracking_feed *feed, const struct kw_args *prefixes) {
    KW_ASSERT(kw_tracking_feed_is_bcast(feed));
    size_t known = feed->prefixes.argc;
    bool widened = false;
    for (size_t i = 0; i < prefixes->argc; i++) widened |= add_prefix(&feed->prefixes, prefixes->argv[i]);
    if (widened) replace_sources(feed);
    for (unsigned i = 0; i < feed->current_size && !widened && feed->prefixes.argc > known; i++) {
        if (feed->current[i] && feed->current[i]->data)
            send_tracking_on(feed->current[i], feed->prefixes.argv + known, feed->prefixes.argc - known);
    }
    kw_tracking_feed_open_all(feed);
}

static void prune(struct kw_tracking_feed *feed) {
    struct kw_args needed = {0};
    bool has_surplus = false;
    for (struct kw_tracker *tracker = LIST_FIRST(&feed->listeners); tracker;
         tracker = LIST_NEXT(tracker, listener_entry)) {
        for (size_t i = 0; i < tracker->prefixes.argc; i++) (void)add_prefix(&needed, tracker->prefixes.argv[i]);
    }
    for (size_t i = 0; i < feed->prefixes.argc; i++)
        has_surplus |= !kw_tracking_prefixes_match(&needed, feed->prefixes.argv[i]);
    kw_args_deinit(&feed->prefixes);
    feed->prefixes = needed;
    feed->prune_us = 0;
    if (has_surplus && needed.argc) replace_sources(feed);
}

bool kw_tracking_feed_is_confirmed(const struct kw_tracking_feed *feed) {
    for (const struct kw_node *node = feed->worker->nodes; node; node = node->next) {
        const struct kw_tracking_source *source = current_source(feed, node);
        if (node->serves_slots && (!source || !source->confirmed || source->pending)) return false;
    }
    return feed->worker->topology != NULL;
}

void kw_tracking_feed_tick(struct kw_tracking_feed *feed, bool is_used) {
    struct kw_tracking_source *next;
    for (struct kw_tracking_source *source = LIST_FIRST(&feed->sources); source; source = next) {
        next = LIST_NEXT(source, entry);
        const struct kw_node *node = source->node;
        bool is_gone = !node->serves_slots && (!node->in_topology || node->history.role == KW_HISTORY_REPLICA);
        if (is_used && (!is_gone || (source->data && source->data->head))) continue;
        /* The caches were flushed when the node lost its slots, but redirects may have sent reads there since. */
        if (node->redirected_us) kw_tracking_flush_feed(feed);
        close_source(source);
    }
    if (!kw_tracking_feed_is_bcast(feed)) return;
    uint64_t now_us = kw_worker_now_us(feed->worker);
    if (feed->flush_due_us && now_us >= feed->flush_due_us) finish_flush(feed);
    bool is_prune_due = feed->prune_us && now_us >= feed->prune_us && LIST_EMPTY(&feed->leavers);
    if (!is_used || is_prune_due) prune(feed);
    if (is_used) kw_tracking_feed_open_all(feed);
}
