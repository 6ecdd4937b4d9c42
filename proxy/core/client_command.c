/* Writes and reads the client's commands that a request or a transaction keeps. */
#include "proxy/core/client_command.h"

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"

void kw_client_command_append(struct kw_outq *kept, struct kw_worker *worker, const char *bytes, size_t len) {
    int err = kw_request_append_copy(worker, kept, bytes, len);
    KW_ASSERT(err == 0);
}

void kw_client_command_share(struct kw_outq *kept, struct kw_worker *worker, struct kw_chunk *chunk, size_t off,
                             size_t len) {
    int err = kw_outq_ref_try(kept, worker->pool, chunk, off, len);
    KW_ASSERT(err == 0);
}

void kw_client_command_select(struct kw_outq *kept, struct kw_worker *worker, unsigned database) {
    char line[KW_RESP_HEADER_MAX];
    kw_client_command_append(kept, worker, line, kw_str_format_resp_header(line, ':', database));
}

struct kw_arg kw_client_command_bytes(const struct kw_outq *kept, struct kw_str *joined) {
    KW_ASSERT(kept->head && joined->len == 0);
    if (kept->head == kept->tail) return (struct kw_arg){kept->head->chunk->data + kept->head->off, kept->bytes};
    kw_outq_append_to(kept, 0, joined);
    return (struct kw_arg){joined->data, joined->len};
}

size_t kw_client_command_next(struct kw_arg *rest, unsigned *database, struct kw_arg **argv) {
    if (rest->len > 0 && rest->data[0] == ':') {
        size_t line_len = kw_resp_line_len(rest->data, rest->len) + 2;
        *database = (unsigned)kw_arg_digits(rest->data + 1, rest->data + line_len);
        *rest = (struct kw_arg){rest->data + line_len, rest->len - line_len};
    }
    return kw_request_parser_next_argv(rest, argv);
}

void kw_client_command_copy(const struct kw_request *req, struct kw_str *out) {
    if (kw_client_command_is_kept(req)) {
        kw_outq_append_to(&req->replay.command, 0, out);
    } else {
        kw_frame_append_to(&req->frame, out);
    }
}

void kw_client_command_replace_arg(struct kw_worker *worker, struct kw_request *req, size_t at, struct kw_arg value) {
    if (!kw_client_command_is_kept(req)) return;
    struct kw_str joined = {0}, replaced = {0};
    struct kw_arg bytes = kw_client_command_bytes(&req->replay.command, &joined), *argv = NULL;
    size_t argc = kw_request_parser_next_argv(&bytes, &argv);
    KW_ASSERT(at < argc && bytes.len == 0);
    argv[at] = value;
    kw_resp_command_argv(&replaced, argv, argc);
    kw_outq_clear(&req->replay.command, worker->pool);
    kw_client_command_append(&req->replay.command, worker, replaced.data, replaced.len);
    kw_free(argv);
    kw_str_deinit(&joined);
    kw_str_deinit(&replaced);
}

/* Returns the offset after the nth argument of a command that starts with `head`. */
static size_t end_of_arg(struct kw_arg head, uint32_t nth) {
    struct kw_arg arg;
    bool is_found = kw_request_parser_peek_arg(head.data, head.len, nth, &arg);
    KW_ASSERT(is_found);
    return (size_t)(arg.data - head.data) + arg.len + 2;
}

void kw_client_command_begin_upload(struct kw_worker *worker, struct kw_request *req, struct kw_arg received,
                                    uint32_t last_key) {
    req->replay.database = req->pipeline->database;
    req->replay.last_key = last_key;
    kw_client_command_append(&req->replay.command, worker, received.data, end_of_arg(received, last_key));
}

void kw_client_command_end_upload(struct kw_worker *worker, struct kw_request *req) {
    if (!kw_client_command_is_kept(req)) return;
    KW_ASSERT(!req->frame.chunk);
    size_t head_max = req->replay.command.bytes + (size_t)req->replay.last_key * (KW_NAME_GROWTH + KW_RESP_HEADER_MAX);
    char *head = kw_malloc(head_max);
    size_t skip =
        end_of_arg((struct kw_arg){head, kw_outq_peek(&req->frame.rest, head, head_max)}, req->replay.last_key);
    kw_free(head);
    for (const struct kw_seg *seg = req->frame.rest.head; seg; seg = seg->next) {
        size_t skipped = skip < seg->len ? skip : seg->len;
        kw_client_command_share(&req->replay.command, worker, seg->chunk, seg->off + skipped, seg->len - skipped);
        skip -= skipped;
    }
}
