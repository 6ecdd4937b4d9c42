/*
 * Tests the parts of the metadata server that need no connection: the command table, argument parsing, slot ranges, the
 * observer's topology checks, and settings validation.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/secret.h"
#include "meta/api/address.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/locks/args.h"
#include "meta/server.h"
#include "meta/settings/settings.h"
#include "meta/status/status.h"
#include "meta/topology/observer.h"

static struct kw_api_commands commands;

/* Splits space-separated text into arguments and returns their count. */
static size_t split_args(const char *text, struct kw_arg out[16]) {
    size_t count = 0;
    for (struct kw_arg rest = kw_arg_of(text); rest.len > 0 && count < 16;) out[count++] = kw_arg_cut(&rest, ' ');
    return count;
}

static struct kw_arg arg(const char *text) {
    return (struct kw_arg){text, strlen(text)};
}

static const struct kw_api_command *find(const char *text) {
    struct kw_arg args[16];
    return kw_api_dispatch_find(&commands, args, split_args(text, args));
}

/* ---- command table */

static void test_table_is_sorted_and_every_row_is_found(void **state KW_UNUSED) {
    const struct kw_api_command *rows = commands.entries;
    assert_true(commands.count > 0);
    for (size_t i = 0; i < commands.count; i++) {
        char text[64];
        snprintf(text, sizeof(text), "%s", rows[i].name);
        for (char *c = text; *c; c++) *c = (char)(*c == '|' ? ' ' : *c >= 'a' && *c <= 'z' ? *c - 32 : *c);
        if (i) assert_true(strcmp(rows[i - 1].name, rows[i].name) < 0);
        assert_ptr_equal(find(text), &rows[i]);
        assert_int_equal(rows[i].kind == KW_API_GROUP, rows[i].run == NULL);
        if (rows[i].help) assert_non_null(rows[i].args);
    }
}

static void test_unknown_commands(void **state KW_UNUSED) {
    assert_null(find("nosuch"));
    assert_null(find("keyway|get"));
    assert_null(find("pin"));
    assert_null(find("pingg"));
    assert_string_equal(find("keyway nosuch")->name, "keyway");
    assert_string_equal(find("keyway config nosuch")->name, "keyway|config");
    assert_string_equal(find("ping keyway")->name, "ping");
    assert_string_equal(find("command nosuch")->name, "command");
    struct kw_arg empty = {"", 0};
    assert_null(kw_api_dispatch_find(&commands, &empty, 1));
}

static const char *resolve(const char *text, struct kw_api_call *call, bool *linear) {
    static struct kw_arg args[16];
    static struct kw_str out;
    kw_str_clear(&out);
    *call = (struct kw_api_call){.argv = args, .argc = split_args(text, args), .resp = 2, .out = &out};
    return kw_api_dispatch_resolve(&commands, call, linear) ? call->command->name : out.data;
}

static void test_linear_and_id_prefixes(void **state KW_UNUSED) {
    struct kw_api_call call;
    bool linear;
    assert_string_equal(resolve("keyway linear GET config a", &call, &linear), "keyway|get");
    assert_true(linear);
    assert_int_equal(call.arg_count, 2);
    assert_memory_equal(call.args[1].data, "a", 1);
    assert_string_equal(resolve("KEYWAY ID 000102030405060708090a0b0c0d0E0F config set a b", &call, &linear),
                        "keyway|config|set");
    assert_false(linear);
    assert_true(call.has_id);
    for (unsigned i = 0; i < 16; i++) assert_int_equal(call.request_id[i], i);
    assert_memory_equal(call.args[0].data, "a", 1);
    assert_string_equal(resolve("keyway id 1 put config a b", &call, &linear),
                        "-ERR the request ID must be 32 hex digits and must not be all zeros\r\n");
    assert_string_equal(resolve("keyway linear put config a b", &call, &linear),
                        "-ERR KEYWAY LINEAR requires a read command, and 'keyway|put' is not one\r\n");
    assert_string_equal(resolve("keyway id", &call, &linear),
                        "-ERR wrong number of arguments for 'keyway|id' command\r\n");
    assert_string_equal(resolve("keyway id 11111111111111111111111111111111 meta remove 1", &call, &linear),
                        "-ERR 'keyway|meta|remove' does not accept a request ID\r\n");
}

