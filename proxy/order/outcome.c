/*
 * What each outcome means for each kind of request.
 *
 * - A read is repeated, unless it may have killed its node.
 * - A write is repeated only if it has certainly not run, or that run has not survived its node. That includes a
 *   blocking pop, which has most likely popped nothing.
 * - Watches belong to a connection, and end with EXEC. Simply resending a watched EXEC would run it without them.
 * - The proxy has no copy of an upload, which is a command with a large value that it streams to the node. Only the
 *   module can return one. An upload that has not begun is probed for, and counts as a read or a write. One that was
 *   sent completely gets INDOUBT even if it only reads, because the other errors would say that it did not run.
 */
#include "proxy/order/outcome.h"

#include "proxy/core/pipeline.h"

enum kind { READ, WRITE, WATCHED_READ, WATCHED_WRITE, UPLOAD_READ, UPLOAD_WRITE, KIND_COUNT };

#define RESEND    KW_VERDICT_RESEND
#define INQUIRE   KW_VERDICT_INQUIRE
#define RENEW     KW_VERDICT_RENEW_WATCH
#define TAKE_BACK KW_VERDICT_TAKE_BACK
#define FAIL      KW_VERDICT_FAIL
#define IN_DOUBT  KW_VERDICT_IN_DOUBT

/* clang-format off */
static const enum kw_order_verdict verdicts[KIND_COUNT][KW_OUTCOME_COUNT] = {
    /*                  LOCKED     REDIRECTED  RETURNED  UNSENT  LOST      TIMED_OUT  EXPIRED */
    [READ]          = { RESEND,    RESEND,     RESEND,   RESEND, INQUIRE,  FAIL,      FAIL },
    [WRITE]         = { RESEND,    RESEND,     RESEND,   RESEND, INQUIRE,  IN_DOUBT,  FAIL },
    [WATCHED_READ]  = { RENEW,     RENEW,      FAIL,     RENEW,  RENEW,    FAIL,      FAIL },
    [WATCHED_WRITE] = { RENEW,     RENEW,      FAIL,     RENEW,  INQUIRE,  IN_DOUBT,  FAIL },
    [UPLOAD_READ]   = { TAKE_BACK, FAIL,       FAIL,     FAIL,   IN_DOUBT, FAIL,      FAIL },
    [UPLOAD_WRITE]  = { TAKE_BACK, FAIL,       FAIL,     FAIL,   IN_DOUBT, IN_DOUBT,  FAIL },
};
/* clang-format on */

static bool has_begun_upload(const struct kw_request *req) {
    if (!req->attempt.is_streamed) return false;
    const struct kw_upload *upload = req->pipeline->upload;
    bool is_receiving = upload && upload->request == req;
    return !is_receiving || upload->sent > 0;
}

static enum kind kind_of(const struct kw_request *req) {
    bool is_read = kw_request_is_read(req);
    if (has_begun_upload(req)) return is_read ? UPLOAD_READ : UPLOAD_WRITE;
    if (kw_request_is_watched_exec(req)) return is_read ? WATCHED_READ : WATCHED_WRITE;
    return is_read ? READ : WRITE;
}

enum kw_order_verdict kw_order_outcome_judge(const struct kw_request *req, enum kw_order_outcome outcome) {
    KW_ASSERT(req->pipeline && outcome < KW_OUTCOME_COUNT);
    enum kw_order_verdict verdict = verdicts[kind_of(req)][outcome];
    bool may_have_written = req->order.is_in_doubt && !kw_request_is_read(req);
    return verdict == FAIL && may_have_written ? IN_DOUBT : verdict;
}
