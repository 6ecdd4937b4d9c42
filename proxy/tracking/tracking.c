/*
 * Manages a worker's tracking clients. Each session owns a tracker, which owns its dedicated links to the nodes. Losing
 * a link invalidates the client's entire cache.
 */
#include "proxy/tracking/tracking.h"

#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/reader.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/active.h"
#include "proxy/request/visit.h"
#include "proxy/session/flow.h"
#include "proxy/session/session.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/upstream.h"

/* The links of one tracker to one node. */
struct tracked_node {
    LIST_ENTRY(tracked_node) entry;
    struct kw_tracker *tracker;
    struct kw_node *node;          /* borrowed; outlives its links */
    struct kw_link *data;          /* borrowed; for commands; NULL until the invalidation link is ready */
    struct kw_link *invalidations; /* borrowed; NULL in RESP3 without REDIRECT, where `data` carries them */
    bool confirmed;                /* the node has confirmed CLIENT TRACKING */
    bool may_be_cached;            /* the client may have cached keys from this node since the last flush */
};

struct kw_tracker {
    LIST_ENTRY(kw_tracker) entry; /* in the worker's list */
    struct kw_session *session;   /* borrowed */
    struct kw_tracking_options options;
    LIST_HEAD(, tracked_node) nodes; /* owned */
    enum kw_caching caching_next;    /* pending CLIENT CACHING for the next command */
    struct kw_request *confirm;      /* borrowed; CLIENT TRACKING, completed when all nodes confirm */
    uint64_t confirm_due_us;
    bool acknowledged; /* the client has received the reply to CLIENT TRACKING ON */
    bool broken;
    bool flushed;  /* the client's cache was flushed, and it has read nothing since */
    bool reopened; /* BCAST: invalidations may be missed until all nodes confirm again */
};

static struct kw_tracker *tracker_of(const struct kw_session *session) {
    return session->cold ? session->cold->tracker : NULL;
}

const struct kw_tracking_options *kw_tracking_options(const struct kw_session *session) {
    const struct kw_tracker *tracker = tracker_of(session);
    return tracker ? &tracker->options : NULL;
}

bool kw_tracking_is_broken(const struct kw_session *session) {
    const struct kw_tracker *tracker = tracker_of(session);
    return tracker && tracker->broken;
}

/* ---- invalidations to the client */

static void push_text(struct kw_session *session, const char *text, size_t len) {
    struct kw_outq *to = kw_session_push_queue(session);
    if (!kw_outq_copy_try(to, session->worker->pool, text, len, 4096) || kw_flow_over_limit(session)) {
        kw_session_close(session);
    }
}

static void on_target_gone(void *ref) {
    struct kw_session *session = ref;
    struct kw_tracker *tracker = tracker_of(session);
    if (!tracker || tracker->broken) return;
    tracker->broken = true;
    if (!session->pipeline.resp3) return;
    struct kw_str text = {0};
    kw_str_resp_push(&text, 3, 2);
    kw_str_resp_named_int(&text, "tracking-redir-broken", (long long)tracker->options.redirect);
    push_text(session, text.data, text.len);
    kw_str_deinit(&text);
}

static const char invalidate_all[] = ">2\r\n$10\r\ninvalidate\r\n_\r\n";

/* Returns true if reads are in flight, whose replies the client may still cache. */
static bool has_reads_in_flight(const struct kw_session *session) {
    for (const struct kw_request *req = session->pipeline.active_head; req; req = req->active_next) {
        if (req->flags & KW_REQF_READONLY) return true;
    }
    return false;
}

/* Records a flush of the client's cache. Further flushes are redundant unless reads are in flight. */
static void mark_flushed(struct kw_tracker *tracker) {
    bool reads = has_reads_in_flight(tracker->session);
    tracker->flushed = !reads;
    struct tracked_node *tracked;
    LIST_FOREACH(tracked, &tracker->nodes, entry) tracked->may_be_cached = reads;
}