static void test_arity_errors(void **state KW_UNUSED) {
    struct kw_api_call call;
    bool linear;
    assert_string_equal(resolve("keyway get config", &call, &linear),
                        "-ERR wrong number of arguments for 'keyway|get' command\r\n");
    assert_string_equal(resolve("keyway meta", &call, &linear),
                        "-ERR wrong number of arguments for 'keyway|meta' command\r\n");
    assert_string_equal(resolve("keyway meta foo", &call, &linear),
                        "-ERR unknown subcommand 'foo'. Try KEYWAY HELP.\r\n");
    assert_string_equal(resolve("foo a b", &call, &linear),
                        "-ERR unknown command 'foo', with args beginning with: 'a' 'b' \r\n");
}

static void test_each_record_gets_unique_id(void **state KW_UNUSED) {
    struct kw_api_call call = {.has_id = true};
    unsigned char first[KW_REQUEST_ID_SIZE], other[KW_REQUEST_ID_SIZE], none[KW_REQUEST_ID_SIZE] = {0};
    memset(call.request_id, 7, sizeof(call.request_id));
    kw_api_call_request_id(first, &call, 0);
    assert_memory_equal(first, call.request_id, sizeof(first));
    kw_api_call_request_id(first, &call, 1);
    kw_api_call_request_id(other, &call, 257);
    assert_memory_not_equal(first, call.request_id, sizeof(first));
    assert_memory_not_equal(first, other, sizeof(first));
    call.has_id = false;
    kw_api_call_request_id(first, &call, 3);
    assert_memory_equal(first, none, sizeof(first));
}

/* Adds `number` to the ID, treated as big-endian if `last` is set and as little-endian otherwise. */
static void id_add(unsigned char id[KW_REQUEST_ID_SIZE], unsigned number, bool last) {
    for (unsigned i = 0; i < KW_REQUEST_ID_SIZE && number > 0; i++, number >>= 8) {
        unsigned char *byte = &id[last ? KW_REQUEST_ID_SIZE - 1 - i : i];
        number += *byte;
        *byte = (unsigned char)number;
    }
}

/* Derived record IDs must not collide with a client's sequential request IDs, or it would get the wrong result. */
static void test_record_ids_avoid_sequential_request_ids(void **state KW_UNUSED) {
    enum { RECORDS = 1000, NEXT = 1000 };
    static const unsigned char starts[][KW_REQUEST_ID_SIZE] = {
        {1}, {[KW_REQUEST_ID_SIZE - 1] = 1}, {0x9e, 0x37, 0x79, 0xb9, 0x7f, 0x4a, 0x7c, 0x15, 0xff, 0xff, 0xff, 0xff}};
    static unsigned char ids[RECORDS][KW_REQUEST_ID_SIZE];
    unsigned char next[KW_REQUEST_ID_SIZE], again[KW_REQUEST_ID_SIZE];
    for (size_t s = 0; s < 2 * KW_ARRAY_LEN(starts); s++) {
        struct kw_api_call call = {.has_id = true};
        memcpy(call.request_id, starts[s / 2], sizeof(call.request_id));
        for (unsigned nth = 0; nth < RECORDS; nth++) kw_api_call_request_id(ids[nth], &call, nth);
        assert_memory_equal(ids[0], call.request_id, sizeof(call.request_id));
        for (unsigned nth = 0; nth < RECORDS; nth++) {
            kw_api_call_request_id(again, &call, nth);
            assert_memory_equal(again, ids[nth], sizeof(again));
        }
        for (unsigned step = 0; step <= NEXT; step++) {
            memcpy(next, call.request_id, sizeof(next));
            id_add(next, step, s % 2);
            for (unsigned nth = 1; nth < RECORDS; nth++) {
                if (memcmp(ids[nth], next, sizeof(next)) == 0)
                    fail_msg("the ID of record %u is the request ID plus %u", nth, step);
            }
        }
    }
}

