/*
 * Passes reads and writes to the Raft node and turns its results into replies. On the leader, a quorum confirms each
 * read, and writes are submitted to the log.
 *
 * Other nodes serve reads from local state, unless the client sent KEYWAY LINEAR. The same applies to a read that was
 * pending when leadership was lost. A confirmed read may run later, on newer state, so a client that pipelines requests
 * without reading replies uses no memory for them.
 */
#include "meta/api/call.h"

#include <string.h>

#include "base/error.h"
#include "meta/api/api_internal.h"
#include "meta/api/reply.h"
#include "raft/pages/hash.h"

/* ---- calls that run later */

/* The saved call may run only while its client is connected. */
static struct kw_api_pending *save_call(struct kw_api_call *call) {
    struct kw_api_pending *pending = kw_api_pending_new(call->session, call->argv, call->argc);
    pending->call = *call;
    pending->call.argv = pending->argv;
    pending->call.args = pending->argv + (call->args - call->argv);
    pending->call.out = &pending->reply;
    call->pending = pending;
    return pending;
}

/* ---- reads */

/* Records the outcome only. The reply is built when it is next in order and the output has capacity. */
static void on_read(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_api_pending *pending = ctx;
    pending->code = code;
    pending->read_due = pending->session != NULL;
    kw_api_pending_done(pending);
}

void kw_api_call_run_deferred_read(struct kw_api_pending *pending) {
    KW_ASSERT(pending->read_due && pending->session);
    int code = pending->api->raft_node ? pending->code : KW_ECLOSED;
    bool local = !pending->require_linear && code != KW_ECLOSED && code != KW_ELIMIT;
    pending->read_due = false;
    if (code == 0 || local) {
        pending->call.linear = code == 0;
        pending->call.pending = pending;
        pending->call.command->run(&pending->call);
    } else {
        bool locks = pending->call.command->flags & KW_API_LOCKS;
        if (code == KW_ECLOSED) code = KW_ENOTLEADER;
        (locks ? kw_api_reply_lock_error : kw_api_reply_raft_error)(pending->api, &pending->reply, code);
    }
}

void kw_api_call_read(struct kw_api_call *call, bool require_linear) {
    KW_ASSERT(call->command->kind == KW_API_READ);
    struct kw_api *api = call->api;
    require_linear = require_linear || (call->command->flags & KW_API_LEADER_ONLY);
    if (!require_linear && kw_raft_node_role(api->raft_node) != KW_ROLE_LEADER) {
        call->command->run(call);
        return;
    }
    struct kw_api_pending *pending = save_call(call);
    pending->require_linear = require_linear;
    int err = kw_raft_node_requests_read(api->raft_node, on_read, pending);
    if (err) on_read(pending, err, NULL);
}

/* ---- writes */

bool kw_api_call_require_leader(struct kw_api_call *call) {
    if (kw_raft_node_role(call->api->raft_node) == KW_ROLE_LEADER) return true;
    kw_api_reply_not_leader(call->api, call->out);
    return false;
}

struct kw_api_pending *kw_api_call_defer(struct kw_api_call *call) {
    KW_ASSERT(!call->pending);
    call->pending = call->reserved ? call->reserved : kw_api_pending_new(call->session, NULL, 0);
    return call->pending;
}

struct kw_api_pending *kw_api_call_defer_with(struct kw_api_call *call, void *data, void (*free_data)(void *data)) {
    struct kw_api_pending *pending = kw_api_call_defer(call);
    pending->data = data;
    pending->free_data = free_data;
    return pending;
}

void kw_api_call_on_submitted(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_api_pending *pending = ctx;
    if (pending->session && code) {
        kw_api_reply_raft_error(pending->api, &pending->reply, code);
    } else if (pending->session) {
        pending->on_result(pending, result);
    }
    kw_api_pending_done(pending);
}

