/*
 * Parsing and merging of topology views: the formats of Redis 7.0 and Valkey 8, malformed input, and scenarios in which
 * one node's view must not be trusted. Views are written as CLUSTER NODES lines, with single letters for node IDs.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/str.h"
#include "cluster/topology/seeds.h"
#include "cluster/topology/topology.h"

/* ---- Building views ---- */

static const char *id_of(char letter) {
    static char ids[8][KW_TOPO_ID_LEN + 1];
    static unsigned next;
    char *id = ids[next++ % 8];
    memset(id, letter, KW_TOPO_ID_LEN);
    id[KW_TOPO_ID_LEN] = '\0';
    return id;
}

/* Appends one line. `flags` includes "master" or "slave". `of` is the letter of the node's primary, or 0. */
static void add_node(struct kw_str *out, char letter, const char *flags, char of, unsigned epoch, const char *slots) {
    kw_str_printf(out, "%s 127.0.0.1:%d@%d %s %s 0 1700000000000 %u connected%s%s\n", id_of(letter),
                  7000 + letter - 'a', 17000 + letter - 'a', flags, of ? id_of(of) : "-", epoch, slots[0] ? " " : "",
                  slots);
}

static struct kw_topology_view *parse_from(const char *text, const char *from) {
    struct kw_topology_view *view = NULL;
    assert_int_equal(kw_topology_view_parse(&view, text, strlen(text), from), 0);
    assert_non_null(view);
    return view;
}

/* Parses the accumulated lines and resets the string for the next view. */
static struct kw_topology_view *view_of(struct kw_str *out) {
    struct kw_topology_view *view = parse_from(out->data, "127.0.0.1");
    kw_str_deinit(out);
    return view;
}

static struct kw_topology *merge_free(struct kw_topology_view **views, size_t n, const struct kw_topology *current) {
    struct kw_topology *topo = kw_topology_merge((const struct kw_topology_view *const *)views, n, current);
    for (size_t i = 0; i < n; i++) kw_topology_view_free(views[i]);
    return topo;
}

static char owner(const struct kw_topology *topo, unsigned slot) {
    return topo->owner[slot] < 0 ? '-' : topo->nodes[topo->owner[slot]].id[0];
}

static const struct kw_topo_node *node(const struct kw_topology *topo, char letter) {
    int index = kw_topology_find_id(topo, id_of(letter));
    return index < 0 ? NULL : &topo->nodes[index];
}

/* Returns `self`'s view of primaries a, b and c (epochs 1 to 3) and a's replica d. `a_flag` is added to a's flags. */
static struct kw_topology_view *healthy_view(char self, const char *a_flag) {
    static const char *const slots[] = {"0-5460", "5461-10922", "10923-16383"};
    struct kw_str out = {0};
    for (char at = 'a'; at <= 'd'; at++) {
        char flags[64];
        snprintf(flags, sizeof(flags), "%s%s%s", at == self ? "myself," : "", at == 'd' ? "slave" : "master",
                 at == 'a' && at != self ? a_flag : "");
        add_node(&out, at, flags, at == 'd' ? 'a' : 0, at == 'd' ? 1 : (unsigned)(at - 'a' + 1),
                 at == 'd' ? "" : slots[at - 'a']);
    }
    return view_of(&out);
}

/* The same after d took over from a at epoch 4. */
static struct kw_topology_view *failed_over_view(char self) {
    struct kw_str out = {0};
    add_node(&out, 'a', self == 'a' ? "myself,slave" : "master,fail", self == 'a' ? 'd' : 0, self == 'a' ? 4 : 1, "");
    add_node(&out, 'b', self == 'b' ? "myself,master" : "master", 0, 2, "5461-10922");
    add_node(&out, 'c', self == 'c' ? "myself,master" : "master", 0, 3, "10923-16383");
    add_node(&out, 'd', self == 'd' ? "myself,master" : "master", 0, 4, "0-5460");
    return view_of(&out);
}

static struct kw_topology *healthy_map(void) {
    struct kw_topology_view *views[] = {healthy_view('a', ""), healthy_view('b', ""), healthy_view('c', ""),
                                        healthy_view('d', "")};
    return merge_free(views, 4, NULL);
}

/* ---- Parsing ---- */

static void test_replicas_own_no_slots(void **state) {
    (void)state;
    struct kw_str out = {0};
    add_node(&out, 'a', "master", 0, 1, "0-99");
    add_node(&out, 'b', "myself,slave", 'a', 1, "99-200");
    struct kw_topology_view *view = view_of(&out);
    unsigned slots;
    uint64_t epoch;
    kw_topology_view_self_claims(view, &slots, &epoch);
    assert_int_equal(slots, 0);
    assert_string_equal(kw_topology_view_owner(view, 99), id_of('a'));
    assert_null(kw_topology_view_owner(view, 100));
    kw_topology_view_free(view);
}