/* ---- arguments */

static void test_parses_integers(void **state KW_UNUSED) {
    static const char *const bad[] = {
        "", "-", "+1", " 1", "1 ", "01", "1x", "18446744073709551616", "99999999999999999999"};
    uint64_t u;
    long long i;
    for (size_t n = 0; n < KW_ARRAY_LEN(bad); n++) {
        struct kw_arg token = arg(bad[n]);
        assert_false(kw_api_args_u64(&token, &u));
        assert_false(kw_arg_int(&token, &i));
    }
    struct kw_arg max = arg("18446744073709551615"), min = arg("-9223372036854775807"), zero = arg("0");
    assert_true(kw_api_args_u64(&max, &u) && u == UINT64_MAX);
    assert_false(kw_arg_int(&max, &i));
    assert_true(kw_arg_int(&min, &i) && i == -INT64_MAX);
    assert_true(kw_api_args_u64(&zero, &u) && u == 0);
}

static void test_parses_expect(void **state KW_UNUSED) {
    struct kw_str out = {0};
    struct kw_arg args[16] = {0};
    uint64_t expect;
    assert_true(kw_api_args_parse_expect(&out, args, 0, true, &expect));
    assert_true(expect == KW_EXPECT_ANY);
    assert_true(kw_api_args_parse_expect(&out, args, split_args("expect ABSENT", args), true, &expect));
    assert_true(expect == KW_EXPECT_ABSENT);
    assert_true(kw_api_args_parse_expect(&out, args, split_args("EXPECT 17", args), false, &expect));
    assert_int_equal(expect, 17);
    assert_null(out.data);
    static const char *const bad[] = {"expect",    "17 expect", "expect x", "expect -1", "expect 18446744073709551615",
                                      "expect 1 2"};
    for (size_t n = 0; n < KW_ARRAY_LEN(bad); n++) {
        kw_str_clear(&out);
        assert_false(kw_api_args_parse_expect(&out, args, split_args(bad[n], args), true, &expect));
        assert_int_equal(out.data[0], '-');
    }
    assert_false(kw_api_args_parse_expect(&out, args, split_args("expect absent", args), false, &expect));
    kw_str_deinit(&out);
}

/* ---- LOCK ---- */

static const char *parse_lock_args(enum kw_lock_op op, const char *text, struct kw_lock_args *parsed) {
    static struct kw_arg args[32];
    static struct kw_str out;
    kw_str_clear(&out);
    return kw_lock_args_parse(&out, op, args, split_args(text, args), parsed) ? "" : out.data;
}

