/* Reads the gate's verdict and verifies unknown tokens. The verification state is stored in the gate's arguments. */
#include "proxy/locks/token_gate.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "base/resp/resp.h"
#include "cluster/catalog/client_user.h"
#include "cluster/slot.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/reply_element.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/meta/service_call.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/watch/watch.h"
#include "proxy/upstream/link_internal.h"

enum { GATE_RECORD = 3, GATE_GUARD, GATE_TOKEN, GATE_SEED, GATE_NONCE, GATE_HOLDERS, GATE_ARGC };
enum { VERDICT_MAX = 400 };

/* The call of the gate in a request's frame, and what follows it. Borrowed from the frame. */
struct gate {
    struct kw_arg argv[GATE_ARGC];
    struct kw_arg rest;
};

void kw_token_gate_record_name(struct kw_str *out, const struct kw_arg *lock, unsigned slot) {
    kw_str_printf(out, KW_TOKEN_GATE_PREFIX "%.*s}", (int)KW_SLOT_TAG_LEN, kw_slot_tag(slot));
    kw_str_append(out, lock->data, lock->len);
}

static void append_gate(struct kw_str *out, const struct kw_arg argv[GATE_ARGC]) {
    kw_str_append_text(out, KW_RESP_MULTI);
    kw_resp_command_argv(out, argv, GATE_ARGC);
}

void kw_token_gate_begin_frames(struct kw_str *out, const struct kw_arg *record, const struct kw_arg *token,
                                bool needs_stable_slot) {
    /* A migrating slot rejects the whole transaction if this name, which no key has, is declared as a key. */
    struct kw_arg guard = {record->data, strlen(KW_TOKEN_GATE_PREFIX) + KW_SLOT_TAG_LEN + 1};
    char seed[24];
    size_t seed_len = (size_t)snprintf(seed, sizeof(seed), "%llu", (unsigned long long)kw_clock_us());
    struct kw_str script = {0};
    const char *rest = kw_lua_embedded_append_until(&script, kw_lua_fenced_gate, "PROXY_SECRET");
    kw_str_printf(&script, "'%s'%s", kw_client_user_secret(), rest);
    const struct kw_arg argv[GATE_ARGC] = {
        {"EVAL", 4},
        {script.data, script.len},
        {needs_stable_slot ? "2" : "1", 1},
        *record,
        guard,
        *token,
        {seed, seed_len},
        {"", 0},
        {"", 0},
    };
    append_gate(out, argv);
    kw_str_deinit(&script);
}

static struct gate read_gate(const struct kw_request *req) {
    KW_ASSERT(req->frame.chunk && req->frame.rest.bytes == 0);
    struct kw_arg *argv = NULL, frame = kw_frame_chunk(&req->frame);
    struct gate gate = {.rest = {frame.data + strlen(KW_RESP_MULTI), frame.len - strlen(KW_RESP_MULTI)}};
    size_t argc = kw_request_parser_next_argv(&gate.rest, &argv);
    KW_ASSERT(argc == GATE_ARGC);
    memcpy(gate.argv, argv, sizeof(gate.argv));
    kw_free(argv);
    return gate;
}

/* Reads the lock's name and the token, which are borrowed from the request. */
static void read_lock(const struct kw_request *req, struct kw_arg *lock, struct kw_arg *token) {
    const size_t prefix_len = strlen(KW_TOKEN_GATE_PREFIX) + KW_SLOT_TAG_LEN + 1;
    struct gate gate = read_gate(req);
    *lock = (struct kw_arg){gate.argv[GATE_RECORD].data + prefix_len, gate.argv[GATE_RECORD].len - prefix_len};
    *token = gate.argv[GATE_TOKEN];
}

/* Replaces the request's frame, which invalidates `gate`. On failure, sets the reply and returns false. */
static bool write_gate(struct kw_worker *worker, struct kw_request *req, const struct gate *gate) {
    struct kw_str frames = {0};
    append_gate(&frames, gate->argv);
    kw_str_append(&frames, gate->rest.data, gate->rest.len);
    kw_request_frame_clear(worker, &req->frame);
    int err = kw_request_copy_frame(worker, req, frames.data, frames.len);
    kw_str_deinit(&frames);
    if (err) kw_request_reply_error(worker, req, "ERR out of memory");
    return err == 0;
}

