/* Allocates requests from a per-worker free list, and stores their frames and replies. Small ones share one chunk. */
#include "proxy/core/request.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/resp/request_parser.h"
#include "base/resp/resp.h"
#include "base/sm.h"
#include "base/str.h"
#include "lua/client_scripts/script.h"
#include "meta/client/meta_client.h"
#include "proxy/core/features.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

enum {
    FREE_REQUESTS_MAX = 16384,
    FREE_REQUESTS_KEPT = 1024, /* minimum left by a trim */
    PARK_CHUNK = 16 * 1024,
    PARK_REPLY_MAX = 1024,
};

/* Zeroes a request in pieces. GCC turns one memset of this size into `rep stos`, which is slow to start. */
static KW_INLINE void zero(struct kw_request *req) {
    enum { PIECE = 64 };
#pragma GCC unroll 8
    for (size_t at = 0; at < sizeof(*req); at += PIECE) {
        memset((char *)req + at, 0, sizeof(*req) - at < PIECE ? sizeof(*req) - at : PIECE);
    }
}

KW_INLINE struct kw_request *kw_request_new(struct kw_worker *worker) {
    struct kw_request *req = worker->requests.free;
    if (KW_LIKELY(req != NULL)) {
        worker->requests.free = req->queue_next;
        if (--worker->requests.free_count < worker->requests.free_low) {
            worker->requests.free_low = worker->requests.free_count;
        }
        kw_request_prefetch(worker->requests.free);
        zero(req);
    } else {
        req = kw_calloc(1, sizeof(*req));
    }
    req->plan.slot = -1;
    return req;
}

void kw_request_trim(struct kw_worker *worker) {
    KW_ASSERT(worker->requests.free_low <= worker->requests.free_count);
    size_t unneeded =
        worker->requests.free_low > FREE_REQUESTS_KEPT ? worker->requests.free_low - FREE_REQUESTS_KEPT : 0;
    for (; unneeded > 0; unneeded--) {
        struct kw_request *req = worker->requests.free;
        worker->requests.free = req->queue_next;
        worker->requests.free_count--;
        kw_free(req);
    }
    worker->requests.free_low = worker->requests.free_count;
}

void kw_request_pool_deinit(struct kw_worker *worker) {
    for (struct kw_request *req; (req = worker->requests.free); kw_free(req)) worker->requests.free = req->queue_next;
    if (worker->requests.park) kw_chunk_unref(worker->requests.park);
    worker->requests.park = NULL;
}

void kw_request_frame_clear(struct kw_worker *worker, struct kw_frame *frame) {
    if (frame->chunk) kw_chunk_unref(frame->chunk);
    kw_outq_clear(&frame->rest, worker->pool);
    *frame = (struct kw_frame){0};
}

/* Frees the things that few requests have. */
static KW_NOINLINE void free_extras(struct kw_worker *worker, struct kw_request *req) {
    if (req->fence.token_query && worker->leader) kw_meta_client_cancel(worker->leader, req->fence.token_query);
    kw_script_release(req->plan.script);
    if (req->order.awaits_ask) req->ask_waiter->internal.context = NULL;
    if (req->blocking.place) kw_pipeline_client.free_place(req);
    if (req->order.txn) kw_features.free_txn(req);
    kw_outq_clear(&req->frame.rest, worker->pool);
    kw_outq_clear(&req->replay.command, worker->pool);
    if (req->group) kw_request_group_free(worker, req->group);
}

/* The bitwise operators save a branch for each pointer. */
static KW_INLINE bool has_extras(const struct kw_request *req) {
    return (uintptr_t)req->fence.token_query | (uintptr_t)req->plan.script | (uintptr_t)req->blocking.place |
           (uintptr_t)req->order.txn | (uintptr_t)req->frame.rest.head | (uintptr_t)req->replay.command.head |
           (uintptr_t)req->group | req->order.awaits_ask;
}