static void test_parses_lock_arguments(void **state KW_UNUSED) {
    struct kw_lock_args parsed;
    struct kw_lock_request *request = &parsed.request;
    assert_string_equal(parse_lock_args(KW_LOCK_ACQUIRE, "owner b a pz Px 30 owner o wait 5 limit 2 req 7", &parsed),
                        "");
    assert_int_equal(request->name_count, 4); /* the first argument is always a name; names are sorted */
    assert_memory_equal(request->names[0].data, "a", 1);
    assert_memory_equal(request->names[2].data, "owner", 5);
    assert_memory_equal(request->owner.data, "o", 1);
    assert_true(request->ttl_ms == 30 && request->wait_ms == 5 && request->limit == 2);
    assert_int_equal(request->kind, KW_LOCK_COUNTING);
    assert_string_equal(parse_lock_args(KW_SESSION_KEEP, "12 PX 9", &parsed), "");
    assert_true(request->session == 12 && request->ttl_ms == 9);
    assert_string_equal(parse_lock_args(KW_LOCK_RELEASE, "l OWNER o ALL", &parsed), "");
    assert_int_equal(request->release_all, 1);

    static const struct {
        enum kw_lock_op op;
        const char *text;
    } wrong[] = {
        {KW_LOCK_ACQUIRE, "l OWNER o PX 1 PX 2"},
        {KW_LOCK_ACQUIRE, "l OWNER o PX"},
        {KW_LOCK_ACQUIRE, "l OWNER o PX -1"},
        {KW_LOCK_ACQUIRE, "l OWNER o PX 1 ALL"},
        {KW_LOCK_RENEW, "l OWNER o"},
        {KW_LOCK_RELEASE, "l OWNER o PX 1"},
        {KW_SESSION_KEEP, "x"},
        {KW_SESSION_OPEN, "PX 99999999999"},
        {KW_LOCK_FORCE, "l OWNER o"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(wrong); i++) {
        assert_int_equal(parse_lock_args(wrong[i].op, wrong[i].text, &parsed)[0], '-');
    }
}

/* A client may number its attempts and use the same number for ACQUIRE and RELEASE. */
static void test_req_id_is_scoped_to_command(void **state KW_UNUSED) {
    static const struct {
        enum kw_lock_op op;
        const char *text;
        bool same;
    } others[] = {
        {KW_LOCK_ACQUIRE, "m l OWNER o PX 9 REQ 1", true},  {KW_LOCK_RELEASE, "l m OWNER o REQ 1", false},
        {KW_LOCK_ACQUIRE, "l m OWNER o PX 9 REQ 2", false}, {KW_LOCK_ACQUIRE, "l OWNER o PX 9 REQ 1", false},
        {KW_LOCK_ACQUIRE, "l m OWNER p PX 9 REQ 1", false}, {KW_LOCK_ACQUIRE, "l m OWNER o PX 9", false},
    };
    unsigned char first[KW_REQUEST_ID_SIZE], other[KW_REQUEST_ID_SIZE];
    struct kw_lock_args parsed;
    assert_string_equal(parse_lock_args(KW_LOCK_ACQUIRE, "l m OWNER o PX 5 REQ 1", &parsed), "");
    kw_lock_args_request_id(first, &parsed);
    for (size_t i = 0; i < KW_ARRAY_LEN(others); i++) {
        assert_string_equal(parse_lock_args(others[i].op, others[i].text, &parsed), "");
        kw_lock_args_request_id(other, &parsed);
        assert_int_equal(memcmp(first, other, sizeof(first)) == 0, others[i].same);
    }
}

static void test_table_names_and_limits(void **state KW_UNUSED) {
    struct kw_str out = {0};
    enum kw_meta_table table;
    struct kw_arg name = arg("LOCKS"), wrong = arg("lock"), key = arg("k"), none = arg("");
    static char big[5000];
    assert_true(kw_api_args_find_table(&out, &name, &table));
    assert_int_equal(table, KW_META_LOCKS);
    assert_true(kw_api_args_fit_table(&out, table, &key, &none));
    assert_null(out.data);
    struct kw_arg value = {big, 4096}, long_value = {big, 4097}, long_key = {big, 1025};
    assert_true(kw_api_args_fit_table(&out, table, &key, &value));
    assert_false(kw_api_args_fit_table(&out, table, &key, &long_value));
    assert_false(kw_api_args_fit_table(&out, table, &long_key, NULL));
    assert_false(kw_api_args_fit_table(&out, table, &none, NULL));
    kw_str_clear(&out);
    assert_false(kw_api_args_find_table(&out, &wrong, &table));
    assert_string_equal(
        out.data,
        "-ERR unknown table 'lock'. Valid tables: config scripts families proxies operations "
        "sessions locks claims recipe-keys recipe-scripts recipe-answers users node-config cluster events\r\n");
    kw_str_deinit(&out);
}

static void test_secrets(void **state KW_UNUSED) {
    struct kw_arg right = arg("secret"), shorter = arg("secre"), longer = arg("secretsecret"), none = arg("");
    assert_true(kw_secret_equals("secret", &right));
    assert_false(kw_secret_equals("secret", &shorter));
    assert_false(kw_secret_equals("secret", &longer));
    assert_false(kw_secret_equals("secret", &none));
    assert_true(kw_secret_equals("", &none));
    assert_false(kw_secret_equals("", &right));
}

static void test_addresses(void **state KW_UNUSED) {
    assert_string_equal(kw_api_address_format("10.0.0.1", 7380).text, "10.0.0.1:7380");
    assert_string_equal(kw_api_address_format("::1", 7380).text, "[::1]:7380");
}

/* ---- maps */

/* Returns two shards: a0 and a1 own the slots up to `split`, with `first_owner` as primary, and b0 owns the rest. */
static struct kw_topology *topology(unsigned split, const char *first_owner, unsigned epoch_a, unsigned epoch_b) {
    char text[1024];
    bool a_is_primary = strcmp(first_owner, "a0") == 0;
    snprintf(text, sizeof(text),
             "%040d 127.0.0.1:7000@17000 myself,%s %s 0 0 %u connected%s\n"
             "%040d 127.0.0.1:7001@17001 %s %s 0 0 %u connected%s\n"
             "%040d 127.0.0.1:7002@17002 master - 0 0 %u connected %u-16383\n",
             1, a_is_primary ? "master" : "slave", a_is_primary ? "-" : "0000000000000000000000000000000000000002",
             epoch_a, "", 2, a_is_primary ? "slave" : "master",
             a_is_primary ? "0000000000000000000000000000000000000001" : "-", epoch_a, "", 3, epoch_b, split + 1);
    /* Append the first shard's slots to its primary's line. */
    char slots[32], nodes_text[1200];
    snprintf(slots, sizeof(slots), " 0-%u", split);
    char *line = a_is_primary ? text : strchr(text, '\n') + 1;
    char *end = strchr(line, '\n');
    snprintf(nodes_text, sizeof(nodes_text), "%.*s%s%s", (int)(end - text), text, slots, end);
    struct kw_topology_view *view;
    assert_int_equal(kw_topology_view_parse(&view, nodes_text, strlen(nodes_text), "127.0.0.1"), 0);
    const struct kw_topology_view *views[] = {view};
    struct kw_topology *topo = kw_topology_merge(views, 1, NULL);
    kw_topology_view_free(view);
    assert_non_null(topo);
    return topo;
}

static void test_ranges(void **state KW_UNUSED) {
    static struct kw_map_range ranges[KW_SLOT_COUNT];
    struct kw_topology *topo = topology(99, "a0", 1, 2);
    struct kw_map *map = kw_map_from_topology(topo);
    assert_int_equal(kw_map_ranges(map, ranges), 2);
    assert_int_equal(ranges[0].first, 0);
    assert_int_equal(ranges[0].last, 99);
    assert_int_equal(ranges[1].first, 100);
    assert_int_equal(ranges[1].last, 16383);
    assert_int_not_equal(ranges[0].owner, ranges[1].owner);
    /* An unassigned slot, then alternating owners. */
    map->owner[50] = -1;
    assert_int_equal(kw_map_ranges(map, ranges), 3);
    assert_int_equal(ranges[1].first, 51);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) map->owner[slot] = (int16_t)(slot % 2);
    assert_int_equal(kw_map_ranges(map, ranges), KW_SLOT_COUNT);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) map->owner[slot] = -1;
    assert_int_equal(kw_map_ranges(map, ranges), 0);
    kw_map_unref(map);
    kw_topology_unref(topo);
}