/*
 * Sends a RESP3 invalidation to the client or its REDIRECT target. `tracked` is the source node, or NULL if the proxy
 * generated it. After FLUSHALL every shard invalidates all keys, but the client gets only one message unless it has
 * read in between. Nothing is pushed before the reply to CLIENT TRACKING ON.
 */
static void invalidate(struct kw_tracker *tracker, struct tracked_node *tracked, const char *frame, size_t len) {
    struct kw_session *session = tracker->session;
    bool all = len == sizeof(invalidate_all) - 1 && memcmp(frame, invalidate_all, len) == 0;
    if (!tracker->acknowledged) return;
    if (all && (tracked ? !tracked->may_be_cached : tracker->flushed)) return;
    if (all) {
        mark_flushed(tracker);
    } else {
        tracker->flushed = false;
        if (tracked) tracked->may_be_cached = true;
    }
    if (tracker->options.redirect) {
        kw_tracking_forward(session, tracker->options.redirect_worker, tracker->options.redirect, frame, len,
                            on_target_gone);
    } else if (session->pipeline.resp3) {
        push_text(session, frame, len);
    }
}

static void flush(struct kw_tracker *tracker) {
    invalidate(tracker, NULL, invalidate_all, sizeof(invalidate_all) - 1);
}

/* ---- links */

static struct tracked_node *tracked_find(const struct kw_tracker *tracker, const struct kw_node *node) {
    struct tracked_node *tracked = LIST_FIRST(&tracker->nodes);
    while (tracked && tracked->node != node) tracked = LIST_NEXT(tracked, entry);
    return tracked;
}

static void disown(struct kw_link *link) {
    if (!link) return;
    link->owner = NULL;
    link->owner_ref = NULL;
}

/* Closes both links gracefully. Commands that the client has already sent still run. */
static void tracked_close(struct tracked_node *tracked, const char *reason) {
    LIST_REMOVE(tracked, entry);
    disown(tracked->data);
    disown(tracked->invalidations);
    if (tracked->data) kw_link_retire(tracked->data);
    if (tracked->invalidations) kw_link_close(tracked->invalidations, reason);
    kw_free(tracked);
}

static void on_lost(struct kw_link *link) {
    struct tracked_node *tracked = link->owner_ref;
    struct kw_tracker *tracker = tracked->tracker;
    if (tracked->data == link) tracked->data = NULL;
    if (tracked->invalidations == link) tracked->invalidations = NULL;
    disown(link);
    tracked_close(tracked, "the paired tracking connection was lost");
    tracker->reopened = tracker->options.bcast;
    if (!tracker->session->pipeline.closing) flush(tracker);
}

/*
 * Rewrites an invalidation that may contain stored names from numbered databases or key families. As in Redis, the
 * result does not identify the database. Internal keys are omitted, and `out` stays empty if no key remains. Returns
 * false if the frame needs no change.
 */
static bool restore_names(const struct kw_worker *worker, const char *frame, size_t len, struct kw_str *out) {
    const char *end = frame + len, *at = frame;
    bool has_databases = kw_server_limits(worker->server)->databases > 1 &&
                         (kw_namespace_any_spread() || memmem(frame, len, "\r\n{db", 5));
    if (!has_databases && !kw_namespace_number(0) && !memmem(frame, len, "\r\nkeyway:", 9)) return false;
    for (int line = 0; at && line < 4; line++) {
        at = memchr(at, '\n', (size_t)(end - at)); /* skip ">2", "$10", "invalidate" and the array header */
        if (at) at++;
    }
    if (!at || at == end) return false;
    struct kw_str names = {0};
    size_t count = 0;
    char *buf = kw_malloc(len);
    struct kw_resp_reader reader = kw_resp_reader_over(at, (size_t)(end - at));
    while (kw_resp_peek(&reader)) {
        struct kw_arg stored = kw_resp_take_string(&reader);
        if (reader.failed || kw_namespace_is_internal(stored.data, stored.len)) continue;
        struct kw_arg name = kw_namespace_client_name(kw_namespace_of_stored(stored.data, stored.len), stored, buf);
        kw_str_resp_bulk(&names, name.data, name.len);
        count++;
    }
    if (count) {
        kw_str_resp_push(out, 3, 2);
        kw_str_resp_text(out, "invalidate");
        kw_str_resp_array(out, count);
        kw_str_append(out, names.data, names.len);
    }
    kw_str_deinit(&names);
    kw_free(buf);
    return !reader.failed;
}