static void test_parses_server_formats(void **state) {
    struct kw_str text = {0};
    (void)state;
    kw_str_printf(&text, "%s 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-99 200 [5->-%s] [6-<-%s]\n",
                  id_of('a'), id_of('b'), id_of('b'));
    kw_str_printf(&text, "%s 10.0.0.2:7000@17000,redis-2.example master - 0 1 2 connected 100-199\n", id_of('b'));
    kw_str_printf(&text, "%s 10.0.0.3:7000@17000,,tls-port=0,shard-id=%s slave %s 0 1 1 disconnected\n", id_of('c'),
                  id_of('f'), id_of('a'));
    kw_str_printf(&text, "%s fe80::1:7000@17000 slave,fail? %s 0 1 2 connected\r\n", id_of('d'), id_of('b'));
    kw_str_printf(&text, "%s :0@0 master,noaddr - 0 1 0 disconnected\n", id_of('e'));
    kw_str_printf(&text, "%s 10.0.0.9:7000@17000 handshake - 0 0 0 connected\n", id_of('f'));
    kw_str_printf(&text, "%s :7007@17007,named.example,shard-id=%s slave,nofailover %s 0 1 2 connected\n", id_of('g'),
                  id_of('f'), id_of('b'));
    struct kw_topology_view *view = parse_from(text.data, "10.0.0.1");
    kw_str_deinit(&text);
    assert_string_equal(kw_topology_view_self_id(view), id_of('a'));
    assert_true(kw_topology_view_self_primary(view));

    struct kw_topology *topo = merge_free(&view, 1, NULL);
    assert_int_equal(topo->node_count, 5); /* without noaddr and handshake */
    assert_string_equal(node(topo, 'b')->addr, "10.0.0.2:7000");
    assert_string_equal(node(topo, 'd')->host, "fe80::1");
    assert_string_equal(node(topo, 'd')->addr, "fe80::1:7000");
    assert_int_equal(node(topo, 'd')->port, 7000);
    assert_false(node(topo, 'd')->failed);
    assert_string_equal(node(topo, 'g')->host, "named.example");
    assert_int_equal(owner(topo, 99), 'a');
    assert_int_equal(owner(topo, 199), 'b');
    assert_int_equal(owner(topo, 200), 'a');
    assert_int_equal(owner(topo, 201), '-');
    assert_int_equal(topo->owned_slots, 201);
    assert_int_equal(topo->primary_count, 2);
    assert_true(kw_topology_slot_open(topo, 5) && kw_topology_slot_open(topo, 6));
    assert_false(kw_topology_slot_open(topo, 7));
    assert_int_equal(node(topo, 'b')->replica_count, 2);
    int b = kw_topology_find_id(topo, id_of('b'));
    assert_int_equal(kw_topology_replica(topo, (unsigned)b, 0), kw_topology_find_id(topo, id_of('d')));
    assert_int_equal(kw_topology_replica(topo, (unsigned)b, 1), kw_topology_find_id(topo, id_of('g')));
    assert_int_equal(kw_topology_replica(topo, (unsigned)b, 2), -1);
    assert_int_equal(kw_topology_find_addr(topo, "10.0.0.2", 7000), b);
    kw_topology_unref(topo);
}

static void test_corrects_self_address(void **state) {
    static const struct {
        const char *own, *from, *expected;
    } cases[] = {
        {"", "10.1.1.1", "10.1.1.1:7000"},
        {"127.0.0.1", "10.1.1.1", "10.1.1.1:7000"},
        {"127.0.0.1", "localhost", "127.0.0.1:7000"},
        {"127.0.0.1", "127.example.com", "127.example.com:7000"},
        {"10.2.2.2", "10.1.1.1", "10.2.2.2:7000"},
        {"::1", "::1", "::1:7000"},
    };
    (void)state;
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_str text = {0};
        kw_str_printf(&text, "%s %s:7000@17000 myself,master - 0 0 0 connected\n", id_of('a'), cases[i].own);
        struct kw_topology_view *view = parse_from(text.data, cases[i].from);
        kw_str_deinit(&text);
        struct kw_topology *topo = merge_free(&view, 1, NULL);
        assert_string_equal(topo->nodes[0].addr, cases[i].expected);
        kw_topology_unref(topo);
    }
}