static const char *rejection_reason(struct kw_topology *recorded, struct kw_topology *seen) {
    struct kw_map *map = kw_map_from_topology(recorded), *fresh = kw_map_from_topology(seen);
    const char *why = kw_observer_reject_reason(map, seen, fresh);
    kw_map_unref(map);
    kw_map_unref(fresh);
    return why;
}

static void set_all_reachable(struct kw_topology *topo, bool reachable) {
    for (unsigned i = 0; i < topo->node_count; i++) topo->nodes[i].reachable = reachable;
}

static void test_observer_rejects_untrusted_views(void **state KW_UNUSED) {
    struct kw_topology *before = topology(8191, "a0", 1, 2), *after = topology(8191, "a1", 3, 2);
    struct kw_topology *old = topology(8191, "a0", 1, 2);
    set_all_reachable(after, true);
    assert_null(rejection_reason(before, after));
    set_all_reachable(after, false);
    assert_string_equal(rejection_reason(before, after), "no Redis node is reachable");
    /* The old primary is partitioned and unaware of its successor, which is unreachable. */
    set_all_reachable(old, true);
    old->nodes[1].reachable = false;
    assert_string_equal(rejection_reason(after, old), "all reachable nodes missed the latest change");
    /* The view is accepted once the successor is reachable. */
    old->nodes[1].reachable = true;
    assert_null(rejection_reason(after, old));
    set_all_reachable(after, true);
    after->owned_slots = 0;
    assert_string_equal(rejection_reason(before, after), "no slot has an owner");
    after->owned_slots = KW_SLOT_COUNT;
    for (unsigned i = 0; i < after->node_count; i++) after->nodes[i].id[0] = 'f';
    assert_string_equal(rejection_reason(before, after), "the nodes belong to a different cluster");
    kw_topology_unref(before);
    kw_topology_unref(after);
    kw_topology_unref(old);
}

