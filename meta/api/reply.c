/* Turns the results of the Raft node and the state machine into RESP. */
#include "meta/api/reply.h"

#include "base/error.h"
#include "meta/api/address.h"

/* ---- error replies */

void kw_api_reply_not_leader(struct kw_api *api, struct kw_str *out) {
    struct kw_raft_address address;
    uint64_t leader = api->raft_node ? kw_raft_node_leader(api->raft_node, &address) : 0;
    if (leader == 0 || leader == (uint64_t)api->options.settings->id) {
        kw_str_resp_error(out, "NOLEADER this metadata node has no leader. Retry here or on another metadata node");
        return;
    }
    kw_str_resp_error(out, "NOTLEADER %s", kw_api_address_format(address.host, address.port).text);
}

void kw_api_reply_raft_error(struct kw_api *api, struct kw_str *out, int code) {
    switch (code) {
    case KW_ENOTLEADER: kw_api_reply_not_leader(api, out); break;
    case KW_ELIMIT:
        kw_str_resp_error(
            out, "BUSY the write queue or the disk of the metadata node is full. Nothing was written. Try again later");
        break;
    case KW_EINVALID: kw_str_resp_error(out, "ERR the command exceeds the maximum size of a Raft log entry"); break;
    case KW_EINDOUBT:
        kw_str_resp_error(out, "INDOUBT the leader changed, so the write may or may not have been applied. It is safe "
                               "to retry with the same KEYWAY ID");
        break;
    case KW_ECLOSED:
        kw_str_resp_error(out, "INDOUBT this metadata node is stopping, so the write may or may not have been applied. "
                               "It is safe to retry with the same KEYWAY ID");
        break;
    default: kw_str_resp_error(out, "ERR %s", kw_error_text(code)); break;
    }
}

void kw_api_reply_lock_error(struct kw_api *api, struct kw_str *out, int code) {
    uint64_t leader = api->raft_node ? kw_raft_node_leader(api->raft_node, NULL) : 0;
    bool leaderless = leader == 0 || leader == (uint64_t)api->options.settings->id; /* itself: just elected */
    if (code == KW_ENOTLEADER && leaderless) {
        kw_str_resp_error(out, "NOQUORUM a majority of the metadata nodes is unreachable. No changes were made. Retry "
                               "here or on another metadata node");
    } else if (code == KW_EINDOUBT || code == KW_ECLOSED) {
        kw_str_resp_error(out, "INDOUBT the leader changed, so the command may or may not have been applied. It is "
                               "safe to retry with the same REQ");
    } else {
        kw_api_reply_raft_error(api, out, code);
    }
}

void kw_api_reply_result_error(struct kw_str *out, const struct kw_meta_record_result *result) {
    KW_ASSERT(result->code != 0);
    switch (result->code) {
    case KW_ECONFLICT:
        kw_str_resp_error(out, "CONFLICT the current version is %llu", (unsigned long long)result->version);
        break;
    case KW_ELIMIT: kw_str_resp_error(out, "ERR the table is full"); break;
    case KW_EUNKNOWN: kw_str_resp_error(out, "NOTFOUND no such record"); break;
    case KW_EINVALID: kw_str_resp_error(out, "ERR invalid key, value or slot map"); break;
    default: kw_str_resp_error(out, "ERR %s", kw_error_text(result->code)); break;
    }
}

bool kw_api_reply_syntax_error(struct kw_api_call *call) {
    return KW_API_REJECT(call->out, "ERR syntax error");
}

/* ---- results */

void kw_api_reply_pair_bulk(struct kw_str *out, const char *name, const void *bytes, size_t len) {
    kw_str_resp_text(out, name);
    kw_str_resp_bulk(out, bytes, len);
}

void kw_api_reply_ok(struct kw_api_pending *pending, const struct kw_meta_record_result *result) {
    if (result->code) {
        kw_api_reply_result_error(&pending->reply, result);
    } else {
        kw_str_resp_simple(&pending->reply, "OK");
    }
}

void kw_api_reply_version(struct kw_api_pending *pending, const struct kw_meta_record_result *result) {
    if (result->code) {
        kw_api_reply_result_error(&pending->reply, result);
    } else {
        kw_str_resp_int(&pending->reply, (long long)result->version);
    }
}

void kw_api_reply_deleted(struct kw_api_pending *pending, const struct kw_meta_record_result *result) {
    if (result->code && result->code != KW_EUNKNOWN) {
        kw_api_reply_result_error(&pending->reply, result);
    } else {
        kw_str_resp_int(&pending->reply, result->code == 0);
    }
}