KW_INLINE void kw_request_free(struct kw_worker *worker, struct kw_request *req) {
    if (KW_UNLIKELY(has_extras(req))) free_extras(worker, req);
    if (req->frame.chunk) kw_chunk_unref(req->frame.chunk);
    kw_outq_clear(&req->reply, worker->pool);
    if (KW_UNLIKELY(worker->requests.free_count >= FREE_REQUESTS_MAX)) {
        kw_free(req);
        return;
    }
    req->queue_next = worker->requests.free;
    worker->requests.free = req;
    worker->requests.free_count++;
}

#define BIT(name)        KW_SM_BIT(KW_REQ_##name)
#define X(name, allowed) allowed,
static const struct kw_sm request_sm = {.next = {KW_REQUEST_STATES(X)}};
#undef X

KW_INLINE void kw_request_set_state(struct kw_request *req, enum kw_request_state state) {
    KW_SM_MOVE(&request_sm, req, state, (uint8_t)state);
}

static KW_NOINLINE struct kw_chunk *replace_park(struct kw_worker *worker, size_t len) {
    struct kw_chunk *chunk = kw_chunk_new_try(worker->pool, len > PARK_CHUNK ? len : PARK_CHUNK);
    if (!chunk) return NULL;
    if (worker->requests.park) kw_chunk_unref(worker->requests.park);
    return worker->requests.park = chunk;
}

/* Copies `bytes` into a shared chunk, at offset `*off`. Returns that chunk (borrowed), or NULL if out of memory. */
static KW_INLINE struct kw_chunk *park(struct kw_worker *worker, const void *bytes, size_t len, size_t *off) {
    struct kw_chunk *chunk = worker->requests.park;
    if (KW_UNLIKELY(!chunk || chunk->cap - chunk->len < len) && !(chunk = replace_park(worker, len))) return NULL;
    *off = chunk->len;
    chunk->len += len;
    memcpy(chunk->data + *off, bytes, len);
    return chunk;
}

int kw_request_copy_frame(struct kw_worker *worker, struct kw_request *req, const void *bytes, size_t len) {
    size_t off;
    struct kw_chunk *chunk = park(worker, bytes, len, &off);
    if (!chunk) return KW_ENOMEM;
    req->frame.chunk = kw_chunk_ref(chunk);
    req->frame.off = off;
    req->frame.len = len;
    return 0;
}

int kw_request_append_copy(struct kw_worker *worker, struct kw_outq *queue, const void *bytes, size_t len) {
    size_t off;
    struct kw_chunk *chunk = park(worker, bytes, len, &off);
    return chunk ? kw_outq_ref_try(queue, worker->pool, chunk, off, len) : KW_ENOMEM;
}

KW_INLINE int kw_request_buffer_reply(struct kw_worker *worker, struct kw_request *req, struct kw_chunk *chunk,
                                      size_t off, size_t len) {
    /* Otherwise each small buffered reply would need its own chunk. */
    if (KW_LIKELY(len < PARK_REPLY_MAX && !req->reply.head)) {
        chunk = park(worker, chunk->data + off, len, &off);
        return chunk ? kw_outq_ref_try(&req->reply, worker->pool, chunk, off, len) : KW_ENOMEM;
    }
    return kw_outq_add_try(&req->reply, worker->pool, chunk, off, len);
}

bool kw_request_uses_lane(const struct kw_request *req, struct kw_arg frame) {
    return req->plan.flags & KW_REQF_PUBLISH && frame.data && kw_starts_with(frame.data, frame.len, KW_LANE_CALL);
}

size_t kw_request_first_arg(const struct kw_request *req) {
    if (req->plan.flags & KW_REQF_WRAPPED_SCRIPT) return KW_WRAPPED_CALL_ARG;
    return kw_request_uses_lane(req, kw_frame_head(&req->frame)) ? 2 : 0;
}