/* ---- settings */

static const char *check_settings(const char *text, struct kw_meta_identity *identity) {
    static char why[512];
    struct kw_meta_settings settings;
    struct kw_config_error err;
    struct kw_config *cfg = kw_config_new(kw_meta_settings_rows, kw_meta_settings_row_count, &settings);
    why[0] = '\0';
    *identity = (struct kw_meta_identity){0};
    if (kw_config_file_load_text(cfg, "test", text, strlen(text), &err)) {
        snprintf(why, sizeof(why), "%s", err.text);
    } else {
        kw_meta_settings_check(&settings, identity, why, sizeof(why));
    }
    kw_config_free(cfg);
    return why;
}

static void test_accepts_consistent_settings(void **state KW_UNUSED) {
    struct kw_meta_identity identity;
    assert_string_equal(check_settings("peers 1=10.0.0.1:7380 2=10.0.0.2:7390:7399\n", &identity), "");
    assert_int_equal(identity.peer_count, 2);
    assert_string_equal(identity.address.host, "10.0.0.1");
    assert_int_equal(identity.address.raft_port, 17380);
    assert_int_equal(identity.peers[1].address.raft_port, 7399);
    assert_string_equal(check_settings("join yes\nid 4\nport 7400\n", &identity), "");
    assert_int_equal(identity.peer_count, 0);
    assert_string_equal(identity.address.host, "127.0.0.1");
    assert_int_equal(identity.address.port, 7400);
    assert_int_equal(identity.address.raft_port, 17400);
    assert_string_equal(
        check_settings("join yes\nbind *\nmeta-secret longenough\nannounce meta-4\nraft-port 5\n", &identity), "");
    assert_string_equal(identity.address.host, "meta-4");
    assert_int_equal(identity.address.raft_port, 5);
    assert_string_equal(check_settings("join yes\nbind 127.0.0.2 ::1 localhost\n", &identity), "");
    assert_string_equal(check_settings("join yes\nbind -127.0.0.3 -::1\n", &identity), "");
    assert_string_equal(identity.address.host, "127.0.0.3");
}

