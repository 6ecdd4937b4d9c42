/*
 * KEYWAY GET, VERSION, COUNT, SCAN, PUT and DELETE access single records of the replicated tables. KEYWAY GROUP applies
 * several writes atomically.
 */

#include "base/error.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"
#include "meta/commands/spread_change.h"
#include "meta/families/mover.h"
#include "meta/locks/state/lock.h"
#include "meta/proxies/opt_out_gate.h"
#include "meta/proxies/script_cache.h"

enum {
    SCAN_COUNT = 10,
    SCAN_COUNT_MAX = 1000,
    SCAN_BYTES_MAX = 1024 * 1024, /* per SCAN page, regardless of COUNT */
};

/* ---- reading */

enum field { VALUE, VERSION };

/* GET and VERSION. */
static void handle_get(struct kw_api_call *call) {
    struct kw_pages_table_item item;
    enum kw_meta_table table;
    if (!kw_api_args_find_table(call->out, &call->args[0], &table)) return;
    bool found = kw_pages_table_get(kw_api_table(call->api, table), call->args[1].data, call->args[1].len, &item);
    if (call->command->variant == VERSION) {
        kw_str_resp_int(call->out, found ? (long long)item.version : 0);
    } else if (found) {
        kw_str_resp_bulk(call->out, item.value, item.value_len);
    } else {
        kw_str_resp_null(call->out, call->resp);
    }
}

static void handle_count(struct kw_api_call *call) {
    enum kw_meta_table table;
    if (!kw_api_args_find_table(call->out, &call->args[0], &table)) return;
    kw_str_resp_int(call->out, (long long)kw_pages_table_count(kw_api_table(call->api, table)));
}

static bool scan_args(struct kw_api_call *call, enum kw_meta_table *table, uint64_t *cursor, long long *count) {
    *count = SCAN_COUNT;
    if (!kw_api_args_find_table(call->out, &call->args[0], table)) return false;
    if (!kw_api_args_u64(&call->args[1], cursor)) return KW_API_REJECT(call->out, "ERR invalid cursor");
    if (call->arg_count == 2) return true;
    if (call->arg_count != 4 || !kw_arg_is(&call->args[2], "count")) return kw_api_reply_syntax_error(call);
    if (!kw_arg_int(&call->args[3], count))
        return KW_API_REJECT(call->out, "ERR value is not an integer or out of range");
    return *count >= 1 || kw_api_reply_syntax_error(call);
}

static void handle_scan(struct kw_api_call *call) {
    enum kw_meta_table table;
    struct kw_pages_table_item item;
    struct kw_api_list page = {0};
    uint64_t cursor;
    long long count, taken = 0;
    bool more = true;
    if (!scan_args(call, &table, &cursor, &count)) return;
    if (count > SCAN_COUNT_MAX) count = SCAN_COUNT_MAX;
    while (taken < count && page.items.len < SCAN_BYTES_MAX &&
           (more = kw_pages_table_next(kw_api_table(call->api, table), &cursor, &item))) {
        kw_str_resp_bulk(&page.items, item.key, item.key_len);
        kw_str_resp_bulk(&page.items, item.value, item.value_len);
        kw_str_resp_int(&page.items, (long long)item.version);
        taken++;
    }
    page.count = (size_t)taken * 3;
    kw_api_list_write_page(&page, call->out, more ? cursor : 0);
}

/* ---- writing */

/* Rejects the tables that only dedicated commands may modify. Returns false after writing an error. */
static bool check_writable(struct kw_api_call *call, enum kw_meta_table table) {
    if (table == KW_META_NODE_CONFIG) {
        return KW_API_REJECT(call->out, "ERR table '%s' can only be modified by KEYWAY NODECONFIG",
                             kw_meta_tables[table].name);
    }
    if (table == KW_META_CLUSTER || table == KW_META_EVENTS)
        return KW_API_REJECT(call->out, "ERR table '%s' is read-only", kw_meta_tables[table].name);
    if (!kw_lock_owns_table(table)) return true;
    return KW_API_REJECT(call->out, "ERR table '%s' can only be modified by LOCK and SESSION commands. See LOCK HELP",
                         kw_meta_tables[table].name);
}

/* Rejects users and families that an older reader would not understand. Returns false after writing an error. */
static bool check_readable(struct kw_api_call *call, enum kw_meta_table table, struct kw_arg key, struct kw_arg value) {
    const char *too_early = table == KW_META_USERS ? kw_opt_out_gate_check_users(call->api, value) : NULL;
    if (table == KW_META_FAMILIES && kw_arg_equals(key, KW_FAMILIES_ROW)) {
        struct kw_families *families = kw_family_mover_record_parse(value);
        if (families) too_early = kw_opt_out_gate_check_families(call->api, families);
        kw_families_free(families);
    }
    if (!too_early) return true;
    return KW_API_REJECT(call->out, "ERR Cannot update the %s: %s. No changes were made.", kw_meta_tables[table].name,
                         too_early);
}

/*
 * Parses "table key value [EXPECT (version|ABSENT)]" if `is_put`, and otherwise "table key [EXPECT version]". Returns
 * false after writing an error.
 */
