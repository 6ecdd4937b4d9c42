/* LOCK INFO and LIST, SESSION LIST: what the state knows. Only the leader answers, once a majority has confirmed
 * it. */
#include <stdio.h>

#include "base/base.h"
#include "raft/api/api_internal.h"

enum { SHOWN_MAX = 100, COUNT = 100, COUNT_MAX = 1000 };

static const char *const kinds[] = {
    [KW_LOCK_EXCLUSIVE] = "exclusive", [KW_LOCK_SHARED] = "shared", [KW_LOCK_COUNTING] = "counting"};

/* ---- INFO ---- */

static void print_claim(struct kw_api_call *call, const struct kw_claim *claim) {
    kw_str_resp_map(call->out, call->resp, 5);
    kw_api_pair_bulk(call->out, "owner", claim->owner, claim->owner_len);
    if (claim->token)
        kw_api_pair_int(call->out, "token", (long long)claim->token);
    else
        kw_api_pair_int(call->out, "wait_ms", (long long)claim->wait_ms);
    kw_api_pair_int(call->out, "ttl_ms", (long long)claim->ttl_ms);
    kw_api_pair_int(call->out, "times", (long long)claim->count);
    kw_api_pair_int(call->out, "session", (long long)claim->session);
}

/* The first SHOWN_MAX of a list. */
static void print_claims(struct kw_api_call *call, const char *name, uint64_t count, uint64_t first) {
    struct kw_claim claim;
    uint64_t id = first, left = count < SHOWN_MAX ? count : SHOWN_MAX;
    kw_str_resp_text(call->out, name);
    kw_str_resp_array(call->out, (size_t)left);
    for (; left > 0 && kw_claim_read(kw_api_state(call->api), id, &claim); left--, id = claim.next) {
        print_claim(call, &claim);
    }
}

/* INFO name */
void kw_api_lock_info(struct kw_api_call *call) {
    struct kw_lock lock;
    if (!kw_lock_read(kw_api_state(call->api), &call->args[0], &lock)) {
        kw_str_resp_null(call->out, call->resp);
        return;
    }
    kw_str_resp_map(call->out, call->resp, 5);
    kw_api_pair_text(call->out, "kind", lock.holders ? kinds[lock.kind] : "free");
    kw_api_pair_int(call->out, "holders", (long long)lock.holders);
    kw_api_pair_int(call->out, "waiters", (long long)lock.waiters);
    print_claims(call, "held_by", lock.holders, lock.first_holder);
    print_claims(call, "queue", lock.waiters, lock.first_waiter);
}

/* ---- LIST ---- */

/* [cursor [COUNT n]]; false after an error was written. */
static bool list_args(struct kw_api_call *call, uint64_t *cursor, long long *count) {
    *cursor = 0;
    *count = COUNT;
    if (call->arg_count > 0 && !kw_api_u64(&call->args[0], cursor)) {
        kw_str_resp_error(call->out, "ERR invalid cursor");
        return false;
    }
    bool counted = call->arg_count == 3 && kw_arg_is(&call->args[1], "count") && kw_api_int(&call->args[2], count);
    if ((call->arg_count > 1 && !counted) || *count < 1) {
        kw_api_syntax(call);
        return false;
    }
    if (*count > COUNT_MAX) *count = COUNT_MAX;
    return true;
}

static void print_page(struct kw_api_call *call, uint64_t cursor, size_t rows, struct kw_str *page) {
    char text[24];
    snprintf(text, sizeof(text), "%llu", (unsigned long long)cursor);
    kw_str_resp_array(call->out, 2);
    kw_str_resp_text(call->out, text);
    kw_str_resp_array(call->out, rows);
    if (page->len) kw_str_append(call->out, page->data, page->len);
    kw_str_deinit(page);
}

void kw_api_lock_row(const struct kw_api_call *call, struct kw_str *out, const struct kw_arg *name,
                     const struct kw_lock *lock) {
    struct kw_claim holder;
    kw_str_resp_array(out, 5);
    kw_str_resp_bulk(out, name->data, name->len);
    kw_str_resp_text(out, lock->holders ? kinds[lock->kind] : "free");
    kw_str_resp_int(out, (long long)lock->holders);
    kw_str_resp_int(out, (long long)lock->waiters);
    if (lock->holders && kw_claim_read(kw_api_state(call->api), lock->first_holder, &holder))
        kw_str_resp_bulk(out, holder.owner, holder.owner_len);
    else
        kw_str_resp_null(out, call->resp);
}

void kw_api_lock_list(struct kw_api_call *call) {
    struct kw_str page = {0};
    struct kw_arg name;
    struct kw_lock lock;
    uint64_t cursor;
    long long count, rows = 0;
    if (!list_args(call, &cursor, &count)) return;
    for (; rows < count && kw_lock_next(kw_api_state(call->api), &cursor, &name, &lock); rows++) {
        kw_api_lock_row(call, &page, &name, &lock);
    }
    print_page(call, rows < count ? 0 : cursor, (size_t)rows, &page);
}

void kw_api_session_list(struct kw_api_call *call) {
    struct kw_str page = {0};
    struct kw_lock_session session;
    uint64_t cursor, id;
    long long count, scanned = 0;
    size_t rows = 0;
    if (!list_args(call, &cursor, &count)) return;
    /* Other users' sessions count toward COUNT, which bounds the work of one call. */
    for (; scanned < count && kw_lock_session_next(kw_api_state(call->api), &cursor, &id, &session); scanned++) {
        if (call->user && !kw_lock_session_allows(&session, call->user)) continue;
        rows++;
        kw_str_resp_array(&page, 3);
        kw_str_resp_int(&page, (long long)id);
        kw_str_resp_int(&page, (long long)session.ttl_ms);
        kw_str_resp_int(&page, (long long)session.claims);
    }
    print_page(call, scanned < count ? 0 : cursor, rows, &page);
}
