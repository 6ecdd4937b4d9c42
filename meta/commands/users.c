/*
 * KEYWAY USERS: a proxy reads and changes the ACL users at a cost that follows the change (cluster/acl/user_change.h).
 * It replaces all of them with KEYWAY PUT.
 */
#include "base/error.h"
#include "cluster/acl/user_change.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/proxies/opt_out_gate.h"
#include "meta/state/user_log.h"

/* SINCE version: replies with the current version, "changes" or "all", and that text. Version 0 means no users. */
static void handle_users_since(struct kw_api_call *call) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    struct kw_pages_table_item users;
    struct kw_str changes = {0};
    uint64_t known;
    if (!kw_api_args_parse_u64(call, &call->args[0], &known)) return;

    (void)kw_meta_state_get(state, KW_META_USERS, KW_USERS_KEY, &users);
    kw_str_resp_array(call->out, 3);
    kw_str_resp_int(call->out, (long long)users.version);
    if (known != 0 && kw_user_log_read(kw_meta_state_user_log(state), known, users.version, &changes)) {
        kw_api_reply_pair_bulk(call->out, "changes", changes.len ? changes.data : "", changes.len);
    } else {
        kw_api_reply_pair_bulk(call->out, "all", users.value, users.value_len);
    }
    kw_str_deinit(&changes);
}

static void reply_changed(struct kw_api_pending *pending, const struct kw_meta_record_result *result) {
    if (result->code == KW_ELIMIT) {
        kw_str_resp_error(&pending->reply, KW_USERS_TOO_LARGE);
    } else {
        kw_api_reply_version(pending, result);
    }
}

/*
 * Format level 1 has no record for a change, so the leader logs all users. It can compute them only from the version
 * that the change expects. With another one, it submits a write that must conflict instead of replying itself: if this
 * is the retry of a request that has succeeded, the state machine returns the first result.
 */
static void submit_all_users(struct kw_api_call *call, struct kw_arg change, uint64_t expect) {
    const uint64_t no_such_version = KW_EXPECT_ANY - 1;
    struct kw_pages_table_item current;
    struct kw_str users = {0};
    (void)kw_meta_state_get(kw_api_state(call->api), KW_META_USERS, KW_USERS_KEY, &current);
    if (current.version == expect) {
        kw_user_change_apply((struct kw_arg){current.value, current.value_len}, change, &users);
    } else {
        expect = no_such_version;
    }
    struct kw_meta_record put =
        kw_meta_record_set(KW_META_USERS, KW_USERS_KEY, users.len ? users.data : "", users.len, expect);
    if (kw_meta_record_check(&put) != 0) {
        kw_str_resp_error(call->out, KW_USERS_TOO_LARGE);
    } else {
        kw_api_call_submit(call, &put, reply_changed);
    }
    kw_str_deinit(&users);
}

/* CHANGE version change */
static void handle_users_change(struct kw_api_call *call) {
    const struct kw_arg change = call->args[1];
    struct kw_meta_record record = {.type = KW_META_RECORD_USERS, .value = change.data, .value_len = change.len};
    if (!kw_api_args_parse_number(call, 0, INT64_MAX, &record.expect)) return;
    const char *too_early = kw_opt_out_gate_check_users(call->api, change);
    if (too_early) {
        kw_str_resp_error(call->out, "ERR Cannot update the users: %s. No changes were made.", too_early);
    } else if (change.len > 2 * kw_meta_tables[KW_META_USERS].value_max) {
        kw_str_resp_error(call->out, KW_USERS_TOO_LARGE);
    } else if (kw_meta_record_check(&record) != 0) {
        kw_str_resp_error(
            call->out,
            "ERR a change has up to %d lines of the form 'user NAME RULE ...' or 'delete NAME', each for another user",
            KW_USER_CHANGE_MAX);
    } else if (kw_meta_state_level(kw_api_state(call->api)) < KW_FORMAT_LEVEL_USERS) {
        submit_all_users(call, change, record.expect);
    } else {
        kw_api_call_submit(call, &record, reply_changed);
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|users", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|users|change", 5, KW_API_WRITE, 0, handle_users_change, 0, "<version> <change>", "Change some ACL users if the users still have this version, and return the new one. Used by proxies."},
    {"keyway|users|since", 4, KW_API_READ, 0, handle_users_since, 0, "<version>", "Return the changes of the ACL users since this version, or all users. Used by proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_users_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