static bool parse_record(struct kw_api_call *call, bool is_put, const struct kw_arg *args, size_t count,
                         struct kw_meta_record *record) {
    size_t required = is_put ? 3 : 2;
    KW_ASSERT(count >= required);
    enum kw_meta_table table;
    uint64_t expect;
    const struct kw_arg *key = &args[1], *value = is_put ? &args[2] : NULL;
    if (!kw_api_args_find_table(call->out, &args[0], &table) || !check_writable(call, table) ||
        (is_put && table == KW_META_CONFIG && !kw_api_args_check_cluster_setting(call->out, key)) ||
        !kw_api_args_parse_expect(call->out, args + required, count - required, is_put, &expect) ||
        !kw_api_args_fit_table(call->out, table, key, value) || (is_put && !check_readable(call, table, *key, *value)))
        return false;
    *record = kw_meta_record_write(table, *key, value, expect);
    return !is_put || kw_meta_script_cache_admit(call->api, record, call->out);
}

static void handle_write(struct kw_api_call *call) {
    struct kw_meta_record record;
    bool is_put = call->command->variant == KW_META_RECORD_PUT;
    if (!parse_record(call, is_put, call->args, call->arg_count, &record)) return;
    if (kw_spread_change_needs_check(call->api, &record)) {
        kw_spread_change_submit(call, &record);
    } else {
        kw_api_call_submit(call, &record, is_put ? kw_api_reply_version : kw_api_reply_deleted);
    }
}

/* ---- atomic groups */

static void reply_group(struct kw_api_pending *pending, const struct kw_meta_record_result *result) {
    unsigned long long nth = (unsigned long long)result->version + 1;
    switch (result->code) {
    case 0: kw_str_resp_int(&pending->reply, (long long)result->version); break;
    case KW_ECONFLICT:
        kw_str_resp_error(&pending->reply, "CONFLICT write %llu expects a different version. No changes were made",
                          nth);
        break;
    case KW_EUNKNOWN:
        kw_str_resp_error(&pending->reply,
                          "NOTFOUND write %llu deletes a record that does not exist. No changes were made", nth);
        break;
    default:
        kw_str_resp_error(&pending->reply, "ERR write %llu failed: %s. No changes were made", nth,
                          kw_error_text(result->code));
        break;
    }
}

/* Parses one write of `count` arguments. Returns false after writing an error. */
static bool parse_write(struct kw_api_call *call, const struct kw_arg *args, size_t count,
                        struct kw_meta_record *record) {
    if (count >= 4 && kw_arg_is(&args[0], "put")) return parse_record(call, true, args + 1, count - 1, record);
    if (count >= 3 && kw_arg_is(&args[0], "delete")) return parse_record(call, false, args + 1, count - 1, record);
    return KW_API_REJECT(call->out,
                         "ERR each write in a group must be a word count followed by PUT or DELETE and its arguments");
}

/* Appends the records of all writes. Returns false after writing an error. */
static bool parse_group(struct kw_api_call *call, struct kw_str *group) {
    for (size_t at = 0; at < call->arg_count;) {
        struct kw_meta_record record;
        uint64_t argc;
        if (!kw_api_args_u64(&call->args[at++], &argc) || argc == 0 || argc > call->arg_count - at)
            return kw_api_reply_syntax_error(call);
        if (!parse_write(call, &call->args[at], (size_t)argc, &record)) return false;
        if (kw_spread_change_needs_check(call->api, &record))
            return KW_API_REJECT(call->out, "ERR a group cannot change 'databases-spread'. Use KEYWAY PUT");
        kw_meta_record_encode(group, &record);
        at += (size_t)argc;
    }
    return true;
}

static void handle_group(struct kw_api_call *call) {
    struct kw_str group = {0};
    if (parse_group(call, &group)) {
        struct kw_meta_record record = {.type = KW_META_RECORD_GROUP, .value = group.data, .value_len = group.len};
        if (kw_meta_record_check(&record)) {
            kw_str_resp_error(call->out, "ERR a group is limited to %d writes, each to a different record",
                              KW_GROUP_MAX);
        } else {
            kw_api_call_submit(call, &record, reply_group);
        }
    }
    kw_str_deinit(&group);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|count", 3, KW_API_READ, 0, handle_count, 0, "<table>", "Return the number of records in a table."},
    {"keyway|delete", -4, KW_API_WRITE, 0, handle_write, KW_META_RECORD_DELETE, "<table> <key> [EXPECT <version>]", "Delete a record."},
    {"keyway|get", 4, KW_API_READ, 0, handle_get, VALUE, "<table> <key>", "Return a record's value."},
    {"keyway|group", -6, KW_API_WRITE, 0, handle_group, 0, "<words> <PUT or DELETE ...> [<words> <PUT or DELETE ...> ...]", "Apply several writes atomically."},
    {"keyway|put", -5, KW_API_WRITE, 0, handle_write, KW_META_RECORD_PUT, "<table> <key> <value> [EXPECT (<version>|ABSENT)]", "Write a record and return its version."},
    {"keyway|scan", -4, KW_API_READ, 0, handle_scan, 0, "<table> <cursor> [COUNT <n>]", "Iterate over a table, returning the key, value and version of each record."},
    {"keyway|version", 4, KW_API_READ, 0, handle_get, VERSION, "<table> <key>", "Return a record's version, or 0 if the record does not exist."},
};
/* clang-format on */
const struct kw_api_feature kw_tables_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
