/* LOCK INFO, LOCK LIST, SESSION LIST and KEYWAY HOLDERS. These are linearizable reads, which only the leader serves. */
#include "meta/locks/info.h"

#include "meta/api/args.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"

enum { SHOWN_MAX = 100, COUNT = 100, COUNT_MAX = 1000, LISTED_MAX = 128 };

static const char *const kinds[] = {
    [KW_LOCK_EXCLUSIVE] = "exclusive", [KW_LOCK_SHARED] = "shared", [KW_LOCK_COUNTING] = "counting"};

/* ---- INFO ---- */

static void print_claim(struct kw_api_call *call, const struct kw_claim *claim) {
    kw_str_resp_map(call->out, call->resp, 5);
    kw_api_reply_pair_bulk(call->out, "owner", claim->owner, claim->owner_len);
    if (claim->token)
        kw_str_resp_named_int(call->out, "token", (long long)claim->token);
    else
        kw_str_resp_named_int(call->out, "wait_ms", (long long)claim->wait_ms);
    kw_str_resp_named_int(call->out, "ttl_ms", (long long)claim->ttl_ms);
    kw_str_resp_named_int(call->out, "times", (long long)claim->count);
    kw_str_resp_named_int(call->out, "session", (long long)claim->session);
}

/* Writes up to SHOWN_MAX claims of a list. */
static void print_claims(struct kw_api_call *call, const char *name, uint64_t count, uint64_t first) {
    struct kw_claim claim;
    uint64_t id = first, left = count < SHOWN_MAX ? count : SHOWN_MAX;
    kw_str_resp_text(call->out, name);
    kw_str_resp_array(call->out, (size_t)left);
    for (; left > 0 && kw_lock_store_read_claim(kw_api_state(call->api), id, &claim); left--, id = claim.next) {
        print_claim(call, &claim);
    }
}

/* INFO name */
static void handle_lock_info(struct kw_api_call *call) {
    struct kw_lock lock;
    if (!kw_lock_store_read(kw_api_state(call->api), &call->args[0], &lock)) {
        kw_str_resp_null(call->out, call->resp);
        return;
    }
    kw_str_resp_map(call->out, call->resp, 5);
    kw_str_resp_named_text(call->out, "kind", lock.holders ? kinds[lock.kind] : "free");
    kw_str_resp_named_int(call->out, "holders", (long long)lock.holders);
    kw_str_resp_named_int(call->out, "waiters", (long long)lock.waiters);
    print_claims(call, "held_by", lock.holders, lock.first_holder);
    print_claims(call, "queue", lock.waiters, lock.first_waiter);
}

/*
 * HOLDERS name token: the read with which a proxy verifies a fencing token (proxy/locks/token_gate.h).
 *
 * Replies nil unless the token holds the lock. Otherwise replies [floor, highest, token ...]: no
 * holder has a token below `floor`, and every holder with a token up to `highest` is listed. If there are too many
 * holders to list, `highest` is 0 and only the given token is listed.
 */
static void handle_lock_holders(struct kw_api_call *call) {
    KW_ASSERT(call->linear);
    const struct kw_meta_state *state = kw_api_state(call->api);
    uint64_t tokens[LISTED_MAX], token, lowest = UINT64_MAX, highest = 0;
    size_t count = 0;
    bool holds = false;
    struct kw_lock lock;
    struct kw_claim claim;
    if (!kw_api_args_parse_number(call, 1, UINT64_MAX, &token)) return;
    (void)kw_lock_store_read(state, &call->args[0], &lock); /* a lock that does not exist has no holders */
    for (uint64_t id = lock.first_holder; count < lock.holders && kw_lock_store_read_claim(state, id, &claim);
         id = claim.next) {
        if (count < LISTED_MAX) tokens[count] = claim.token;
        count++;
        holds |= claim.token == token;
        if (claim.token < lowest) lowest = claim.token;
        if (claim.token > highest) highest = claim.token;
    }
    if (!holds) {
        kw_str_resp_null(call->out, call->resp);
        return;
    }
    if (count > LISTED_MAX) {
        highest = 0;
        tokens[0] = token;
        count = 1;
    }
    kw_str_resp_array(call->out, 2 + count);
    kw_str_resp_int(call->out, (long long)lowest);
    kw_str_resp_int(call->out, (long long)highest);
    for (size_t i = 0; i < count; i++) kw_str_resp_int(call->out, (long long)tokens[i]);
}

