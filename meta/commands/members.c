/* KEYWAY META: the membership, the leadership and the format level of the metadata service. */

#include "base/error.h"
#include "base/log.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/status/status.h"

static void handle_meta_list(struct kw_api_call *call) {
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(call->api->raft_node, &stats);
    kw_status_write_members(&stats, call->out, call->resp);
}

static bool parse_id(struct kw_api_call *call, const struct kw_arg *arg, uint64_t *id) {
    if (kw_api_args_u64(arg, id) && *id > 0 && *id <= (uint64_t)INT64_MAX) return true;
    return KW_API_REJECT(call->out, "ERR the metadata node ID must be a positive integer");
}

/* Call it on the leader, because only its member list is current. */
static bool is_member(const struct kw_api_call *call, uint64_t id) {
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(call->api->raft_node, &stats);
    for (unsigned i = 0; i < stats.member_count; i++) {
        if (stats.members[i].peer.id == id) return true;
    }
    return false;
}

static bool require_member(struct kw_api_call *call, uint64_t id) {
    return is_member(call, id) ||
           KW_API_REJECT(call->out, "NOTFOUND no metadata node has ID %llu", (unsigned long long)id);
}

/* Stored in pending->count for a leadership transfer, instead of a node ID. */
enum { LEADERSHIP_TRANSFER = 0 };

/* Writes the outcome of a membership change. pending->count holds the node ID. */
static void on_changed(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_api_pending *pending = ctx;
    const char *invalid_text = pending->data;
    switch (code) {
    case 0: kw_str_resp_simple(&pending->reply, "OK"); break;
    case KW_ELIMIT:
        kw_str_resp_error(&pending->reply, "BUSY another membership change is in progress. Retry when it has finished");
        break;
    case KW_EINVALID: kw_str_resp_error(&pending->reply, "ERR %s", invalid_text); break;
    case KW_EINDOUBT:
    case KW_ECLOSED:
        kw_str_resp_error(&pending->reply, "INDOUBT the leader changed, so the membership change may or may not have "
                                           "been applied. Check KEYWAY META LIST. It is safe to retry");
        break;
    case KW_ETIMEOUT:
        if (pending->count == LEADERSHIP_TRANSFER) {
            kw_str_resp_error(&pending->reply, "ERR the leadership transfer timed out. This node is still the leader");
            break;
        }
        kw_str_resp_error(&pending->reply,
                          "ERR timed out waiting for metadata node %lld. Check that it is running with the same "
                          "version, 'meta-secret' and 'cluster-name'",
                          pending->count);
        break;
    default: kw_api_reply_raft_error(pending->api, &pending->reply, code); break;
    }
    kw_api_pending_done(pending);
}

static struct kw_api_pending *change_pending(struct kw_api_call *call, uint64_t id, const char *if_invalid) {
    struct kw_api_pending *pending = kw_api_call_defer(call);
    pending->count = (long long)id;
    pending->data = (void *)if_invalid; /* static text, not freed */
    return pending;
}

static void handle_meta_add(struct kw_api_call *call) {
    struct kw_raft_node_stats stats;
    struct kw_raft_peer peer = {0};
    char why[256] = "";
    if (!parse_id(call, &call->args[0], &peer.id)) return;
    if (kw_raft_address_parse(&peer.address, call->args[1].data, call->args[1].len, why, sizeof(why))) {
        kw_str_resp_error(call->out, "ERR invalid address %s", why);
        return;
    }
    if (!kw_api_call_require_leader(call)) return;
    kw_raft_node_stats(call->api->raft_node, &stats);
    if (stats.member_count >= KW_RAFT_PEERS_MAX && !is_member(call, peer.id)) {
        kw_str_resp_error(call->out, "ERR the service already has the maximum of %d metadata nodes", KW_RAFT_PEERS_MAX);
        return;
    }
    struct kw_api_pending *pending = change_pending(
        call, peer.id, "this ID or address is already in use, or the ID belonged to a removed metadata node");
    int err = kw_raft_node_members_add(call->api->raft_node, &peer, on_changed, pending);
    if (err) on_changed(pending, err, NULL);
}

static void handle_meta_remove(struct kw_api_call *call) {
    uint64_t id;
    if (!parse_id(call, &call->args[0], &id) || !kw_api_call_require_leader(call) || !require_member(call, id)) return;
    struct kw_api_pending *pending = change_pending(call, id, "the last voter cannot be removed");
    int err = kw_raft_node_members_remove(call->api->raft_node, id, on_changed, pending);
    if (err) on_changed(pending, err, NULL);
}

static void handle_meta_transfer(struct kw_api_call *call) {
    uint64_t id = 0;
    if (call->arg_count > 1) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'keyway|meta|transfer' command");
        return;
    }
    if ((call->arg_count == 1 && !parse_id(call, &call->args[0], &id)) || !kw_api_call_require_leader(call)) return;
    if (id && !require_member(call, id)) return;
    if (id == (uint64_t)call->api->options.settings->id) {
        kw_str_resp_simple(call->out, "OK");
        return;
    }
    struct kw_api_pending *pending =
        change_pending(call, LEADERSHIP_TRANSFER, "there is no other voter to transfer leadership to");
    int err = kw_raft_node_members_transfer_leadership(call->api->raft_node, id, on_changed, pending);
    if (err) on_changed(pending, err, NULL);
}

static void on_finalized(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_api_pending *pending = ctx;
    if (code) {
        kw_api_reply_raft_error(pending->api, &pending->reply, code);
    } else {
        kw_log(KW_LOG_NOTICE, "Format level %llu is now active. Older versions can no longer read the metadata.",
               (unsigned long long)result->version);
        kw_api_reply_version(pending, result);
    }
    kw_api_pending_done(pending);
}

static void handle_meta_finalize(struct kw_api_call *call) {
    if (!kw_api_call_require_leader(call)) return;
    unsigned active = kw_meta_state_level(kw_api_state(call->api));
    uint64_t blocker = kw_raft_node_level_blocker(call->api->raft_node);
    if (active == kw_format_level()) {
        kw_str_resp_int(call->out, active);
    } else if (blocker) {
        kw_str_resp_error(call->out,
                          "ERR metadata node %llu is unreachable or runs an older version. The format level is still "
                          "%u. Start, upgrade or remove that node",
                          (unsigned long long)blocker, active);
    } else {
        struct kw_api_pending *pending = kw_api_call_defer(call);
        int err = kw_raft_node_level_raise(call->api->raft_node, on_finalized, pending);
        if (err) on_finalized(pending, err, NULL);
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|meta", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|meta|add", 5, KW_API_WRITE, KW_API_NO_ID, handle_meta_add, 0, "<id> <host:port[:raftport]>", "Add a metadata node that was started with 'join yes'."},
    {"keyway|meta|finalize", 3, KW_API_WRITE, KW_API_NO_ID, handle_meta_finalize, 0, "", "Finalize an upgrade: activate the newest format level, which ends rollback. Returns that level."},
    {"keyway|meta|list", 3, KW_API_READ, 0, handle_meta_list, 0, "", "List the metadata nodes."},
    {"keyway|meta|remove", 4, KW_API_WRITE, KW_API_NO_ID, handle_meta_remove, 0, "<id>", "Remove a metadata node. Its ID cannot be reused."},
    {"keyway|meta|transfer", -3, KW_API_WRITE, KW_API_NO_ID, handle_meta_transfer, 0, "[<id>]", "Transfer leadership to another metadata node."},
};
/* clang-format on */
const struct kw_api_feature kw_members_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
