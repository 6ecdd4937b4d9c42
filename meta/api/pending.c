/*
 * Tracks the replies that are not complete yet. A deferred reply stays in its session's queue, and later replies wait
 * for it, unless the session is tagged. A pending reply outlives its session until the Raft node completes it.
 * kw_api_pending_done() then frees it.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "meta/api/api_internal.h"
#include "meta/api/args.h"
#include "meta/state/snapshot.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"

/*
 * ---- tagged connections
 * Tagged connections multiplex the requests of many clients. Each proxy worker uses one (meta/client/meta_client.h).
 *
 * After KEYWAY TAGGED, each request starts with a numeric tag chosen by the peer. Each reply is [tag, reply] and is
 * sent as soon as it is ready, so a client that waits for a lock does not block others. A tag without a command reports
 * that the request's client has disconnected. The final reply is [tag, LEFT], sent once the request's outcome is known.
 * If the request failed, its error comes first, so that the peer can resend one that is in doubt.
 *
 * The connection's name and the tag form the request ID. A request that is resent on a connection with the same name,
 * even to a new leader, runs only once.
 */

static struct kw_api_pending *find_tag(const struct kw_api_session *session, uint64_t tag) {
    struct kw_table_node *node = kw_table_find(&session->tags, &tag, sizeof(tag));
    return node ? KW_CONTAINER_OF(node, struct kw_api_pending, tag_node) : NULL;
}

/* Sends the tag header that precedes a reply. */
static void send_tag(struct kw_api_session *session, uint64_t tag) {
    char head[40];
    int len = snprintf(head, sizeof(head), "*2\r\n:%llu\r\n", (unsigned long long)tag);
    kw_api_session_send(session, head, (size_t)len);
}

void kw_api_pending_tag_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_session *session) {
    KW_ASSERT(session->tagged);
    kw_put64(out,
             kw_pages_hash(&session->tag, sizeof(session->tag), session->tag_seed) | 1); /* all zeros means no ID */
    kw_put64(out + 8, kw_pages_hash(&session->tag, sizeof(session->tag), ~session->tag_seed));
}

/* Acknowledges that the tag's client has disconnected. This is the last reply for the tag. */
static void send_left(struct kw_api_session *session, uint64_t tag) {
    static const char text[] = "+LEFT\r\n";
    send_tag(session, tag);
    kw_api_session_send(session, text, sizeof(text) - 1);
}

static void on_client_left(struct kw_api_session *session, uint64_t tag) {
    struct kw_api_pending *pending = find_tag(session, tag);
    if (!pending) {
        send_left(session, tag);
        return;
    }
    pending->client_left = true;
    if (pending->on_client_left) pending->on_client_left(pending);
}

static bool reject_session(struct kw_api_session *session, const char *why) {
    kw_log(KW_LOG_VERBOSE, "Closed %s: %s.", kw_api_session_describe(session), why);
    kw_api_session_close(session);
    return false;
}

bool kw_api_pending_parse_tag(struct kw_api_session *session, const struct kw_arg *argv, size_t argc) {
    uint64_t tag;
    if (!kw_api_args_u64(&argv[0], &tag)) return reject_session(session, "a request did not start with a tag");
    if (argc == 1) {
        on_client_left(session, tag);
        return false;
    }
    if (find_tag(session, tag)) return reject_session(session, "it reused the tag of a pending request");
    session->tag = tag;
    if (session->pending_count < KW_API_TAGS_MAX) return true;
    struct kw_str busy = {0};
    kw_str_resp_error(&busy, "BUSY this connection already has %d pending requests. Try again later", KW_API_TAGS_MAX);
    kw_api_pending_send_or_queue(session, &busy);
    kw_str_deinit(&busy);
    return false;
}

/* KEYWAY TAGGED name */
void kw_api_pending_handle_tagged(struct kw_api_call *call) {
    struct kw_api_session *session = call->session;
    KW_ASSERT(!session->head && !session->tagged);
    kw_api_watch_leader(call); /* its reply has no tag */
    if (session->closing) return;
    session->tag_seed = kw_pages_hash(call->args[0].data, call->args[0].len, 0);
    session->tagged = true;
}

/* ---- pending replies */

static void pending_free(struct kw_api_pending *pending) {
    if (pending->free_data) pending->free_data(pending->data);
    if (pending->image) kw_meta_snapshot_free(pending->image);
    kw_str_deinit(&pending->reply);
    kw_free(pending);
}

static void enqueue(struct kw_api_session *session, struct kw_api_pending *pending) {
    pending->api = session->api;
    pending->session = session;
    pending->resp = session->resp;
    session->pending_count++;
    if (session->tagged) {
        pending->tag = session->tag;
        kw_table_add(&session->tags, &pending->tag_node, &pending->tag, sizeof(pending->tag));
        return;
    }
    *(session->tail ? &session->tail->next : &session->head) = pending;
    session->tail = pending;
}

