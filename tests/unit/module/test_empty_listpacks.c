/* Checks when and how the module asks a fake server to free the empty listpacks of a stream. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "module/keyspace/empty_listpacks.h"

rm_api rm;

static struct server {
    rm_key_event_fn *on_event;
    const char *const *argv; /* of the command in the filter; ends with NULL */
    bool is_loading, has_entry;
    int open_keys, trims;
    rm_stream_id trimmed_below;
} server;

static const rm_stream_id first_entry = {7, 3};

/* ---- The fake server */

static int subscribe(rm_context *context KW_UNUSED, int types KW_UNUSED, rm_key_event_fn *on_event) {
    server.on_event = on_event;
    return RM_OK;
}

static int can_access_slot(int slot KW_UNUSED) {
    return 1;
}

static int context_flags(rm_context *context KW_UNUSED) {
    return server.is_loading ? RM_IS_LOADING : 0;
}

static int argument_count(rm_command *command KW_UNUSED) {
    int count = 0;
    while (server.argv[count]) count++;
    return count;
}

static rm_string *argument(rm_command *command KW_UNUSED, int position) {
    return (rm_string *)server.argv[position];
}

static const char *string_data(const rm_string *string, size_t *length) {
    *length = strlen((const char *)string);
    return (const char *)string;
}

static rm_key *open_key(rm_context *context KW_UNUSED, rm_string *name KW_UNUSED, int mode KW_UNUSED) {
    server.open_keys++;
    return NULL;
}

static void close_key(rm_key *key KW_UNUSED) {
    server.open_keys--;
}

static int start_iterator(rm_key *key KW_UNUSED, int flags KW_UNUSED, rm_stream_id *start KW_UNUSED,
                          rm_stream_id *end KW_UNUSED) {
    return RM_OK;
}

static int next_id(rm_key *key KW_UNUSED, rm_stream_id *id, long *field_count KW_UNUSED) {
    if (!server.has_entry) return RM_ERROR;
    *id = first_entry;
    return RM_OK;
}

static int stop_iterator(rm_key *key KW_UNUSED) {
    return RM_OK;
}

static long long trim(rm_key *key KW_UNUSED, int flags, rm_stream_id *id) {
    assert_int_equal(flags, RM_STREAM_TRIM_WHOLE_LISTPACKS);
    server.trims++;
    server.trimmed_below = *id;
    return 0;
}

static void load_module(bool is_affected) {
    server = (struct server){.has_entry = true};
    rm = (rm_api){
        .SubscribeToKeyspaceEvents = subscribe,
        .ClusterCanAccessKeysInSlot = is_affected ? can_access_slot : NULL,
        .GetContextFlags = context_flags,
        .CommandFilterArgsCount = argument_count,
        .CommandFilterArgGet = argument,
        .StringPtrLen = string_data,
        .OpenKey = open_key,
        .CloseKey = close_key,
        .StreamIteratorStart = start_iterator,
        .StreamIteratorNextID = next_id,
        .StreamIteratorStop = stop_iterator,
        .StreamTrimByID = trim,
    };
    assert_true(kw_empty_listpacks_init(NULL));
}

static void notify(const char *event) {
    server.on_event(NULL, RM_ON_STREAM, event, NULL);
    assert_int_equal(server.open_keys, 0);
}

static void run_trim(const char *strategy) {
    const char *const argv[] = {"XTRIM", "stream", strategy, "1", NULL};
    server.argv = argv;
    kw_empty_listpacks_note_command(NULL, KW_TEXT("XTRIM"));
    server.argv = NULL;
    notify("xtrim");
}

/* ---- Tests */

static void test_a_trim_by_id_frees_what_precedes_the_first_entry(void **state KW_UNUSED) {
    load_module(true);
    run_trim("MINID");
    assert_int_equal(server.trims, 1);
    assert_memory_equal(&server.trimmed_below, &first_entry, sizeof(first_entry));

    notify("xadd");
    assert_int_equal(server.trims, 1);
}

static void test_a_stream_without_entries_loses_all_listpacks(void **state KW_UNUSED) {
    load_module(true);
    server.has_entry = false;
    run_trim("minid");
    const rm_stream_id highest = {UINT64_MAX, UINT64_MAX};
    assert_memory_equal(&server.trimmed_below, &highest, sizeof(highest));
}

static void test_trims_by_length_are_skipped(void **state KW_UNUSED) {
    load_module(true);
    run_trim("MAXLEN");
    assert_int_equal(server.trims, 0);
}

static void test_every_trim_in_an_append_only_file_counts(void **state KW_UNUSED) {
    load_module(true);
    server.is_loading = true;
    notify("xtrim");
    assert_int_equal(server.trims, 1);
}

static void test_other_servers_send_no_events(void **state KW_UNUSED) {
    load_module(false);
    assert_null(server.on_event);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_trim_by_id_frees_what_precedes_the_first_entry),
        cmocka_unit_test(test_a_stream_without_entries_loses_all_listpacks),
        cmocka_unit_test(test_trims_by_length_are_skipped),
        cmocka_unit_test(test_every_trim_in_an_append_only_file_counts),
        cmocka_unit_test(test_other_servers_send_no_events),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