static void invalidate_stored(struct kw_tracker *tracker, struct tracked_node *tracked, const char *frame, size_t len) {
    struct kw_str restored = {0};
    if (!restore_names(tracker->session->worker, frame, len, &restored)) {
        invalidate(tracker, tracked, frame, len);
    } else if (restored.len) {
        invalidate(tracker, tracked, restored.data, restored.len);
    }
    kw_str_deinit(&restored);
}

void kw_tracking_invalidate(struct kw_session *session, const char *frame, size_t len) {
    struct kw_tracker *tracker = tracker_of(session);
    if (!tracker->options.bcast) invalidate_stored(tracker, NULL, frame, len);
}

static void on_pushed(struct kw_link *link, struct kw_outq *frame) {
    struct tracked_node *tracked = link->owner_ref;
    char small[512];
    char *text = frame->bytes <= sizeof(small) ? small : kw_malloc(frame->bytes);
    size_t len = kw_outq_peek(frame, text, frame->bytes);
    static const char prefix[] = ">2\r\n$10\r\ninvalidate\r\n";
    bool known = len >= sizeof(prefix) && memcmp(text, prefix, sizeof(prefix) - 1) == 0;
    if (known) invalidate_stored(tracked->tracker, tracked, text, len);
    if (text != small) kw_free(text);
}

static bool all_confirmed(const struct kw_tracker *tracker) {
    const struct kw_worker *worker = tracker->session->worker;
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        const struct tracked_node *tracked = node->serves_slots ? tracked_find(tracker, node) : NULL;
        if (node->serves_slots && (!tracked || !tracked->confirmed)) return false;
    }
    return true;
}

static void finish_confirm(struct kw_tracker *tracker, const char *reply) {
    struct kw_request *req = tracker->confirm;
    if (!req) return;
    tracker->confirm = NULL;
    tracker->acknowledged = true;
    kw_request_finish_async(tracker->session->worker, req,
                            &(struct kw_str){.data = (char *)reply, .len = strlen(reply)});
}

static void on_ready(struct kw_link *link);
/* Sends CLIENT CACHING immediately before the command that it applies to. */
static int send_caching(struct kw_link *link, const struct kw_request *req) {
    return kw_link_send_command(link, NULL, "CLIENT CACHING %s", req->flags & KW_REQF_CACHING_YES ? "YES" : "NO");
}

static const struct kw_link_owner tracking_owner = {
    .pushed = on_pushed, .ready = on_ready, .before = send_caching, .lost = on_lost};

static void on_tracking_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    kw_internal_check_reply(link, req, text, len);
    if (text[0] != '-' && link->owner == &tracking_owner) on_ready(link);
}

static const struct kw_reply_handler tracking_handler = {.reply = on_tracking_reply, .is_setup = true};

static bool has_all_keys(const struct kw_tracking_options *options) {
    for (size_t i = 0; i < options->prefixes.argc; i++) {
        if (options->prefixes.argv[i].len == 0) return true;
    }
    return false;
}

static bool covers(struct kw_arg prefix, struct kw_arg other) {
    return prefix.len <= other.len && memcmp(prefix.data, other.data, prefix.len) == 0;
}

/* Adds the prefixes that the stored names can have. A node rejects prefixes that overlap. */
static void add_stored_prefixes(const struct kw_arg *prefixes, size_t count, struct kw_args *out) {
    struct kw_args all = {0};
    kw_args_add(&all, prefixes, count);
    for (size_t i = 0; i < count; i++) kw_families_add_prefixes(kw_namespace_families(), prefixes[i], &all);
    for (size_t i = 0; i < all.argc; i++) {
        bool is_covered = false;
        for (size_t k = 0; k < all.argc && all.argc > count && !is_covered; k++)
            is_covered = covers(all.argv[k], all.argv[i]) && (all.argv[k].len < all.argv[i].len || k < i);
        if (!is_covered) kw_args_add(out, &all.argv[i], 1);
    }
    kw_args_deinit(&all);
}

