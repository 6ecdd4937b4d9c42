/*
 * Tagged connections multiplex the requests of many clients. Each proxy worker uses one (raft/client/leader_client.h).
 *
 * After KEYWAY TAGGED, each request starts with a numeric tag chosen by the peer. Each reply is [tag, reply] and is
 * sent as soon as it is ready, so a client that waits for a lock does not block others. A tag without a command reports
 * that the request's client has disconnected. The final reply is [tag, LEFT], sent once the request's outcome is known.
 * If the request failed, its error comes first, so that the peer can resend one that is in doubt.
 *
 * The connection's name and the tag form the request ID. A request that is resent on a connection with the same name,
 * even to a new leader, runs only once.
 */
#include <stdio.h>

#include "base/base.h"
#include "base/log.h"
#include "raft/api/api_internal.h"
#include "raft/state/bytes.h"
#include "raft/state/hash.h"

static struct kw_api_pending *find(const struct kw_api_session *session, uint64_t tag) {
    struct kw_table_node *node = kw_table_find(&session->tags, &tag, sizeof(tag));
    return node ? KW_CONTAINER_OF(node, struct kw_api_pending, tag_node) : NULL;
}

void kw_api_tag_send(struct kw_api_session *session, uint64_t tag) {
    char head[40];
    int len = snprintf(head, sizeof(head), "*2\r\n:%llu\r\n", (unsigned long long)tag);
    kw_api_send(session, head, (size_t)len);
}

void kw_api_tag_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_session *session) {
    kw_put64(out, kw_hash64(&session->tag, sizeof(session->tag), session->tag_seed) | 1); /* all zeros means no ID */
    kw_put64(out + 8, kw_hash64(&session->tag, sizeof(session->tag), ~session->tag_seed));
}

/* ---- pending replies ---- */

void kw_api_tag_send_left(struct kw_api_session *session, uint64_t tag) {
    static const char text[] = "+LEFT\r\n";
    kw_api_tag_send(session, tag);
    kw_api_send(session, text, sizeof(text) - 1);
}

static void on_client_left(struct kw_api_session *session, uint64_t tag) {
    struct kw_api_pending *pending = find(session, tag);
    if (!pending) {
        kw_api_tag_send_left(session, tag);
        return;
    }
    pending->client_left = true;
    if (pending->on_client_left) pending->on_client_left(pending);
}

/* ---- requests ---- */

static bool reject_session(struct kw_api_session *session, const char *why) {
    kw_log(KW_LOG_VERBOSE, "Closed %s: %s.", kw_api_session_describe(session), why);
    kw_api_close_session(session);
    return false;
}

bool kw_api_tag_parse(struct kw_api_session *session, const struct kw_arg *argv, size_t argc) {
    uint64_t tag;
    if (!kw_api_u64(&argv[0], &tag)) return reject_session(session, "a request did not start with a tag");
    if (argc == 1) {
        on_client_left(session, tag);
        return false;
    }
    if (find(session, tag)) return reject_session(session, "it reused the tag of a pending request");
    session->tag = tag;
    if (session->pending_count < KW_API_TAGS_MAX) return true;
    struct kw_str busy = {0};
    kw_str_resp_error(&busy, "BUSY this connection already has %d pending requests. Try again later", KW_API_TAGS_MAX);
    kw_api_reply(session, &busy);
    kw_str_deinit(&busy);
    return false;
}

/* KEYWAY TAGGED name */
void kw_api_tagged(struct kw_api_call *call) {
    struct kw_api_session *session = call->session;
    kw_str_resp_int(call->out, call->api->options.settings->id);
    kw_api_reply(session, call->out);
    kw_str_clear(call->out); /* already sent, without a tag */
    if (session->closing) return;
    session->tag_seed = kw_hash64(call->args[0].data, call->args[0].len, 0);
    session->tagged = true;
    kw_api_watch_leader(session);
}