static void reply_stale(struct kw_worker *worker, struct kw_request *req) {
    struct kw_arg token = read_gate(req).argv[GATE_TOKEN];
    kw_request_reply_error(worker, req,
                           "STALETOKEN Token %.*s does not hold the lock. The command did not run. Acquire the lock "
                           "again.",
                           (int)token.len, token.data);
}

/* ---- Verification by the metadata service */

/* Passes an array of integers to the gate, each followed by a space. */
static bool write_holders(struct kw_worker *worker, struct kw_request *req, const char *reply, size_t len) {
    struct kw_str holders = {0};
    struct gate gate = read_gate(req);
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    for (size_t left = kw_resp_take_array(&reader); left > 0; left--)
        kw_str_printf(&holders, "%lld ", kw_resp_take_integer(&reader));
    gate.argv[GATE_HOLDERS] = (struct kw_arg){holders.data, holders.len};
    bool written = write_gate(worker, req, &gate);
    kw_str_deinit(&holders);
    return written;
}

static bool on_holders(void *ctx, const char *reply, size_t len) {
    struct kw_request *req = ctx;
    struct kw_worker *worker = req->pipeline->worker;
    req->fence.token_query = NULL;
    if (req->state != KW_REQ_PARKED) return true; /* it timed out, and is waiting for earlier replies */
    if (reply[0] == '*' && write_holders(worker, req, reply, len)) {
        kw_order_queue_retry_now(req->pipeline);
        return true;
    }
    if (reply[0] == '$') reply_stale(worker, req);
    if (kw_resp_is_error(reply, len, "ERR")) {
        kw_request_reply_error(worker, req,
                               "ERR The metadata service cannot verify fencing tokens (%.*s). The command did not run. "
                               "Upgrade the metadata nodes.",
                               (int)(len - 3), reply + 1);
    }
    kw_reply_queue_complete_active(worker, req);
    return true;
}

static void query_holders(struct kw_worker *worker, struct kw_request *req) {
    struct kw_meta_client *leader = kw_worker_leader(worker);
    struct kw_arg argv[4] = {{"KEYWAY", 6}, {"HOLDERS", 7}};
    read_lock(req, &argv[2], &argv[3]);
    unsigned timeout_ms = (unsigned)(kw_request_timeout_us(worker) / 1000);
    /* The client gets this reply if the query fails or the request times out. */
    kw_request_reply_error(worker, req,
                           "NOQUORUM The metadata service did not verify the fencing token in time. The command did "
                           "not run. Try again.");
    if (leader) {
        req->fence.token_query = kw_service_call_leader(leader, argv, KW_ARRAY_LEN(argv), timeout_ms, on_holders, req);
    } else {
        kw_reply_queue_complete_active(worker, req);
    }
}

/*
 * EXEC has ended the client's WATCH, so the transaction must not be sent again. Only the gate is, so that the token is
 * known when the client retries after the nil reply.
 */
static void keep_only_gate(struct kw_request *req, struct gate *gate) {
    gate->rest = (struct kw_arg){KW_RESP_EXEC, strlen(KW_RESP_EXEC)};
    req->plan.flags &= ~(uint32_t)(KW_REQF_WATCH | KW_REQF_PUBLISH | KW_REQF_EVALSHA);
    req->plan.skipped_replies = 2;
    req->fence.kind = KW_FENCED_GATE_ONLY;
}

static void begin_verification(struct kw_link *link, struct kw_request *req, struct kw_arg nonce) {
    struct kw_worker *worker = link->worker;
    struct gate gate = read_gate(req);
    gate.argv[GATE_NONCE] = nonce;
    gate.argv[GATE_HOLDERS].len = 0;
    kw_link_pop(link);
    if (req->plan.flags & KW_REQF_EXCLUSIVE) kw_private_link_finished(link, req);
    if (req->plan.flags & KW_REQF_WATCH) keep_only_gate(req, &gate);
    kw_order_retry_resend(req, KW_RETRY_REPAIRED);
    if (write_gate(worker, req, &gate)) {
        query_holders(worker, req);
    } else {
        kw_reply_queue_complete_active(worker, req);
    }
}

/* ---- Replies */