#define ID   "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
#define ID_B "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"

static void test_rejects_malformed_views(void **state) {
    static const char *const texts[] = {
        "",
        "\n\n",
        "x",
        "-ERR no",
        ID,
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1\n",                 /* truncated */
        ID " 127.0.0.1:7000@17000 master - 0 0 1 connected\n",              /* no "myself" line */
        ID " 127.0.0.1:7000@17000 myself,master,slave - 0 0 1 connected\n", /* both roles */
        ID "a 127.0.0.1:7000@17000 myself,master - 0 0 1 connected\n",      /* long id */
        "../aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 127.0.0.1:7000@17000 myself,master - 0 0 1 connected\n",
        ID " 127.0.0.1@17000 myself,master - 0 0 1 connected\n",         /* no port */
        ID " 127.0.0.1:70000@17000 myself,master - 0 0 1 connected\n",   /* port too large */
        ID " 127.0.0.1:-1@17000 myself,master - 0 0 1 connected\n",      /* negative port */
        ID " 127.0.0.\x01:7000@17000 myself,master - 0 0 1 connected\n", /* control byte */
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 x connected\n",    /* epoch */
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 99999999999999999999 connected\n",
        ID " 127.0.0.1:7000@17000 myself,slave zz 0 0 1 connected\n",       /* primary's id */
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 16384\n", /* slot too large */
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 5-4\n",   /* backwards */
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 5-\n",
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected -5\n",
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 1 1\n", /* a slot twice */
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected [99999->-" ID "]\n",
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected [\n",
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 1\n" ID_B
           " 127.0.0.1:7001@17001 myself,master - 0 0 1 connected\n", /* two "myself" lines */
        ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 1\n" ID_B
           " 127.0.0.1:7001@17001 master - 0 0 1 connected 1\n", /* two owners */
    };
    (void)state;
    for (size_t i = 0; i < KW_ARRAY_LEN(texts); i++) {
        struct kw_topology_view *view = NULL;
        int rc = kw_topology_view_parse(&view, texts[i], strlen(texts[i]), "127.0.0.1");
        if (rc != KW_EPROTOCOL) print_error("case %zu\n", i);
        assert_int_equal(rc, KW_EPROTOCOL);
        assert_null(view);
    }
}

static void test_host_length_is_bounded(void **state) {
    (void)state;
    for (int len = KW_TOPO_HOST_MAX - 1; len <= KW_TOPO_HOST_MAX + 1; len++) {
        struct kw_str text = {0};
        struct kw_topology_view *view = NULL;
        kw_str_printf(&text, "%s h%0*d:65535@17000 myself,master - 0 0 1 connected\n", id_of('a'), len - 1, 0);
        int rc = kw_topology_view_parse(&view, text.data, text.len, "h");
        assert_int_equal(rc, len <= KW_TOPO_HOST_MAX ? 0 : KW_EPROTOCOL);
        if (rc == 0) {
            struct kw_topology *topo = merge_free(&view, 1, NULL);
            assert_int_equal(strlen(topo->nodes[0].addr), len + 6);
            kw_topology_unref(topo);
        }
        kw_str_deinit(&text);
    }
}

static void test_node_count_is_bounded(void **state) {
    struct kw_str text = {0};
    struct kw_topology_view *view = NULL;
    (void)state;
    for (int i = 0; i < KW_TOPO_NODES_MAX + 2; i++) {
        kw_str_printf(&text, "%040d 10.0.0.1:%d@1 %smaster - 0 0 1 connected\n", i, 1000 + i, i == 0 ? "myself," : "");
    }
    assert_int_equal(kw_topology_view_parse(&view, text.data, text.len, "h"), KW_ELIMIT);
    kw_str_deinit(&text);
}

static void test_reports_out_of_memory(void **state) {
    const char *text = ID " 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 1-5\n";
    (void)state;
    for (long nth = 1; nth <= 2; nth++) {
        struct kw_topology_view *view = NULL;
        kw_alloc_fail_nth(nth);
        assert_int_equal(kw_topology_view_parse(&view, text, strlen(text), "h"), KW_ENOMEM);
        assert_null(view);
    }
    kw_alloc_fail_nth(0);
}

static void test_truncated_input_is_safe(void **state) {
    struct kw_str out = {0};
    (void)state;
    add_node(&out, 'a', "myself,master", 0, 1, "0-5460 [7->-" ID_B "]");
    add_node(&out, 'b', "master", 0, 2, "5461-16383");
    for (size_t len = 0; len <= out.len; len++) {
        struct kw_topology_view *view = NULL;
        char *copy = kw_malloc(len); /* exact size, so that a sanitizer catches overreads */
        memcpy(copy, out.data, len);
        if (kw_topology_view_parse(&view, copy, len, "h") == 0) kw_topology_view_free(view);
        kw_free(copy);
    }
    kw_str_deinit(&out);
}

static void test_view_equality(void **state) {
    struct kw_topology_view *a = healthy_view('a', ""), *again = healthy_view('a', "");
    struct kw_topology_view *b = healthy_view('b', ""), *fail = healthy_view('b', ",fail");
    (void)state;
    assert_true(kw_topology_view_equal(a, again));
    assert_false(kw_topology_view_equal(a, b));
    assert_false(kw_topology_view_equal(b, fail));
    kw_topology_view_free(a);
    kw_topology_view_free(again);
    kw_topology_view_free(b);
    kw_topology_view_free(fail);
}

/* Returns `self`'s view of primaries a and b, which lists a at `a_host`. */
static struct kw_topology_view *view_with_a_at(char self, const char *a_host, const char *from) {
    struct kw_str text = {0};
    kw_str_printf(&text, "%s %s:7000@17000 %smaster - 0 0 1 connected 0-99\n", id_of('a'), a_host,
                  self == 'a' ? "myself," : "");
    kw_str_printf(&text, "%s 10.0.0.2:7000@17000 %smaster - 0 0 2 connected 100-16383\n", id_of('b'),
                  self == 'b' ? "myself," : "");
    struct kw_topology_view *view = parse_from(text.data, from);
    kw_str_deinit(&text);
    return view;
}

/* A node's own address is overruled only by one that another node lists and at which the node has responded. */
static void test_moved_node_reports_its_old_address(void **state) {
    (void)state;
    static const struct {
        const char *listed, *reached_at, *expected;
    } cases[] = {{"10.0.0.9", "10.0.0.9", "10.0.0.9"},
                 {"10.0.0.9", "10.0.0.1", "10.0.0.1"},
                 {"10.0.0.1", "10.0.0.9", "10.0.0.1"}};
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct kw_topology_view *views[] = {view_with_a_at('a', "10.0.0.1", cases[i].reached_at),
                                            view_with_a_at('b', cases[i].listed, "10.0.0.2")};
        struct kw_topology *topo = merge_free(views, 2, NULL);
        assert_string_equal(node(topo, 'a')->host, cases[i].expected);
        kw_topology_unref(topo);
    }
}

