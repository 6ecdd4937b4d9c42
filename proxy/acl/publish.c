/* Each worker applies new users to all its sessions at once, so no command has to check whether its user has changed.
 */
#include "proxy/acl/user_store.h"

#include <string.h>

#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/session/identity.h"
#include "proxy/session/session.h"

/* Whoever deletes its own user hears that it was done. */
static void dismiss(struct kw_session *session) {
    const struct kw_request *req = session->pipeline.queue_head;
    enum kw_handler waits_for = req && req->cmd ? req->cmd->serving->handler : KW_HANDLER_NONE;
    kw_session_logout(session);
    if (waits_for == KW_HANDLER_acl_deluser || waits_for == KW_HANDLER_acl_load) {
        kw_session_close_after_reply(session);
    } else {
        kw_session_close(session);
    }
}

static void follow(struct kw_session *session, const struct kw_users *users) {
    const struct kw_user *user = kw_users_find_same(users, session->user);
    bool other_rights = user && strcmp(user->rights, session->user->rights) != 0;
    if (!user || (other_rights && !kw_pubsub_is_allowed(session, user))) {
        dismiss(session);
        return;
    }
    session->rights_changed |= other_rights;
    kw_session_set_user(session, user);
}

static void take(struct kw_worker *worker, void *ctx) {
    struct kw_users *users = ctx, *older = worker->users;
    /* Clients that came early were let in on the assumption that the default user has no rules. */
    bool has_rules = users->state == KW_USERS_FINAL ? !kw_users_default_is_plain(users) : !users->default_user->enabled;
    bool mistaken = older->state != KW_USERS_FINAL && has_rules;
    worker->users = users;
    for (struct kw_session *session = worker->sessions, *next; session; session = next) {
        next = session->next;
        if (mistaken && session->authenticated) {
            dismiss(session);
        } else {
            follow(session, worker->users);
        }
    }
    kw_users_unref(older);
}

void kw_users_publish(struct kw_server *server, struct kw_users *users) {
    struct kw_users *older = server->users;
    kw_users_inherit(users, older);
    uv_mutex_lock(&server->users_lock);
    server->users = users;
    uv_mutex_unlock(&server->users_lock);
    kw_users_unref(older);
    for (unsigned i = 0; i < server->worker_count; i++) {
        if (!kw_mailbox_call(&server->workers[i].mailbox, take, kw_users_ref(users))) kw_users_unref(users);
    }
}
