/*
 * Passes reads and writes to the replica and turns its results into replies. On
 * the leader a read is confirmed by a quorum first; a write is submitted to the
 * log.
 *
 * On any other node a read is answered from the node's own state, unless the client sent KEYWAY LINEAR. So is a read
 * that waited when leadership ended. A confirmed read may run later, on newer state: a client that sends many requests
 * and reads no replies then costs no memory for them.
 */
#include <string.h>

#include "base/error.h"
#include "raft/api/api_internal.h"
#include "raft/state/hash.h"

const struct kw_meta_state *kw_api_state(const struct kw_api *api) {
    return kw_raft_node_state(api->raft_node);
}

const struct kw_ptable *kw_api_table(const struct kw_api *api, enum kw_meta_table table) {
    return kw_meta_state_table(kw_api_state(api), table);
}

struct kw_map *kw_api_slot_map(const struct kw_api *api) {
    return kw_meta_state_map(kw_api_state(api));
}

bool kw_api_lookup(const struct kw_api *api, enum kw_meta_table table, const char *key, struct kw_ptable_item *item) {
    return kw_meta_state_get(kw_api_state(api), table, key, item);
}

/* ---- words */

static void say_not_leader(struct kw_api *api, struct kw_str *out) {
    struct kw_meta_address address;
    uint64_t leader = api->raft_node ? kw_raft_node_leader(api->raft_node, &address) : 0;
    if (leader == 0 || leader == (uint64_t)api->options.settings->id) {
        kw_str_resp_error(out, "NOLEADER this metadata node has no leader. Retry here or on another metadata node");
        return;
    }
    kw_str_resp_error(out, "NOTLEADER %s", kw_api_host_port(address.host, address.port).text);
}