static struct kw_topology_view *view_with_peer_at(const char *host) {
    struct kw_str text = {0};
    add_node(&text, 'a', "myself,master", 0, 1, "0-16383");
    kw_str_printf(&text, "%s %s:7001@17001 master - 0 0 2 connected\n", id_of('b'), host);
    return view_of(&text);
}

static void test_unusable_address_differs_from_missing_address(void **state) {
    struct kw_topology_view *missing = view_with_peer_at(""), *unusable = view_with_peer_at(id_of('c'));
    (void)state;
    assert_false(kw_topology_view_equal(missing, unusable));
    kw_topology_view_free(missing);
    kw_topology_view_free(unusable);
}

static void test_unusable_address_can_end_with_any_bytes(void **state) {
    (void)state;
    for (int byte = 1; byte < 256; byte++) {
        char host[64];
        snprintf(host, sizeof(host), "%s%c7", id_of('c'), byte);
        struct kw_topology_view *view = view_with_peer_at(host);
        assert_string_equal(kw_topology_view_unusable_address(view, 0), id_of('b'));
        kw_topology_view_free(view);
    }
    struct kw_topology_view *named = view_with_peer_at("0123456789012345678901234567890123456789.example");
    assert_null(kw_topology_view_unusable_address(named, 0));
    kw_topology_view_free(named);
}

/* ---- Merging ---- */

static void test_merges_healthy_cluster(void **state) {
    struct kw_topology *topo = healthy_map(), *again = healthy_map();
    (void)state;
    assert_int_equal(topo->node_count, 4);
    assert_int_equal(topo->primary_count, 3);
    assert_int_equal(topo->owned_slots, KW_SLOT_COUNT);
    assert_int_equal(topo->cluster_epoch, 3);
    assert_int_equal(owner(topo, 0), 'a');
    assert_int_equal(owner(topo, 16383), 'c');
    assert_false(node(topo, 'd')->primary);
    assert_true(node(topo, 'd')->reachable);
    assert_int_equal(node(topo, 'd')->primary_index, kw_topology_find_id(topo, id_of('a')));
    assert_true(kw_topology_equal(topo, again));
    assert_false(kw_topology_is_degraded(topo));
    kw_topology_ref(topo);
    kw_topology_unref(topo);
    kw_topology_unref(topo);
    kw_topology_unref(again);
}