static void test_ports_agree_with_peers(void **state KW_UNUSED) {
    static const struct {
        const char *text;
        unsigned port, raft_port; /* this node's ports */
    } agree[] = {
        {"port 7400\npeers 1=10.0.0.1:7400\n", 7400, 17400},
        {"port 7400\nraft-port 17400\npeers 1=10.0.0.1:7400\n", 7400, 17400},
        {"port 7400\nraft-port 7499\npeers 1=10.0.0.1:7400:7499\n", 7400, 7499},
        {"port 7400\npeers 1=10.0.0.1:7400:7499\n", 7400, 7499}, /* raft-port taken from peers */
        {"port 7400\npeers 1=10.0.0.1:7400 2=10.0.0.1:7401\n", 7400, 17400},
        /* With `announce`, the advertised ports may differ from the listening ports. */
        {"port 7400\nannounce 10.0.0.9\npeers 1=10.0.0.9:7500:7599\n", 7400, 17400},
        {"join yes\nid 3\nport 7400\npeers 1=10.0.0.1:7380\n", 7400, 17400}, /* not listed in peers */
    };
    static const struct {
        const char *text, *of_peers, *of_settings;
    } disagree[] = {
        {"peers 1=10.0.0.1:7400\n", "7400 and 17400", "7380 and 17380"},
        {"port 7400\npeers 1=10.0.0.1:7380\n", "7380 and 17380", "7400 and 17400"},
        {"port 7400\nraft-port 7499\npeers 1=10.0.0.1:7400\n", "7400 and 17400", "7400 and 7499"},
        {"port 7400\nraft-port 7499\npeers 1=10.0.0.1:7400:7498\n", "7400 and 7498", "7400 and 7499"},
        {"port 7400\nraft-port 17400\npeers 1=10.0.0.1:7401:17400\n", "7401 and 17400", "7400 and 17400"},
        {"id 2\nport 7400\njoin yes\npeers 1=10.0.0.1:7400 2=10.0.0.2:7401\n", "7401 and 17401", "7400 and 17400"},
    };
    struct kw_meta_identity identity;
    for (size_t i = 0; i < KW_ARRAY_LEN(agree); i++) {
        assert_string_equal(check_settings(agree[i].text, &identity), "");
        assert_int_equal(identity.address.port, agree[i].port);
        assert_int_equal(identity.address.raft_port, agree[i].raft_port);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(disagree); i++) {
        const char *why = check_settings(disagree[i].text, &identity);
        if (!strstr(why, disagree[i].of_peers) || !strstr(why, disagree[i].of_settings) || !strstr(why, "announce")) {
            fail_msg("'%s': '%s'", disagree[i].text, why);
        }
    }
}

static void test_rejects_inconsistent_settings(void **state KW_UNUSED) {
    static const struct {
        const char *text, *why;
    } cases[] = {
        {"", "'peers' is not set"},
        {"peers 2=10.0.0.1:7380\n", "does not include this node"},
        {"peers 1=10.0.0.1\n", "'peers' value '1=10.0.0.1'"},
        {"join yes\nbind 10.0.0.1\n", "'meta-secret' is not set"},
        {"join yes\nbind 127.0.0.1 *\n", "'meta-secret' is not set"},
        {"join yes\nbind 1270.0.0.1\n", "'meta-secret' is not set"},
        {"meta-secret short\n", "at least 8 characters"},
        {"join yes\nbind -10.0.0.1\n", "'meta-secret' is not set"},
        {"join yes\nbind 0.0.0.0\nmeta-secret longenough\n", "Set 'announce'"},
        {"join yes\nbind ::*\nmeta-secret longenough\n", "Set 'announce'"},
        {"join yes\nport 60000\n", "Set 'raft-port'"},
        {"cluster-name \"two words\"\n", "without spaces"},
    };
    struct kw_meta_identity identity;
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        const char *why = check_settings(cases[i].text, &identity);
        if (!strstr(why, cases[i].why)) fail_msg("'%s': '%s' lacks '%s'", cases[i].text, why, cases[i].why);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_table_is_sorted_and_every_row_is_found),
        cmocka_unit_test(test_unknown_commands),
        cmocka_unit_test(test_linear_and_id_prefixes),
        cmocka_unit_test(test_arity_errors),
        cmocka_unit_test(test_each_record_gets_unique_id),
        cmocka_unit_test(test_record_ids_avoid_sequential_request_ids),
        cmocka_unit_test(test_parses_integers),
        cmocka_unit_test(test_parses_expect),
        cmocka_unit_test(test_parses_lock_arguments),
        cmocka_unit_test(test_req_id_is_scoped_to_command),
        cmocka_unit_test(test_table_names_and_limits),
        cmocka_unit_test(test_secrets),
        cmocka_unit_test(test_addresses),
        cmocka_unit_test(test_ranges),
        cmocka_unit_test(test_observer_rejects_untrusted_views),
        cmocka_unit_test(test_accepts_consistent_settings),
        cmocka_unit_test(test_ports_agree_with_peers),
        cmocka_unit_test(test_rejects_inconsistent_settings),
    };
    kw_api_dispatch_init(&commands, kw_meta_features);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
