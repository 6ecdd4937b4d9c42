/*
 * Tagged connections: one connection for the requests of many clients, as each worker of a proxy has it
 * (raft/client/leader_client.h).
 *
 * After KEYWAY TAGGED each request begins with a tag, a number of the peer's own, and each reply is [tag, reply] and
 * leaves as soon as it is there: a client that waits for a lock holds up nobody else. A tag without words says that
 * the client of that request has left. That is answered [tag, LEFT] once the request's outcome is known, and nothing
 * more comes for the tag. If the request failed, its error comes first, so that the peer can resend one that is in
 * doubt.
 *
 * The connection's name and the tag are the id of a request: sent again on another connection of the same name, perhaps
 * at the next leader, it is carried out once.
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
    kw_put64(out, kw_hash64(&session->tag, sizeof(session->tag), session->tag_seed) | 1); /* all zero stands for none */
    kw_put64(out + 8, kw_hash64(&session->tag, sizeof(session->tag), ~session->tag_seed));
}

/* ---- pending replies ---- */

void kw_api_tag_send_left(struct kw_api_session *session, uint64_t tag) {
    static const char text[] = "+LEFT\r\n";
    kw_api_tag_send(session, tag);
    kw_api_send(session, text, sizeof(text) - 1);
}

static void left(struct kw_api_session *session, uint64_t tag) {
    struct kw_api_pending *pending = find(session, tag);
    if (!pending) {
        kw_api_tag_send_left(session, tag);
        return;
    }
    pending->client_left = true;
    if (pending->left) pending->left(pending);
}

/* ---- requests ---- */

static bool refuse(struct kw_api_session *session, const char *why) {
    kw_log(KW_LOG_VERBOSE, "Closed %s: %s.", kw_api_who(session), why);
    kw_api_close_session(session);
    return false;
}

bool kw_api_tag_take(struct kw_api_session *session, const struct kw_arg *argv, size_t argc) {
    uint64_t tag;
    if (!kw_api_u64(&argv[0], &tag)) return refuse(session, "a request did not start with a tag");
    if (argc == 1) {
        left(session, tag);
        return false;
    }
    if (find(session, tag)) return refuse(session, "it reused the tag of a pending request");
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
    kw_str_clear(call->out); /* it is on its way, without a tag */
    if (session->closing) return;
    session->tag_seed = kw_hash64(call->args[0].data, call->args[0].len, 0);
    session->tagged = true;
    kw_api_watch_leader(session);
}