static void test_newest_epoch_wins(void **state) {
    /* b and c have stale views, and a still considers itself the primary. */
    struct kw_topology_view *views[] = {healthy_view('a', ""), healthy_view('b', ""), healthy_view('c', ""),
                                        failed_over_view('d')};
    struct kw_topology *topo = merge_free(views, 4, NULL);
    (void)state;
    assert_int_equal(owner(topo, 0), 'd');
    assert_int_equal(owner(topo, 5460), 'd');
    assert_true(node(topo, 'd')->primary);
    assert_int_equal(node(topo, 'd')->config_epoch, 4);
    assert_int_equal(topo->primary_count, 3);
    kw_topology_unref(topo);
}

static void test_stale_view_does_not_revert_failover(void **state) {
    struct kw_topology_view *after[] = {failed_over_view('b'), failed_over_view('c'), failed_over_view('d')};
    struct kw_topology *map = merge_free(after, 3, NULL);
    (void)state;
    assert_int_equal(owner(map, 0), 'd');
    assert_true(node(map, 'a')->failed);

    /* Only the old primary, which was frozen, responds now. The map must not regress. */
    struct kw_topology_view *stale = healthy_view('a', "");
    struct kw_topology *topo = merge_free(&stale, 1, map);
    assert_int_equal(owner(topo, 0), 'd');
    assert_true(node(topo, 'd')->primary);
    assert_false(node(topo, 'd')->reachable);

    /* It must not regress in the next round either, when the previous map came from a stale view. */
    stale = healthy_view('a', "");
    struct kw_topology *next = merge_free(&stale, 1, topo);
    assert_int_equal(owner(next, 0), 'd');
    assert_int_equal(node(next, 'd')->config_epoch, 4);
    kw_topology_unref(next);
    kw_topology_unref(topo);
    kw_topology_unref(map);
}

static void test_demoted_primary_becomes_replica(void **state) {
    struct kw_topology_view *views[] = {failed_over_view('a'), failed_over_view('b'), failed_over_view('d')};
    struct kw_topology *topo = merge_free(views, 3, NULL);
    (void)state;
    assert_false(node(topo, 'a')->primary);
    assert_int_equal(node(topo, 'a')->primary_index, kw_topology_find_id(topo, id_of('d')));
    assert_int_equal(node(topo, 'd')->replica_count, 1);
    kw_topology_unref(topo);
}

static void test_trusts_replica_role_at_lower_epoch(void **state) {
    struct kw_str old = {0}, own = {0};
    (void)state;
    add_node(&old, 'a', "myself,master", 0, 1, "0-16383");
    add_node(&old, 'b', "master", 0, 9, "");
    add_node(&own, 'a', "master", 0, 1, "0-16383");
    add_node(&own, 'b', "myself,slave", 'a', 1, "");
    struct kw_topology_view *views[] = {view_of(&old), view_of(&own)};
    struct kw_topology *topo = merge_free(views, 2, NULL);
    assert_false(node(topo, 'b')->primary);
    kw_topology_unref(topo);
}

static void test_primary_without_lease_keeps_its_slots(void **state) {
    struct kw_str out = {0};
    (void)state;
    /* a dropped all of its slots, as a primary without a lease does. No node took them, and b has not noticed. */
    add_node(&out, 'a', "myself,master", 0, 1, "");
    add_node(&out, 'b', "master", 0, 2, "5461-16383");
    struct kw_topology_view *views[2] = {view_of(&out), NULL};
    add_node(&out, 'a', "master", 0, 1, "0-5460");
    add_node(&out, 'b', "myself,master", 0, 2, "5461-16383");
    views[1] = view_of(&out);
    struct kw_topology *topo = merge_free(views, 2, NULL);
    assert_int_equal(owner(topo, 5460), 'a');
    kw_topology_unref(topo);
}

static void test_self_report_beats_gossip(void **state) {
    struct kw_str out = {0};
    (void)state;
    /* a dropped slot 5460 without an epoch change. No node took it, and b has not noticed. */
    add_node(&out, 'a', "myself,master", 0, 1, "0-5459");
    add_node(&out, 'b', "master", 0, 2, "5461-16383");
    struct kw_topology_view *views[2] = {view_of(&out), NULL};
    add_node(&out, 'a', "master", 0, 1, "0-5460");
    add_node(&out, 'b', "myself,master", 0, 2, "5461-16383");
    views[1] = view_of(&out);
    struct kw_topology *topo = merge_free(views, 2, NULL);
    assert_int_equal(owner(topo, 5459), 'a');
    assert_int_equal(owner(topo, 5460), '-');
    assert_true(kw_topology_is_degraded(topo));
    kw_topology_unref(topo);
}