/* Sends CLIENT TRACKING ON with the client's options, and the first `prefix_count` of its prefixes. */
static int send_tracking_on(struct kw_link *link, const struct tracked_node *tracked, size_t prefix_count) {
    const struct kw_tracking_options *options = &tracked->tracker->options;
    struct kw_str text = {0};
    /* To track all keys in addition to other prefixes, the command must be sent without any prefix. */
    struct kw_args prefixes = {0};
    if (prefix_count && !has_all_keys(options)) add_stored_prefixes(options->prefixes.argv, prefix_count, &prefixes);
    size_t argc = (tracked->invalidations ? 2U : 0) + (options->bcast ? 1U : 0) + prefixes.argc * 2 +
                  (options->optin ? 1U : 0) + (options->optout ? 1U : 0) + (options->noloop ? 1U : 0);
    kw_resp_command_start(&text, argc, "CLIENT TRACKING ON");
    if (tracked->invalidations) {
        kw_str_resp_text(&text, "REDIRECT");
        kw_str_resp_count(&text, tracked->invalidations->node_client_id);
    }
    if (options->bcast) kw_str_resp_text(&text, "BCAST");
    for (size_t i = 0; i < prefixes.argc; i++) {
        kw_str_resp_text(&text, "PREFIX");
        kw_str_resp_bulk(&text, prefixes.argv[i].data, prefixes.argv[i].len);
    }
    kw_args_deinit(&prefixes);
    if (options->optin) kw_str_resp_text(&text, "OPTIN");
    if (options->optout) kw_str_resp_text(&text, "OPTOUT");
    if (options->noloop) kw_str_resp_text(&text, "NOLOOP");
    int err = kw_link_send_internal(link, &tracking_handler, text.data, text.len);
    kw_str_deinit(&text);
    return err;
}

/* Opens the command link. Closes it again if CLIENT TRACKING cannot be sent. */
static void open_data(struct tracked_node *tracked) {
    struct kw_link *link = kw_link_get_private(tracked->node, kw_session_resp(tracked->tracker->session));
    if (!link) return;
    link->owner = &tracking_owner;
    link->owner_ref = tracked;
    tracked->data = link;
    if (send_tracking_on(link, tracked, tracked->tracker->options.prefixes.argc)) kw_link_close(link, "out of memory");
}

static struct tracked_node *tracked_open(struct kw_tracker *tracker, struct kw_node *node) {
    struct tracked_node *tracked = kw_calloc(1, sizeof(*tracked));
    tracked->tracker = tracker;
    tracked->node = node;
    tracked->may_be_cached = true;
    LIST_INSERT_HEAD(&tracker->nodes, tracked, entry);
    if (tracker->session->pipeline.resp3 && !tracker->options.redirect) {
        open_data(tracked);
    } else {
        tracked->invalidations = kw_link_new_push(node, &tracking_owner, tracked);
    }
    if (tracked->data || tracked->invalidations) return tracked;
    LIST_REMOVE(tracked, entry);
    kw_free(tracked);
    return NULL;
}

/* Called when the invalidation link has its client ID, or when the node confirms CLIENT TRACKING. */
static void on_ready(struct kw_link *link) {
    struct tracked_node *tracked = link->owner_ref;
    struct kw_tracker *tracker = tracked->tracker;
    if (link == tracked->invalidations) {
        if (!tracked->data) open_data(tracked);
        kw_dispatch_retry_now(&tracker->session->pipeline);
        return;
    }
    if (link != tracked->data) return;
    tracked->confirmed = true;
    if (link->set_up_late) {
        /* The node was busy during setup, so it has not tracked the reads so far. */
        link->set_up_late = false;
        flush(tracker);
    }
    if (!all_confirmed(tracker)) return;
    bool missed = tracker->reopened;
    tracker->reopened = false;
    if (tracker->confirm) {
        finish_confirm(tracker, "+OK\r\n");
    } else if (missed) {
        flush(tracker);
    }
}

