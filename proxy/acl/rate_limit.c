/*
 * Enforces a user's rate limits and quotas (cluster/acl/quota.h) with the LIMIT error, which is specific to Keyway.
 * session/user.c counts the requests, bytes and connections.
 */
#include "proxy/acl/rate_limit.h"

#include "proxy/core/worker.h"
#include "proxy/session/session.h"

/*
 * Returns true for commands that change connection state. They are counted but never throttled: later pipelined
 * commands could pass the limit and then run outside their transaction, or in the wrong database.
 */
static bool sets_state(const struct kw_command *cmd) {
    enum kw_handler handler = cmd->serving->handler;
    return cmd->acl_categories & KW_ACL_TRANSACTION || cmd->flags & KW_CMD_NO_AUTH || handler == KW_HANDLER_select ||
           handler == KW_HANDLER_client_reply || handler == KW_HANDLER_client_caching;
}

static uint64_t wait_ms(struct kw_session *session, enum kw_quota_kind kind) {
    const struct kw_user *user = session->user;
    return user->limits[kind] ? kw_quota_wait_ms(user->quota, kind, kw_worker_now_us(session->worker)) : 0;
}

static bool check_quota(struct kw_session *session, enum kw_quota_kind kind, struct kw_str *error) {
    unsigned long long ms = wait_ms(session, kind), limit = session->user->limits[kind];
    if (!ms) return true;
    session->worker->stats.limits_denied++;
    kw_str_resp_error(error,
                      "LIMIT User '%s' exceeded %s=%llu per second. The command did not run. Try again in %llums.",
                      session->user->name, kw_quota_names[kind], limit, ms);
    if (!session->pipeline.reply_off && !session->pipeline.reply_skip)
        kw_session_cold(session)->free_bytes += error->len;
    return false;
}

bool kw_rate_limit_allows(struct kw_session *session, const struct kw_command *cmd, struct kw_str *error) {
    return sets_state(cmd) ||
           (check_quota(session, KW_QUOTA_REQUESTS, error) && check_quota(session, KW_QUOTA_BYTES, error));
}

/* With max-bytes, the size of the complete command must be known. */
bool kw_rate_limit_allows_stream(struct kw_session *session) {
    return !session->user->limits[KW_QUOTA_BYTES] && !wait_ms(session, KW_QUOTA_REQUESTS);
}

void kw_rate_limit_reject_login(struct kw_session *session, const struct kw_user *user, struct kw_str *error) {
    session->worker->stats.limits_denied++;
    kw_str_resp_error(error, "LIMIT User '%s' has reached max-connections=%llu. Close a connection or raise the limit.",
                      user->name, (unsigned long long)user->limits[KW_QUOTA_CONNECTIONS]);
}