static void test_breaks_ties_by_owner_then_votes_then_id(void **state) {
    struct kw_str out = {0};
    struct kw_topology_view *views[3];
    (void)state;
    /* Epoch collision: b claims slot 1 itself, while c only gossips that the unresponsive a owns it. */
    add_node(&out, 'a', "master", 0, 5, "1");
    add_node(&out, 'b', "master", 0, 5, "");
    add_node(&out, 'c', "myself,master", 0, 1, "2");
    views[0] = view_of(&out);
    add_node(&out, 'a', "master", 0, 5, "");
    add_node(&out, 'b', "myself,master", 0, 5, "1");
    add_node(&out, 'c', "master", 0, 1, "2");
    views[1] = view_of(&out);
    struct kw_topology *topo = merge_free(views, 2, NULL);
    assert_int_equal(owner(topo, 1), 'b');
    kw_topology_unref(topo);

    /* Neither owner responds. b wins two votes to one, and the smaller ID breaks a tie. */
    for (size_t voters = 3; voters >= 2; voters--) {
        for (size_t i = 0; i < voters; i++) {
            add_node(&out, 'a', "master", 0, 5, i == 0 ? "1" : "");
            add_node(&out, 'b', "master", 0, 5, i == 0 ? "" : "1");
            for (char at = 'c'; at <= 'e'; at++)
                add_node(&out, at, at == (char)('c' + i) ? "myself,master" : "master", 0, 1, "");
            views[i] = view_of(&out);
        }
        topo = merge_free(views, voters, NULL);
        assert_int_equal(owner(topo, 1), voters == 3 ? 'b' : 'a');
        kw_topology_unref(topo);
    }
}

static void test_failed_needs_a_majority(void **state) {
    (void)state;
    struct kw_topology_view *suspected[] = {healthy_view('b', ",fail?"), healthy_view('c', ",fail?"),
                                            healthy_view('d', ",fail?")};
    struct kw_topology *topo = merge_free(suspected, 3, NULL);
    assert_false(node(topo, 'a')->failed);
    assert_false(node(topo, 'a')->reachable);
    assert_true(kw_topology_is_degraded(topo));
    kw_topology_unref(topo);

    /* One of two voters flags a, but a responds to us. A replica's flag is not a vote. */
    struct kw_topology_view *half[] = {healthy_view('a', ""), healthy_view('b', ",fail"), healthy_view('c', ""),
                                       healthy_view('d', ",fail")};
    topo = merge_free(half, 4, NULL);
    assert_false(node(topo, 'a')->failed);
    kw_topology_unref(topo);

    /* One of two voters flags a, and a does not respond to us either. */
    struct kw_topology_view *unresponsive[] = {healthy_view('b', ",fail"), healthy_view('c', "")};
    topo = merge_free(unresponsive, 2, NULL);
    assert_true(node(topo, 'a')->failed);
    kw_topology_unref(topo);

    /* All voters flag a although it responds to us, so it is partitioned from them. */
    struct kw_topology_view *agreed[] = {healthy_view('a', ""), healthy_view('b', ",fail"), healthy_view('c', ",fail")};
    topo = merge_free(agreed, 3, NULL);
    assert_true(node(topo, 'a')->failed);
    assert_true(node(topo, 'a')->reachable);
    assert_int_equal(owner(topo, 0), 'a');
    kw_topology_unref(topo);
}

static struct kw_topology_view *isolated_view(char self) {
    struct kw_str out = {0};
    add_node(&out, self, "myself,master", 0, 0, "");
    return view_of(&out);
}

static void test_ignores_reset_nodes(void **state) {
    struct kw_topology *map = healthy_map();
    (void)state;
    /* a had a soft reset (same ID, no peers), and x had a hard reset (new ID). */
    struct kw_topology_view *views[] = {isolated_view('a'), isolated_view('x'), healthy_view('b', ""),
                                        healthy_view('c', "")};
    struct kw_topology *topo = merge_free(views, 4, map);
    assert_int_equal(topo->node_count, 4);
    assert_null(node(topo, 'x'));
    assert_int_equal(owner(topo, 0), 'a');
    assert_false(node(topo, 'a')->reachable);
    kw_topology_unref(topo);
    kw_topology_unref(map);
}