bool kw_token_gate_check_reply(struct kw_link *link, struct kw_request *req) {
    static const char unverified[] = "-UNVERIFIED ", stale[] = "-STALETOKEN";
    char head[VERDICT_MAX + 1];
    head[kw_outq_peek(&req->reply, head, VERDICT_MAX)] = '\0';
    const char *verdict = head + strcspn(head, "\n");
    if (!verdict[0] || verdict[1] != '-') return true; /* accepted, or a watched key was changed */
    verdict++;
    size_t len = strcspn(verdict, "\r");
    if (strncmp(verdict, unverified, strlen(unverified)) == 0) {
        begin_verification(link, req, (struct kw_arg){verdict + strlen(unverified), len - strlen(unverified)});
        return false;
    }
    if (strncmp(verdict, stale, strlen(stale)) == 0) {
        reply_stale(link->worker, req);
    } else {
        kw_request_reply_error(link->worker, req, "%.*s", (int)len - 1, verdict + 1);
    }
    return true;
}

#define EXACT_MARK "+KW.EXACT"

/* Takes the rest of a status of lua/scripts/fenced/exact.lua. A client's script can return one too, so any text is
 * safe. */
static void append_exact(struct kw_str *out, struct kw_arg words, int resp) {
    bool is_list = kw_arg_equals(kw_arg_cut(&words, ' '), "*");
    struct kw_str items = {0};
    size_t count = 0;
    do {
        struct kw_arg word = kw_arg_cut(&words, ' ');
        long long number;
        if (kw_arg_int(&word, &number))
            kw_str_resp_int(&items, number);
        else
            kw_str_resp_null(&items, resp);
        count++;
    } while (is_list && words.len > 0);
    if (is_list) kw_str_resp_array(out, count);
    kw_str_append(out, items.data, items.len);
    kw_str_deinit(&items);
}

/* Moves the first element of `from` to `to`, and restores its integers. Returns false if out of memory. */
static bool move_reply(struct kw_worker *worker, struct kw_outq *to, struct kw_outq *from, int resp) {
    const size_t mark_len = strlen(EXACT_MARK);
    char head[sizeof(EXACT_MARK)];
    size_t len = kw_reply_element_bytes(from);
    bool is_exact = len >= mark_len + 2 && kw_starts_with(head, kw_outq_peek(from, head, mark_len), EXACT_MARK);
    if (!is_exact) return len > 0 && kw_outq_move_try(to, from, worker->pool, len) == 0;

    char *line = kw_malloc(len);
    struct kw_str exact = {0};
    kw_outq_peek(from, line, len);
    kw_outq_consume(from, worker->pool, len);
    append_exact(&exact, (struct kw_arg){line + mark_len, len - mark_len - 2}, resp);
    bool ok = kw_outq_copy_try(to, worker->pool, exact.data, exact.len, exact.len);
    kw_str_deinit(&exact);
    kw_free(line);
    return ok;
}

bool kw_token_gate_unwrap_reply(struct kw_request *req) {
    struct kw_worker *worker = req->pipeline->worker;
    struct kw_outq reply = {0};
    char header[KW_RESP_HEADER_MAX];
    if (kw_outq_peek(&req->reply, header, 2) < 2 || header[0] != '*' || header[1] == '-') return true;
    if (req->fence.kind == KW_FENCED_GATE_ONLY) {
        kw_watch_reply_nil(worker, req);
        return true;
    }
    size_t before = req->reply.bytes;
    size_t count = (size_t)kw_reply_element_take_header(worker, &req->reply, '*') - 1;
    kw_outq_consume(&req->reply, worker->pool, kw_reply_element_bytes(&req->reply));
    bool ok =
        req->fence.kind == KW_FENCED_COMMAND ||
        kw_outq_copy_try(&reply, worker->pool, header, kw_str_format_resp_header(header, '*', count), sizeof(header));
    for (size_t i = 0; ok && i < count; i++) ok = move_reply(worker, &reply, &req->reply, kw_request_resp(req));
    kw_outq_splice(&reply, &req->reply);
    kw_outq_splice(&req->reply, &reply);
    req->pipeline->held_bytes -= before - req->reply.bytes;
    /* reply_type stays that of EXEC: a script that fails may have written, so its error is never a redirect. */
    return ok;
}