struct kw_link *kw_tracking_link(struct kw_session *session, struct kw_node *node) {
    struct kw_tracker *tracker = tracker_of(session);
    struct tracked_node *tracked = tracked_find(tracker, node);
    tracker->flushed = false; /* the client is about to read something */
    if (!tracked) tracked = tracked_open(tracker, node);
    if (tracked) tracked->may_be_cached = true;
    return tracked && tracked->data && !tracked->data->closing ? tracked->data : NULL;
}

/* ---- start and stop */

static void tracked_close_all(struct kw_tracker *tracker) {
    while (!LIST_EMPTY(&tracker->nodes)) tracked_close(LIST_FIRST(&tracker->nodes), "the client disabled tracking");
}

static struct kw_tracker *tracker_new(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    struct kw_tracker *tracker = kw_calloc(1, sizeof(*tracker));
    tracker->session = session;
    LIST_INSERT_HEAD(&worker->tracking->trackers, tracker, entry);
    return tracker;
}

/* Resends CLIENT TRACKING on all links. Closes a link if that fails. */
static void resend_tracking(struct kw_tracker *tracker, size_t new_prefixes) {
    struct tracked_node *next;
    for (struct tracked_node *tracked = LIST_FIRST(&tracker->nodes); tracked; tracked = next) {
        next = LIST_NEXT(tracked, entry);
        if (!tracked->data) continue; /* CLIENT TRACKING will be sent when the link is ready */
        tracked->confirmed = false;
        if (send_tracking_on(tracked->data, tracked, new_prefixes)) kw_link_close(tracked->data, "out of memory");
    }
}

void kw_tracking_start(struct kw_session *session, struct kw_tracking_options *options) {
    struct kw_session_cold *cold = kw_session_cold(session);
    struct kw_tracker *tracker = cold->tracker;
    struct kw_tracking_options before = {0};
    bool again = tracker != NULL;
    if (again) {
        before = tracker->options;
    } else {
        tracker = cold->tracker = tracker_new(session);
    }
    tracker->options = *options;
    *options = (struct kw_tracking_options){0};
    tracker->broken = false;
    session->pipeline.tracking = true;
    session->worker->routes.seq++;
    if (again && !before.redirect == !tracker->options.redirect) {
        /* The nodes keep their tracking tables. */
        resend_tracking(tracker, tracker->options.prefixes.argc - before.prefixes.argc);
    } else if (again) {
        /* Invalidations now need different links, on which earlier reads are not tracked. */
        tracked_close_all(tracker);
        flush(tracker);
    }
    kw_args_deinit(&before.prefixes);
}

static void open_all(struct kw_tracker *tracker) {
    struct kw_worker *worker = tracker->session->worker;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        if (node->serves_slots && !node->failed && !tracked_find(tracker, node)) tracked_open(tracker, node);
    }
}

void kw_tracking_confirm(struct kw_session *session, struct kw_request *req) {
    struct kw_tracker *tracker = tracker_of(session);
    struct kw_worker *worker = session->worker;
    tracker->confirm = req;
    tracker->confirm_due_us = kw_worker_now_us(worker) + kw_server_limits(worker->server)->request_timeout_us;
    if (tracker->options.bcast) {
        open_all(tracker);
    } else {
        finish_confirm(tracker, "+OK\r\n");
    }
}

void kw_tracking_restore(struct kw_session *session, struct kw_tracking_options *options, enum kw_caching caching) {
    kw_tracking_start(session, options);
    struct kw_tracker *tracker = tracker_of(session);
    tracker->caching_next = caching;
    tracker->acknowledged = true;
    tracker->reopened = tracker->options.bcast;
    if (tracker->options.bcast) open_all(tracker);
    flush(tracker);
}

