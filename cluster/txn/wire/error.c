/* Tells the errors of steps that have not started from those that may follow partial work. */
#include "cluster/txn/wire/error.h"

#include "base/arg.h"
#include "cluster/node_error.h"

bool kw_txn_error_is_rejection(const char *reply, size_t len) {
    if (!kw_starts_with(reply, len, "-") || kw_node_error_is_from_script(reply, len)) return false;
    return !kw_starts_with(reply, len, "-ERR A step ");
}

bool kw_txn_error_is_transient(const char *reply, size_t len) {
    return kw_node_error_has(reply, len, KW_NODE_ERROR_RETRY);
}

bool kw_txn_error_lacks_locks(const char *reply, size_t len) {
    if (kw_starts_with(reply, len, "-CROSSSLOT ") || kw_starts_with(reply, len, "-CLUSTERDOWN ")) return true;
    return kw_node_error_has(reply, len, KW_NODE_ERROR_READS_ONLY);
}

bool kw_txn_error_is_redirect(const char *reply, size_t len) {
    return kw_node_error_has(reply, len, KW_NODE_ERROR_REDIRECT);
}