size_t kw_request_args(const struct kw_request *req, struct kw_arg **argv) {
    struct kw_arg frame = kw_frame_chunk(&req->frame);
    *argv = NULL;
    return req->frame.rest.bytes ? 0 : kw_request_parser_next_argv(&frame, argv);
}

struct kw_arg kw_request_arg(const struct kw_request *req, unsigned nth) {
    struct kw_arg arg, head = kw_frame_head(&req->frame);
    return head.data && kw_request_parser_peek_arg(head.data, head.len, nth, &arg) ? arg : (struct kw_arg){0};
}

bool kw_request_keys_init(struct kw_request_keys *parsed, const struct kw_request *req) {
    kw_command_keys_init(&parsed->keys);
    parsed->argc = kw_request_args(req, &parsed->argv);
    return parsed->argc && kw_command_keys(req->plan.cmd, parsed->argv, parsed->argc, &parsed->keys) > 0;
}

void kw_request_keys_deinit(struct kw_request_keys *parsed) {
    kw_free(parsed->argv);
    kw_command_keys_deinit(&parsed->keys);
}

struct kw_node *kw_request_node(const struct kw_worker *worker, const struct kw_request *req) {
    return req->attempt.target || req->plan.slot < 0 ? req->attempt.target
                                                     : kw_worker_owner(worker, (unsigned)req->plan.slot);
}

uint64_t kw_request_timeout_us(const struct kw_worker *worker) {
    return kw_server_limits(worker->server)->request_timeout_us + worker->clock.paused_us;
}

char *kw_request_copy_reply(const struct kw_request *req) {
    char *text = kw_malloc(req->reply.bytes + 1);
    text[kw_outq_peek(&req->reply, text, req->reply.bytes)] = '\0';
    return text;
}

bool kw_request_has_error(const struct kw_request *req, const char *code) {
    char head[32];
    KW_ASSERT(strlen(code) < sizeof(head) - 2);
    return kw_resp_is_error(head, kw_outq_peek(&req->reply, head, sizeof(head)), code);
}

void kw_request_clear_reply(struct kw_worker *worker, struct kw_request *req) {
    if (req->pipeline) req->pipeline->held_bytes -= req->reply.bytes;
    kw_outq_clear(&req->reply, worker->pool);
}

void kw_request_reply_text(struct kw_worker *worker, struct kw_request *req, const char *bytes, size_t len) {
    kw_request_clear_reply(worker, req);
    char *copy = kw_outq_copy_try(&req->reply, worker->pool, bytes, len, len);
    KW_ASSERT(copy || len > 65536); /* failing to allocate a small reply is fatal */
    req->reply_type = bytes[0];
    if (req->pipeline) req->pipeline->held_bytes += req->reply.bytes;
}

void kw_request_reply_error(struct kw_worker *worker, struct kw_request *req, const char *fmt, ...) {
    struct kw_str line = {0};
    va_list args;
    va_start(args, fmt);
    char plain[512];
    vsnprintf(plain, sizeof(plain), fmt, args);
    va_end(args);
    kw_str_resp_error(&line, "%s", plain);
    kw_request_reply_text(worker, req, line.data, line.len);
    req->delivery.is_own_error = false;
    kw_str_deinit(&line);
}

struct kw_request_group *kw_request_group_new(uint32_t part_count, uint32_t key_count) {
    KW_ASSERT(part_count > 0);
    size_t parts_bytes = part_count * sizeof(struct kw_request *);
    struct kw_request_group *group = kw_calloc(1, sizeof(*group) + parts_bytes + key_count * sizeof(uint32_t));
    group->parts = (struct kw_request **)(group + 1);
    group->part_count = part_count;
    group->key_part = (uint32_t *)(group->parts + part_count);
    group->key_count = key_count;
    group->pending = part_count;
    return group;
}

void kw_request_group_free(struct kw_worker *worker, struct kw_request_group *group) {
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (group->parts[i]) kw_request_free(worker, group->parts[i]);
    }
    if (group->free_context) group->free_context(group->context);
    kw_free(group);
}