struct kw_api_pending *kw_api_pending_new(struct kw_api_session *session, const struct kw_arg *argv, size_t argc) {
    size_t bytes = 0;
    for (size_t i = 0; i < argc; i++) bytes += argv[i].len;
    struct kw_api_pending *pending = kw_calloc(1, sizeof(*pending) + argc * sizeof(pending->argv[0]) + bytes);
    char *at = (char *)&pending->argv[argc];
    for (size_t i = 0; i < argc; i++) {
        if (argv[i].len) memcpy(at, argv[i].data, argv[i].len);
        pending->argv[i] = (struct kw_arg){at, argv[i].len};
        at += argv[i].len;
    }
    enqueue(session, pending);
    return pending;
}

static void count_error(const struct kw_api_pending *pending) {
    if (pending->reply.len && pending->reply.data[0] == '-') pending->api->errors++;
}

void kw_api_pending_advance(struct kw_api_session *session) {
    while (!session->closing && session->head && session->head->done) {
        struct kw_api_pending *pending = session->head;
        /* Backpressure: reads and images resume when the client has drained its output. */
        if (pending->read_due && kw_api_session_unsent_bytes(session) >= KW_API_OUT_HIGH) return;
        if (pending->read_due) {
            kw_api_call_run_deferred_read(pending);
            session->held_bytes += pending->reply.len;
            count_error(pending);
        }
        if (pending->image && !kw_api_session_stream_image(session)) return;
        session->head = pending->next;
        if (!session->head) session->tail = NULL;
        KW_ASSERT(session->pending_count > 0 && session->held_bytes >= pending->reply.len);
        session->pending_count--;
        session->held_bytes -= pending->reply.len;
        if (pending->reply.len) kw_api_session_send(session, pending->reply.data, pending->reply.len);
        pending_free(pending);
    }
    if (!session->closing && (session->watch.due || session->watch.topics_due)) kw_api_watch_resume(session);
    if (!session->closing && (session->paused || session->held)) kw_api_session_mark_dirty(session);
}

/* Sends the reply at once, because a tagged session does not preserve order. */
static void send_tagged(struct kw_api_pending *pending) {
    struct kw_api_session *session = pending->session;
    KW_ASSERT(session->pending_count > 0);
    kw_table_remove(&session->tags, &pending->tag_node);
    session->pending_count--;
    if (pending->read_due) kw_api_call_run_deferred_read(pending);
    if (pending->image) {
        kw_str_clear(&pending->reply);
        kw_str_resp_error(&pending->reply, "ERR the reply is too large for a tagged connection");
    }
    count_error(pending);
    if (!pending->client_left || (pending->reply.len && pending->reply.data[0] == '-')) {
        send_tag(session, pending->tag);
        kw_api_session_send(session, pending->reply.data, pending->reply.len);
    }
    if (pending->client_left) send_left(session, pending->tag);
    pending_free(pending);
}

void kw_api_pending_done(struct kw_api_pending *pending) {
    KW_ASSERT(!pending->done);
    struct kw_api_session *session = pending->session;
    if (!session) {
        pending_free(pending);
        return;
    }
    if (session->tagged) {
        send_tagged(pending);
        return;
    }
    pending->done = true;
    session->held_bytes += pending->reply.len;
    count_error(pending);
    if (session->head == pending) {
        kw_api_pending_advance(session);
    } else if (kw_api_session_unread_bytes(session) > KW_API_OUTPUT_MAX) {
        session->api->slow_closed++;
        kw_api_session_close(session);
    }
}

void kw_api_pending_send_or_queue(struct kw_api_session *session, const struct kw_str *reply) {
    if (!session->head) {
        if (reply->len && reply->data[0] == '-') session->api->errors++;
        if (session->tagged) send_tag(session, session->tag);
        kw_api_session_send(session, reply->data, reply->len);
        return;
    }
    struct kw_api_pending *pending = kw_api_pending_new(session, NULL, 0);
    kw_str_append(&pending->reply, reply->data, reply->len);
    kw_api_pending_done(pending);
}

static void orphan(struct kw_api_pending *pending) {
    pending->session = NULL;
    pending->next = NULL;
    if (pending->done)
        pending_free(pending);
    else if (pending->on_client_left)
        pending->on_client_left(pending);
}

static void detach_tagged(struct kw_api_session *session) {
    struct kw_table_node *next = kw_table_next(&session->tags, NULL);
    while (next) {
        struct kw_api_pending *pending = KW_CONTAINER_OF(next, struct kw_api_pending, tag_node);
        next = kw_table_next(&session->tags, next);
        kw_table_remove(&session->tags, &pending->tag_node);
        orphan(pending);
    }
    kw_table_deinit(&session->tags);
}

void kw_api_pending_detach_all(struct kw_api_session *session) {
    if (session->tagged) detach_tagged(session);
    struct kw_api_pending *pending = session->head;
    session->head = session->tail = NULL;
    session->pending_count = 0;
    session->held_bytes = 0;
    while (pending) {
        struct kw_api_pending *next = pending->next;
        orphan(pending);
        pending = next;
    }
}