static struct kw_topology_view *foreign_view(char self) {
    struct kw_str out = {0};
    add_node(&out, 'x', self == 'x' ? "myself,master" : "master", 0, 90, "0-16383");
    add_node(&out, 'y', self == 'y' ? "myself,slave" : "slave", 'x', 90, "");
    return view_of(&out);
}

static void test_ignores_foreign_clusters(void **state) {
    struct kw_topology *map = healthy_map();
    (void)state;
    struct kw_topology_view *views[] = {foreign_view('x'), foreign_view('y'), healthy_view('b', "")};
    struct kw_topology *topo = merge_free(views, 3, map);
    assert_int_equal(topo->node_count, 4);
    assert_int_equal(owner(topo, 6000), 'b');
    kw_topology_unref(topo);

    /* If only foreign nodes respond, the cluster was replaced. */
    struct kw_topology_view *only[] = {foreign_view('x'), foreign_view('y')};
    topo = merge_free(only, 2, map);
    assert_int_equal(topo->node_count, 2);
    assert_int_equal(owner(topo, 6000), 'x');
    kw_topology_unref(topo);
    kw_topology_unref(map);

    /* Without a previous map, the cluster with more slots wins. */
    struct kw_topology_view *start[] = {isolated_view('z'), healthy_view('b', "")};
    topo = merge_free(start, 2, NULL);
    assert_int_equal(topo->node_count, 4);
    kw_topology_unref(topo);
}

static void test_drops_forgotten_nodes(void **state) {
    struct kw_str out = {0};
    (void)state;
    /* e was forgotten by all, but still knows them; it even claims a slot at a high epoch. */
    add_node(&out, 'a', "master", 0, 1, "1-5460");
    add_node(&out, 'b', "master", 0, 2, "5461-10922");
    add_node(&out, 'e', "myself,master", 0, 99, "0");
    struct kw_topology_view *views[] = {healthy_view('a', ""), healthy_view('b', ""), view_of(&out)};
    struct kw_topology *topo = merge_free(views, 3, NULL);
    assert_null(node(topo, 'e'));
    assert_int_equal(owner(topo, 0), 'a');
    kw_topology_unref(topo);
}

static void test_duplicate_views_count_once(void **state) {
    struct kw_topology_view *views[] = {healthy_view('b', ",fail"), healthy_view('b', ",fail"),
                                        healthy_view('b', ",fail"), healthy_view('c', ""), healthy_view('a', "")};
    struct kw_topology *topo = merge_free(views, 5, NULL);
    (void)state;
    assert_false(node(topo, 'a')->failed);
    kw_topology_unref(topo);
}

static void test_replica_of_a_replaced_primary_belongs_to_its_successor(void **state) {
    (void)state;
    struct kw_str promoted = {0}, sibling = {0};
    add_node(&promoted, 'a', "master", 0, 1, "");
    add_node(&promoted, 'b', "myself,master", 0, 2, "0-16383");
    add_node(&promoted, 'c', "slave", 'a', 1, "");
    add_node(&sibling, 'a', "master", 0, 1, "0-16383");
    add_node(&sibling, 'b', "slave", 'a', 1, "");
    add_node(&sibling, 'c', "myself,slave", 'a', 1, "");
    struct kw_topology_view *views[] = {view_of(&promoted), view_of(&sibling)};
    struct kw_topology *topo = merge_free(views, 2, NULL);
    assert_int_equal(owner(topo, 0), 'b');
    assert_ptr_equal(&topo->nodes[node(topo, 'c')->primary_index], node(topo, 'b'));
    assert_int_equal(node(topo, 'b')->replica_count, 1);
    kw_topology_unref(topo);
}

static void test_chained_replica_resolves_to_primary(void **state) {
    struct kw_str out = {0};
    (void)state;
    add_node(&out, 'a', "slave", 'd', 4, "");
    add_node(&out, 'd', "myself,master", 0, 4, "0-16383");
    add_node(&out, 'e', "slave", 'a', 1, "");
    add_node(&out, 'f', "slave", 'g', 1, "");
    add_node(&out, 'g', "slave", 'f', 1, "");
    struct kw_topology_view *view = view_of(&out);
    struct kw_topology *topo = merge_free(&view, 1, NULL);
    int d = kw_topology_find_id(topo, id_of('d'));
    assert_int_equal(node(topo, 'e')->primary_index, d);
    assert_int_equal(node(topo, 'f')->primary_index, -1); /* a replication cycle has no primary */
    assert_int_equal(topo->nodes[d].replica_count, 2);
    kw_topology_unref(topo);
}