void kw_tracking_stop(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    struct kw_tracker *tracker = tracker_of(session);
    if (!tracker) return;
    tracked_close_all(tracker);
    finish_confirm(tracker,
                   "-CLUSTERDOWN Cannot reach every primary within 'request-timeout'. Tracking is not enabled.\r\n");
    LIST_REMOVE(tracker, entry);
    kw_args_deinit(&tracker->options.prefixes);
    kw_free(tracker);
    session->cold->tracker = NULL;
    session->pipeline.tracking = false;
    session->pipeline.caching = KW_CACHING_UNSET;
    worker->routes.seq++;
}

/* Switches the links' protocol without interrupting tracking. Closes a link if that fails. */
static void switch_link_protocol(struct kw_tracker *tracker) {
    struct tracked_node *next;
    for (struct tracked_node *tracked = LIST_FIRST(&tracker->nodes); tracked; tracked = next) {
        next = LIST_NEXT(tracked, entry);
        if (tracked->data && kw_link_set_protocol(tracked->data, kw_session_resp(tracker->session))) {
            kw_link_close(tracked->data, "out of memory");
        }
    }
}

void kw_tracking_switch_protocol(struct kw_session *session) {
    struct kw_tracker *tracker = tracker_of(session);
    if (!tracker || LIST_EMPTY(&tracker->nodes)) return;
    if (!session->pipeline.resp3 || tracker->options.redirect) {
        switch_link_protocol(tracker);
        return;
    }
    /* In RESP3, invalidations must arrive on the command link. In RESP2 they used a separate one. */
    tracked_close_all(tracker);
    flush(tracker);
}

void kw_tracking_set_caching(struct kw_session *session, enum kw_caching caching) {
    tracker_of(session)->caching_next = caching;
}

enum kw_caching kw_tracking_pending_caching(const struct kw_session *session) {
    return tracker_of(session)->caching_next;
}

void kw_tracking_next_command(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_tracker *tracker = tracker_of(session);
    /* CLIENT CACHING before MULTI applies until EXEC. */
    if (session->transaction) return;
    session->pipeline.caching = (uint8_t)tracker->caching_next;
    if (!(cmd->traits & KW_TRAIT_CACHING)) tracker->caching_next = KW_CACHING_UNSET;
}

void kw_tracking_flush_all(struct kw_worker *worker) {
    struct kw_tracker *next;
    for (struct kw_tracker *tracker = LIST_FIRST(&worker->tracking->trackers); tracker; tracker = next) {
        next = LIST_NEXT(tracker, entry);
        if (!tracker->session->pipeline.closing) flush(tracker);
    }
}

void kw_tracking_rename_all(struct kw_worker *worker) {
    for (struct kw_tracker *tracker = LIST_FIRST(&worker->tracking->trackers); tracker;
         tracker = LIST_NEXT(tracker, entry)) {
        if (!tracker->options.prefixes.argc) continue;
        tracked_close_all(tracker);
        tracker->reopened = true;
        open_all(tracker);
    }
    worker->routes.seq++; /* later commands must not overtake those on the old links */
    kw_tracking_flush_all(worker);
}

/* In BCAST mode every primary sends invalidations, so a link to each is needed. */
void kw_tracking_tick(struct kw_worker *worker) {
    struct kw_tracker *next_tracker;
    for (struct kw_tracker *tracker = LIST_FIRST(&worker->tracking->trackers); tracker; tracker = next_tracker) {
        next_tracker = LIST_NEXT(tracker, entry);
        struct tracked_node *next;
        for (struct tracked_node *tracked = LIST_FIRST(&tracker->nodes); tracked; tracked = next) {
            next = LIST_NEXT(tracked, entry);
            bool idle = !tracked->data || !tracked->data->head;
            if (!tracked->node->serves_slots && idle) tracked_close(tracked, "the node no longer serves any slots");
        }
        if (tracker->options.bcast && !tracker->session->pipeline.closing) open_all(tracker);
        if (tracker->confirm && kw_worker_now_us(worker) >= tracker->confirm_due_us) kw_tracking_stop(tracker->session);
    }
}