void kw_api_call_request_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_call *call, unsigned nth) {
    memset(out, 0, KW_REQUEST_ID_SIZE);
    if (!call->has_id) return;
    memcpy(out, call->request_id, KW_REQUEST_ID_SIZE);
    if (nth == 0) return;
    /*
     * Each record needs a distinct ID that is stable across retries. Clients may use sequential IDs, so hash instead of
     * incrementing.
     */
    uint64_t mix = kw_pages_hash(call->request_id, KW_REQUEST_ID_SIZE, nth);
    for (unsigned i = 0; i < sizeof(mix); i++) out[i] ^= (unsigned char)(mix >> (8 * i));
}

static void run_write(struct kw_api_pending *pending) {
    const struct kw_meta_state *state = kw_api_state(pending->api);
    struct kw_api_call call = pending->call;
    call.reserved = pending;
    /* A conflict is cached under its request ID, so each run takes the next ID. A resent request finds the same one. */
    for (unsigned nth = 1; call.has_id && kw_meta_state_has_conflict(state, call.request_id); nth++) {
        kw_api_call_request_id(call.request_id, &pending->call, nth);
    }
    call.command->run(&call);
    if (!call.pending) kw_api_pending_done(pending);
}

void kw_api_call_rerunning(struct kw_api_call *call) {
    run_write(save_call(call));
}

void kw_api_call_rerun(struct kw_api_pending *pending) {
    if (!pending->session || !pending->api->raft_node) {
        kw_api_call_on_submitted(pending, KW_ENOTLEADER, NULL);
    } else {
        run_write(pending);
    }
}

static void rerun_on_conflict(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_api_pending *pending = ctx;
    if (code || result->code != KW_ECONFLICT || !pending->session) {
        kw_api_call_on_submitted(pending, code, result);
    } else {
        kw_api_call_rerun(pending);
    }
}

void kw_api_call_submit(struct kw_api_call *call, struct kw_meta_record *record, kw_api_result_fn *on_result) {
    KW_ASSERT(call->command->kind == KW_API_WRITE && on_result);
    struct kw_api_pending *pending = kw_api_call_defer(call);
    pending->on_result = on_result;
    kw_api_call_request_id(record->request_id, call, 0);
    kw_api_call_submit_for(pending, record, call->reserved ? rerun_on_conflict : kw_api_call_on_submitted);
}

void kw_api_call_submit_for(struct kw_api_pending *pending, const struct kw_meta_record *record,
                            kw_raft_node_done *done) {
    KW_ASSERT(!pending->done);
    struct kw_raft_node *raft_node = pending->api->raft_node;
    int err = raft_node ? kw_raft_node_requests_submit(raft_node, record, done, pending) : KW_ENOTLEADER;
    if (err) done(pending, err, NULL);
}

struct kw_api_pending *kw_api_call_batch_begin(struct kw_api_call *call) {
    kw_api_call_defer(call)->waiting = 1; /* until all are submitted */
    return call->pending;
}

static void on_batch_written(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_api_pending *pending = ctx;
    if (!code && result->code != KW_EUNKNOWN) {
        code = result->code;
        pending->count++;
    }
    if (!pending->code) pending->code = code;
    kw_api_call_batch_release(pending);
}

void kw_api_call_batch_add(struct kw_api_call *call, struct kw_meta_record *record, unsigned nth) {
    call->pending->waiting++;
    kw_api_call_request_id(record->request_id, call, nth);
    kw_api_call_submit_for(call->pending, record, on_batch_written);
}

void kw_api_call_batch_release(struct kw_api_pending *pending) {
    KW_ASSERT(pending->waiting > 0);
    if (--pending->waiting > 0) return;
    if (pending->session && pending->code) {
        kw_api_reply_raft_error(pending->api, &pending->reply, pending->code);
    } else {
        kw_str_resp_int(&pending->reply, pending->count);
    }
    kw_api_pending_done(pending);
}