void kw_api_outcome(struct kw_api *api, struct kw_str *out, int code) {
    switch (code) {
    case KW_ENOTLEADER: say_not_leader(api, out); break;
    case KW_ELIMIT:
        kw_str_resp_error(
            out, "BUSY the write queue or the disk of the metadata node is full. Nothing was written. Try again later");
        break;
    case KW_EOLDMEMBER:
        kw_str_resp_error(out, "ERR this command requires a newer version on all metadata nodes. Check their format "
                               "levels with KEYWAY STATUS");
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

void kw_api_lock_outcome(struct kw_api *api, struct kw_str *out, int code) {
    uint64_t leader = api->raft_node ? kw_raft_node_leader(api->raft_node, NULL) : 0;
    bool leaderless = leader == 0 || leader == (uint64_t)api->options.settings->id; /* itself: elected a moment ago */
    if (code == KW_ENOTLEADER && leaderless) {
        kw_str_resp_error(out, "NOQUORUM a majority of the metadata nodes is unreachable. No changes were made. Retry "
                               "here or on another metadata node");
    } else if (code == KW_EOLDMEMBER) {
        kw_str_resp_error(
            out, "NOQUORUM locks are unavailable until every metadata node has connected with a version that supports "
                 "them. No changes were made. Check the format levels with KEYWAY STATUS, then retry");
    } else if (code == KW_EINDOUBT || code == KW_ECLOSED) {
        kw_str_resp_error(out, "INDOUBT the leader changed, so the command may or may not have been applied. It is "
                               "safe to retry with the same REQ");
    } else {
        kw_api_outcome(api, out, code);
    }
}

void kw_api_refusal(struct kw_str *out, const struct kw_meta_result *result) {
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

/* ---- reads */

static void run_read(struct kw_api_pending *pending, bool linear) {
    struct kw_api_call call = {
        .api = pending->api,
        .session = pending->session,
        .argv = pending->argv,
        .argc = pending->argc,
        .resp = pending->resp,
        .user = pending->user,
        .linear = linear,
        .out = &pending->reply,
        .pending = pending,
    };
    kw_api_call_bind(&call, pending->row);
    pending->row->run(&call);
}

/* Confirmed or not: the reply is made when its turn has come and the client has room for it (kw_api_read_due). */
static void on_read(void *ctx, int code, const struct kw_meta_result *result) {
    (void)result;
    struct kw_api_pending *pending = ctx;
    pending->code = code;
    pending->read_due = pending->session != NULL;
    kw_api_pending_done(pending);
}

void kw_api_read_due(struct kw_api_pending *pending) {
    int code = pending->api->raft_node ? pending->code : KW_ECLOSED;
    bool local = !pending->insist && code != KW_ECLOSED && code != KW_ELIMIT;
    pending->read_due = false;
    if (code == 0 || local) {
        run_read(pending, code == 0);
    } else {
        bool locks = pending->row->flags & KW_API_LOCKS;
        if (code == KW_ECLOSED) code = KW_ENOTLEADER;
        (locks ? kw_api_lock_outcome : kw_api_outcome)(pending->api, &pending->reply, code);
    }
}

void kw_api_call_read(struct kw_api_call *call, bool insist) {
    struct kw_api *api = call->api;
    insist = insist || (call->row->flags & KW_API_INSIST);
    if (!insist && kw_raft_node_role(api->raft_node) != KW_ROLE_LEADER) {
        call->row->run(call);
        return;
    }
    struct kw_api_pending *pending = kw_api_pending_new(call->session, call->argv, call->argc);
    pending->row = call->row;
    pending->user = call->user;
    pending->insist = insist;
    call->pending = pending;
    int err = kw_raft_node_read(api->raft_node, on_read, pending);
    if (err) on_read(pending, err, NULL);
}

/* ---- writes */

bool kw_api_require_leader(struct kw_api_call *call) {
    if (kw_raft_node_role(call->api->raft_node) == KW_ROLE_LEADER) return true;
    say_not_leader(call->api, call->out);
    return false;
}

struct kw_api_pending *kw_api_later(struct kw_api_call *call) {
    call->pending = kw_api_pending_new(call->session, NULL, 0);
    return call->pending;
}

struct kw_api_pending *kw_api_later_with(struct kw_api_call *call, void *own, void (*free_own)(void *own)) {
    struct kw_api_pending *pending = kw_api_later(call);
    pending->own = own;
    pending->free_own = free_own;
    return pending;
}

void kw_api_on_submitted(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    if (pending->session) {
        if (code) {
            kw_api_outcome(pending->api, &pending->reply, code);
        } else {
            pending->answer(pending, result);
        }
    }
    kw_api_pending_done(pending);
}

void kw_api_request_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_call *call, unsigned nth) {
    memset(out, 0, KW_REQUEST_ID_SIZE);
    if (!call->has_id) return;
    memcpy(out, call->request_id, KW_REQUEST_ID_SIZE);
    if (nth == 0) return;
    /* Each record needs an id of its own, the same one when the request is repeated. A client may number its requests,
     * so the id must not be that of its next one: hence the hash. */
    uint64_t mix = kw_hash64(call->request_id, KW_REQUEST_ID_SIZE, nth);
    for (unsigned i = 0; i < sizeof(mix); i++) out[i] ^= (unsigned char)(mix >> (8 * i));
}

void kw_api_submit(struct kw_api_call *call, struct kw_record *record, kw_api_answer *answer) {
    struct kw_api_pending *pending = kw_api_later(call);
    pending->answer = answer;
    kw_api_request_id(record->request_id, call, 0);
    kw_api_submit_for(pending, record, kw_api_on_submitted);
}

void kw_api_submit_for(struct kw_api_pending *pending, const struct kw_record *record, kw_raft_node_done *done) {
    struct kw_raft_node *raft_node = pending->api->raft_node;
    int err = raft_node ? kw_raft_node_submit(raft_node, record, done, pending) : KW_ENOTLEADER;
    if (err) done(pending, err, NULL);
}

void kw_api_discard(struct kw_api *api, enum kw_meta_table table, struct kw_arg key, uint64_t expect) {
    struct kw_record record = kw_api_record(table, key, NULL, expect);
    (void)kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
}

void kw_api_batch_release(struct kw_api_pending *pending) {
    if (--pending->waiting > 0) return;
    if (pending->session && pending->code) {
        kw_api_outcome(pending->api, &pending->reply, pending->code);
    } else {
        kw_str_resp_int(&pending->reply, pending->count);
    }
    kw_api_pending_done(pending);
}

void kw_api_answer_ok(struct kw_api_pending *pending, const struct kw_meta_result *result) {
    if (result->code) {
        kw_api_refusal(&pending->reply, result);
    } else {
        kw_str_resp_simple(&pending->reply, "OK");
    }
}

void kw_api_answer_version(struct kw_api_pending *pending, const struct kw_meta_result *result) {
    if (result->code) {
        kw_api_refusal(&pending->reply, result);
    } else {
        kw_str_resp_int(&pending->reply, (long long)result->version);
    }
}

void kw_api_answer_deleted(struct kw_api_pending *pending, const struct kw_meta_result *result) {
    if (result->code && result->code != KW_EUNKNOWN) {
        kw_api_refusal(&pending->reply, result);
    } else {
        kw_str_resp_int(&pending->reply, result->code == 0);
    }
}