static void test_merging_no_views_returns_null(void **state) {
    (void)state;
    assert_null(kw_topology_merge(NULL, 0, NULL));
    kw_topology_unref(NULL);
    kw_topology_view_free(NULL);
}

static void test_parses_seeds(void **state) {
    static const char *const bad[] = {"",      " , ",      "a",       "a:",    ":1",   "a:0",   "a:65536", "a:1x",
                                      "[::1]", "a:b:7000", "fd00::1", "a b:1", "[]:1", "a/b:1", "[::1:5",  "a:1,,b"};
    struct kw_seed *list;
    char reason[100];
    (void)state;
    assert_int_equal(kw_seeds_parse(&list, "10.0.0.1:7000, redis-2.example:65535,[::1]:1 ::1:1\n10.0.0.1:7000", reason,
                                    sizeof(reason)),
                     3);
    assert_string_equal(list[1].host, "redis-2.example");
    assert_int_equal(list[1].port, 65535);
    assert_string_equal(list[2].host, "::1");
    kw_free(list);
    for (size_t i = 0; i < KW_ARRAY_LEN(bad); i++) {
        reason[0] = '\0';
        if (kw_seeds_parse(NULL, bad[i], reason, sizeof(reason)) != KW_EINVALID) print_error("seeds '%s'\n", bad[i]);
        assert_int_equal(kw_seeds_parse(NULL, bad[i], reason, sizeof(reason)), KW_EINVALID);
        assert_true(reason[0] != '\0');
    }
}

/* The claim of a has demoted its successor d. The first view is that of the slot map. */
static void test_claim_of_a_replaced_primary_is_void(void **state) {
    (void)state;
    for (int replaced = 0; replaced < 2; replaced++) {
        struct kw_str out = {0};
        struct kw_topology_view *views[3];
        add_node(&out, 'a', replaced ? "slave,replaced" : "slave", 'd', 4, "");
        add_node(&out, 'b', "myself,master", 0, 2, "100-16383");
        add_node(&out, 'd', "master", 0, 4, "0-99");
        views[0] = view_of(&out);
        for (int i = 1; i < 3; i++) {
            add_node(&out, 'a', i == 1 ? "myself,master" : "master", 0, 5, "0-99");
            add_node(&out, 'b', "master", 0, 2, "100-16383");
            add_node(&out, 'd', i == 2 ? "myself,slave" : "slave", 'a', 5, "");
            views[i] = view_of(&out);
        }
        struct kw_topology *topo = merge_free(views, 3, NULL);
        assert_int_equal(owner(topo, 0), replaced ? 'd' : 'a');
        kw_topology_unref(topo);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_replicas_own_no_slots),
        cmocka_unit_test(test_parses_server_formats),
        cmocka_unit_test(test_corrects_self_address),
        cmocka_unit_test(test_moved_node_reports_its_old_address),
        cmocka_unit_test(test_rejects_malformed_views),
        cmocka_unit_test(test_host_length_is_bounded),
        cmocka_unit_test(test_node_count_is_bounded),
        cmocka_unit_test(test_reports_out_of_memory),
        cmocka_unit_test(test_truncated_input_is_safe),
        cmocka_unit_test(test_view_equality),
        cmocka_unit_test(test_unusable_address_differs_from_missing_address),
        cmocka_unit_test(test_unusable_address_can_end_with_any_bytes),
        cmocka_unit_test(test_merges_healthy_cluster),
        cmocka_unit_test(test_newest_epoch_wins),
        cmocka_unit_test(test_stale_view_does_not_revert_failover),
        cmocka_unit_test(test_demoted_primary_becomes_replica),
        cmocka_unit_test(test_trusts_replica_role_at_lower_epoch),
        cmocka_unit_test(test_primary_without_lease_keeps_its_slots),
        cmocka_unit_test(test_self_report_beats_gossip),
        cmocka_unit_test(test_breaks_ties_by_owner_then_votes_then_id),
        cmocka_unit_test(test_failed_needs_a_majority),
        cmocka_unit_test(test_ignores_reset_nodes),
        cmocka_unit_test(test_ignores_foreign_clusters),
        cmocka_unit_test(test_drops_forgotten_nodes),
        cmocka_unit_test(test_duplicate_views_count_once),
        cmocka_unit_test(test_replica_of_a_replaced_primary_belongs_to_its_successor),
        cmocka_unit_test(test_chained_replica_resolves_to_primary),
        cmocka_unit_test(test_merging_no_views_returns_null),
        cmocka_unit_test(test_parses_seeds),
        cmocka_unit_test(test_claim_of_a_replaced_primary_is_void),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
