/* Compares requests with the nodes' size limits. The proxy's own settings stand in for limits that are not known. */
#include "proxy/dispatch/request_size.h"

#include "base/resp/resp.h"
#include "cluster/discovery/size_limits.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"

enum {
    ARGUMENT_BYTES = 16,    /* of RESP around an argument, at most */
    STEP_BYTES = 64 * 1024, /* that a cross-slot step adds to its commands */
};

static size_t argument_limit(const struct kw_session *session) {
    size_t known = kw_size_limits_current().argument;
    return known ? known : (size_t)kw_server_limits(session->worker->server)->request[1].max_bulk_len;
}

static bool exceeds(const char *what, size_t bytes, size_t limit, struct kw_str *error) {
    if (bytes <= limit) return false;
    kw_str_resp_error(error,
                      "ERR the %s is too large for the Redis nodes (%zu bytes, limit: %zu). The command did not run. "
                      "Send less data, or raise 'proto-max-bulk-len' and 'client-query-buffer-limit' on every node.",
                      what, bytes, limit);
    return true;
}

bool kw_request_size_fits_argument(const struct kw_session *session, size_t len) {
    return len <= argument_limit(session);
}

bool kw_request_size_rejects_call(const struct kw_call *call, struct kw_str *error) {
    size_t longest = 0;
    for (size_t i = 0; i < call->argc; i++) longest = call->argv[i].len > longest ? call->argv[i].len : longest;
    if (call->cmd->traits & KW_TRAIT_SCRIPT_LOAD) longest++; /* script_broadcast.c can append a space */
    return exceeds("argument", longest, argument_limit(call->session), error);
}

bool kw_request_size_rejects_script(const struct kw_call *call, struct kw_str *error) {
    if (!call->variant || call->variant->text.len < KW_REF_MIN) return false;
    return exceeds("script", call->variant->text.len, argument_limit(call->session), error);
}

bool kw_request_size_rejects_cross_slot(const struct kw_call *call, struct kw_str *error) {
    size_t bytes = 0;
    for (size_t i = 0; i < call->argc; i++) bytes += call->argv[i].len + ARGUMENT_BYTES;
    return exceeds("cross-slot command", bytes, argument_limit(call->session) - STEP_BYTES, error);
}

bool kw_request_size_rejects_transaction(const struct kw_session *session, struct kw_str *error) {
    size_t bytes = session->transaction->frames.len, limit = kw_size_limits_current().transaction;
    if (kw_transaction_is_cross_slot(session))
        return exceeds("cross-slot transaction", bytes, argument_limit(session) - STEP_BYTES, error);
    return limit && exceeds("transaction", bytes, limit, error);
}
