/* Publishes a new set of users. Each worker applies it to all sessions at once, so commands never check for changes. */
#include "proxy/acl/user_store.h"

#include <string.h>

#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/session/session.h"

/* Disconnects the client. A client that deleted its own user gets the reply first. */
static void disconnect(struct kw_session *session) {
    const struct kw_request *req = session->pipeline.queue_head;
    enum kw_handler waits_for = req && req->cmd ? req->cmd->serving->handler : KW_HANDLER_NONE;
    kw_session_logout(session);
    if (waits_for == KW_HANDLER_acl_deluser || waits_for == KW_HANDLER_acl_load) {
        kw_session_close_after_reply(session);
    } else {
        kw_session_close(session);
    }
}

static void update_session(struct kw_session *session, const struct kw_users *users) {
    const struct kw_user *user = kw_users_find_same(users, session->user);
    bool permissions_changed = user && strcmp(user->permissions_sha1, session->user->permissions_sha1) != 0;
    if (!user || (permissions_changed && !kw_pubsub_is_allowed(session, user))) {
        disconnect(session);
        return;
    }
    session->permissions_changed |= permissions_changed;
    kw_session_set_user(session, user);
}

static void apply_users(struct kw_worker *worker, void *ctx) {
    struct kw_users *users = ctx, *previous = worker->users;
    /* Clients that connected before the users were final were admitted as if the default user had no rules. */
    bool has_rules =
        users->state == KW_USERS_FINAL ? !kw_users_default_is_initial(users) : !users->default_user->enabled;
    bool wrongly_admitted = previous->state != KW_USERS_FINAL && has_rules;
    worker->users = users;
    for (struct kw_session *session = worker->sessions, *next; session; session = next) {
        next = session->next;
        if (wrongly_admitted && session->authenticated) {
            disconnect(session);
        } else {
            update_session(session, worker->users);
        }
    }
    kw_users_unref(previous);
}

void kw_users_publish(struct kw_server *server, struct kw_users *users) {
    struct kw_users *previous = server->users;
    kw_users_inherit_quotas(users, previous);
    uv_mutex_lock(&server->users_lock);
    server->users = users;
    uv_mutex_unlock(&server->users_lock);
    kw_users_unref(previous);
    for (unsigned i = 0; i < server->worker_count; i++) {
        if (!kw_mailbox_call(&server->workers[i].mailbox, apply_users, kw_users_ref(users))) kw_users_unref(users);
    }
}
