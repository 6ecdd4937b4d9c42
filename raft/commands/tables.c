/*
 * KEYWAY GET, VERSION, COUNT, SCAN, PUT and DELETE: the tables of the
 * replicated state, record by record. KEYWAY GROUP: several writes, all or none.
 */

#include "base/base.h"
#include "base/error.h"
#include "raft/commands/features.h"
#include "raft/commands/quota.h"

enum {
    SCAN_COUNT = 10,
    SCAN_COUNT_MAX = 1000,
    SCAN_BYTES_MAX = 1024 * 1024, /* a page of SCAN ends after so many bytes, whatever COUNT says */
};

/* ---- reading */

enum field { VALUE, VERSION };

/* GET and VERSION. */
static void handle_get(struct kw_api_call *call) {
    struct kw_ptable_item item;
    enum kw_meta_table table;
    if (!kw_api_table_find(call->out, &call->args[0], &table)) return;
    bool found = kw_ptable_get(kw_api_table(call->api, table), call->args[1].data, call->args[1].len, &item);
    if (call->row->variant == VERSION) {
        kw_str_resp_int(call->out, found ? (long long)item.version : 0);
    } else if (found) {
        kw_str_resp_bulk(call->out, item.value, item.value_len);
    } else {
        kw_str_resp_null(call->out, call->resp);
    }
}

static void handle_count(struct kw_api_call *call) {
    enum kw_meta_table table;
    if (!kw_api_table_find(call->out, &call->args[0], &table)) return;
    kw_str_resp_int(call->out, (long long)kw_ptable_count(kw_api_table(call->api, table)));
}

static bool scan_args(struct kw_api_call *call, enum kw_meta_table *table, uint64_t *cursor, long long *count) {
    *count = SCAN_COUNT;
    if (!kw_api_table_find(call->out, &call->args[0], table)) return false;
    if (!kw_api_u64(&call->args[1], cursor)) return KW_API_REJECT(call->out, "ERR invalid cursor");
    if (call->arg_count == 2) return true;
    if (call->arg_count != 4 || !kw_arg_is(&call->args[2], "count")) return kw_api_syntax(call);
    if (!kw_api_int(&call->args[3], count))
        return KW_API_REJECT(call->out, "ERR value is not an integer or out of range");
    return *count >= 1 || kw_api_syntax(call);
}

static void handle_scan(struct kw_api_call *call) {
    enum kw_meta_table table;
    struct kw_ptable_item item;
    struct kw_api_list page = {0};
    uint64_t cursor;
    long long count, taken = 0;
    bool more = true;
    if (!scan_args(call, &table, &cursor, &count)) return;
    if (count > SCAN_COUNT_MAX) count = SCAN_COUNT_MAX;
    while (taken < count && page.items.len < SCAN_BYTES_MAX &&
           (more = kw_ptable_next(kw_api_table(call->api, table), &cursor, &item))) {
        kw_str_resp_bulk(&page.items, item.key, item.key_len);
        kw_str_resp_bulk(&page.items, item.value, item.value_len);
        kw_str_resp_int(&page.items, (long long)item.version);
        taken++;
    }
    page.count = (size_t)taken * 3;
    kw_api_list_write_page(&page, call->out, more ? cursor : 0);
}

/* ---- writing */

/* False after an error was written: the tables of locks follow rules of their own. */
static bool may_be_written(struct kw_api_call *call, enum kw_meta_table table) {
    if (table == KW_META_NODE_CONFIG) {
        return KW_API_REJECT(call->out, "ERR table '%s' can only be modified by KEYWAY NODECONFIG",
                             kw_meta_tables[table].name);
    }
    if (!kw_lock_has_table(table)) return true;
    return KW_API_REJECT(call->out, "ERR table '%s' can only be modified by LOCK and SESSION commands. See LOCK HELP",
                         kw_meta_tables[table].name);
}

/* table key value [EXPECT (version|ABSENT)]. False after an error was written. */
static bool read_put(struct kw_api_call *call, const struct kw_arg *args, size_t count, struct kw_record *record) {
    enum kw_meta_table table;
    uint64_t expect;
    const struct kw_arg *key = &args[1], *value = &args[2];
    if (!kw_api_table_find(call->out, &args[0], &table) || !may_be_written(call, table) ||
        (table == KW_META_CONFIG && !kw_api_setting_is_public(call->out, key)) ||
        !kw_api_expect(call->out, args + 3, count - 3, true, &expect) ||
        !kw_api_table_fits(call->out, table, key, value))
        return false;
    *record = kw_api_record(table, *key, value, expect);
    return kw_quota_admit_script(call->api, record, call->out);
}

