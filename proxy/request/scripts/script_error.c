/* The server appends the script's line to a raised error. A returned one has Keyway's mark after its code. */
#include "proxy/request/scripts/script_error.h"

#include <string.h>

#include "base/alloc.h"
#include "proxy/core/worker.h"

static const char mark[] = " KW.RAN";

enum { HEAD_SIZE = 32 }; /* more than the longest code that own_error.lua marks, and the mark */

/* Returns the offset of the mark, or 0 if the reply has none. */
static size_t find_mark(const struct kw_request *req) {
    char head[HEAD_SIZE];
    head[kw_outq_peek(&req->reply, head, sizeof(head) - 1)] = '\0';
    size_t code_end = strcspn(head, " ");
    return head[0] == '-' && strncmp(head + code_end, mark, strlen(mark)) == 0 ? code_end : 0;
}

/* Such an error ends like "script: 1f3a, on @user_script:2." A rejection can quote arguments, but ends differently. */
static bool is_raised(const struct kw_request *req) {
    char *error = kw_request_copy_reply(req);
    bool has_line = strstr(error, "script: ") && strstr(error, ".\r\n");
    kw_free(error);
    return has_line;
}

bool kw_script_error_is_own(const struct kw_request *req) {
    return req->plan.script && (find_mark(req) || is_raised(req));
}

bool kw_script_error_remove_mark(struct kw_worker *worker, struct kw_request *req) {
    size_t code_end = find_mark(req);
    if (code_end == 0) return true;
    KW_ASSERT(code_end + strlen(mark) <= req->reply.bytes);
    struct kw_outq rest = {0};
    kw_outq_splice(&rest, &req->reply);
    bool is_moved = kw_outq_move_try(&req->reply, &rest, worker->pool, code_end) == 0;
    if (is_moved) kw_outq_consume(&rest, worker->pool, strlen(mark));
    kw_outq_splice(&req->reply, &rest);
    return is_moved;
}