/* ---- LIST ---- */

/* Parses [cursor [COUNT n]]. Returns false after writing an error. */
static bool parse_list_args(struct kw_api_call *call, uint64_t *cursor, long long *count) {
    *cursor = 0;
    *count = COUNT;
    if (call->arg_count > 0 && !kw_api_args_u64(&call->args[0], cursor))
        return KW_API_REJECT(call->out, "ERR invalid cursor");
    bool counted = call->arg_count == 3 && kw_arg_is(&call->args[1], "count") && kw_arg_int(&call->args[2], count);
    if ((call->arg_count > 1 && !counted) || *count < 1) return kw_api_reply_syntax_error(call);
    if (*count > COUNT_MAX) *count = COUNT_MAX;
    return true;
}

void kw_lock_info_write_row(const struct kw_api_call *call, struct kw_str *out, const struct kw_arg *name,
                            const struct kw_lock *lock) {
    struct kw_claim holder;
    kw_str_resp_array(out, 5);
    kw_str_resp_bulk(out, name->data, name->len);
    kw_str_resp_text(out, lock->holders ? kinds[lock->kind] : "free");
    kw_str_resp_int(out, (long long)lock->holders);
    kw_str_resp_int(out, (long long)lock->waiters);
    if (lock->holders && kw_lock_store_read_claim(kw_api_state(call->api), lock->first_holder, &holder))
        kw_str_resp_bulk(out, holder.owner, holder.owner_len);
    else
        kw_str_resp_null(out, call->resp);
}

static void handle_lock_list(struct kw_api_call *call) {
    struct kw_api_list page = {0};
    struct kw_arg name;
    struct kw_lock lock;
    uint64_t cursor;
    long long count;
    if (!parse_list_args(call, &cursor, &count)) return;
    for (; count > 0 && kw_lock_store_next(kw_api_state(call->api), &cursor, &name, &lock); count--, page.count++) {
        kw_lock_info_write_row(call, &page.items, &name, &lock);
    }
    kw_api_list_write_page(&page, call->out, count > 0 ? 0 : cursor);
}

static void handle_session_list(struct kw_api_call *call) {
    struct kw_api_list page = {0};
    struct kw_lock_session session;
    uint64_t cursor, id;
    long long count, scanned = 0;
    if (!parse_list_args(call, &cursor, &count)) return;
    /* Other users' sessions count toward COUNT, which bounds the work of one call. */
    for (; scanned < count && kw_lock_store_next_session(kw_api_state(call->api), &cursor, &id, &session); scanned++) {
        if (call->user && !kw_lock_session_allows(&session, call->user)) continue;
        page.count++;
        kw_str_resp_array(&page.items, 3);
        kw_str_resp_int(&page.items, (long long)id);
        kw_str_resp_int(&page.items, (long long)session.ttl_ms);
        kw_str_resp_int(&page.items, (long long)session.claims);
    }
    kw_api_list_write_page(&page, call->out, scanned < count ? 0 : cursor);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|holders", 4, KW_API_READ, KW_API_LEADER_ONLY | KW_API_LOCKS, handle_lock_holders, 0, "<name> <token>", "Return the fencing tokens of a lock's holders, or nil if the token is not among them. Used by proxies."},
    {"lock|info", 3, KW_API_READ, KW_API_LEADER_ONLY | KW_API_LOCKS, handle_lock_info, 0, "<name>", "Return the holders and waiters of a lock."},
    {"lock|list", -2, KW_API_READ, KW_API_LEADER_ONLY | KW_API_LOCKS, handle_lock_list, 0, "[<cursor> [COUNT <n>]]", "Iterate over the locks, returning the name, kind, holders and waiters of each."},
    {"session|list", -2, KW_API_READ, KW_API_LEADER_ONLY | KW_API_LOCKS, handle_session_list, 0, "[<cursor> [COUNT <n>]]", "Iterate over the sessions, returning the ID, lease in milliseconds and lock count of each."},
};
/* clang-format on */
const struct kw_api_feature kw_lock_info_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