/* table key [EXPECT version]. False after an error was written. */
static bool read_delete(struct kw_api_call *call, const struct kw_arg *args, size_t count, struct kw_record *record) {
    enum kw_meta_table table;
    uint64_t expect;
    const struct kw_arg *key = &args[1];
    if (!kw_api_table_find(call->out, &args[0], &table) || !may_be_written(call, table) ||
        !kw_api_expect(call->out, args + 2, count - 2, false, &expect) ||
        !kw_api_table_fits(call->out, table, key, NULL))
        return false;
    *record = kw_api_record(table, *key, NULL, expect);
    return true;
}

static void handle_put(struct kw_api_call *call) {
    struct kw_record record;
    if (read_put(call, call->args, call->arg_count, &record)) kw_api_submit(call, &record, kw_api_answer_version);
}

static void handle_delete(struct kw_api_call *call) {
    struct kw_record record;
    if (read_delete(call, call->args, call->arg_count, &record)) kw_api_submit(call, &record, kw_api_answer_deleted);
}

/* ---- writing all or nothing */

static void answer_group(struct kw_api_pending *pending, const struct kw_meta_result *result) {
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

/* One write with `count` words. False after an error was written. */
static bool read_part(struct kw_api_call *call, const struct kw_arg *words, size_t count, struct kw_record *record) {
    if (count >= 4 && kw_arg_is(&words[0], "put")) return read_put(call, words + 1, count - 1, record);
    if (count >= 3 && kw_arg_is(&words[0], "delete")) return read_delete(call, words + 1, count - 1, record);
    return KW_API_REJECT(call->out,
                         "ERR each write in a group must be a word count followed by PUT or DELETE and its arguments");
}

/* Appends the records of all writes. False after an error was written. */
static bool read_group(struct kw_api_call *call, struct kw_str *group) {
    unsigned level = kw_meta_state_level(kw_api_state(call->api));
    for (size_t at = 0; at < call->arg_count;) {
        struct kw_record record;
        uint64_t words;
        if (!kw_api_u64(&call->args[at++], &words) || words == 0 || words > call->arg_count - at)
            return kw_api_syntax(call);
        if (!read_part(call, &call->args[at], (size_t)words, &record)) return false;
        kw_record_encode(group, &record, level);
        at += (size_t)words;
    }
    return true;
}

static void handle_group(struct kw_api_call *call) {
    struct kw_str group = {0};
    if (read_group(call, &group)) {
        struct kw_record record = {.type = KW_RECORD_GROUP, .value = group.data, .value_len = group.len};
        if (kw_record_allowed(&record, kw_meta_state_level(kw_api_state(call->api))) && kw_record_check(&record)) {
            kw_str_resp_error(call->out, "ERR a group is limited to %d writes, each to a different record",
                              KW_GROUP_MAX);
        } else {
            kw_api_submit(call, &record, answer_group);
        }
    }
    kw_str_deinit(&group);
}

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"keyway|count", 3, KW_API_READ, 0, handle_count, 0, "<table>", "Return the number of records in a table."},
    {"keyway|delete", -4, KW_API_WRITE, 0, handle_delete, 0, "<table> <key> [EXPECT <version>]", "Delete a record."},
    {"keyway|get", 4, KW_API_READ, 0, handle_get, VALUE, "<table> <key>", "Return a record's value."},
    {"keyway|group", -6, KW_API_WRITE, 0, handle_group, 0, "<words> <PUT or DELETE ...> [<words> <PUT or DELETE ...> ...]", "Apply several writes atomically."},
    {"keyway|put", -5, KW_API_WRITE, 0, handle_put, 0, "<table> <key> <value> [EXPECT (<version>|ABSENT)]", "Write a record and return its version."},
    {"keyway|scan", -4, KW_API_READ, 0, handle_scan, 0, "<table> <cursor> [COUNT <n>]", "Iterate over a table, returning the key, value and version of each record."},
    {"keyway|version", 4, KW_API_READ, 0, handle_get, VERSION, "<table> <key>", "Return a record's version, or 0 if the record does not exist."},
};
/* clang-format on */
const struct kw_api_feature kw_tables_feature = {rows, KW_ARRAY_LEN(rows), 0, {0}};
