/*
 * Tests the cluster map: encoding, diffs, conversion to and from topologies and text, and invalid input. Random maps
 * use a fixed seed.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "meta/state/map.h"
#include "meta/state/map_internal.h"
#include "raft/pages/bytes.h"

static uint64_t seed = 1;

static uint32_t pick(uint32_t below) {
    seed = seed * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)((seed >> 33) % below);
}

/* ---- sample maps ---- */

static struct kw_map *map_new(unsigned nodes, uint64_t version) {
    struct kw_map *map = kw_map_new_try(nodes);
    assert_non_null(map);
    map->version = version;
    return map;
}

static void set_node(struct kw_map *map, unsigned index, unsigned id, bool primary) {
    struct kw_map_node *node = &map->nodes[index];
    snprintf(node->id, sizeof(node->id), "%040u", id);
    snprintf(node->host, sizeof(node->host), id % 7 == 3 ? "fd00::0%u" : "10.0.0.%u", id);
    node->port = 7000 + id;
    node->primary = primary;
    node->primary_index = primary ? (int)index : -1;
    node->config_epoch = 1;
}

/* Returns `shards` primaries with one replica each and evenly divided slots. */
static struct kw_map *even_map(unsigned shards, uint64_t version) {
    struct kw_map *map = map_new(shards * 2, version);
    for (unsigned i = 0; i < shards * 2; i++) {
        set_node(map, i, i + 1, i < shards);
        if (i >= shards) map->nodes[i].primary_index = (int)(i - shards);
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) map->owner[slot] = (int16_t)(slot * shards / KW_SLOT_COUNT);
    map->highest_epoch = 1;
    return map;
}

static void set_random_place(struct kw_map_node *node) {
    if (node->primary || node->primary_index < 0) return;
    node->sync = (enum kw_sync)(KW_SYNC_OUT + pick(3));
    node->history = node->sync == KW_SYNC_IN ? seed : 0;
    node->left_ms = node->sync != KW_SYNC_IN && pick(2) ? seed | 1 : 0;
}

static int random_primary(const struct kw_map *map) {
    for (int tries = 0; tries < 50; tries++) {
        int index = (int)pick(map->node_count);
        if (map->nodes[index].primary) return index;
    }
    return -1;
}

/* Returns a random map over a subset of 40 node IDs. */
static struct kw_map *random_map(uint64_t version) {
    bool used[40];
    unsigned count = 0;
    for (unsigned i = 0; i < 40; i++) count += used[i] = pick(2);
    struct kw_map *map = map_new(count, version);
    map->highest_epoch = pick(1000);
    for (unsigned i = 0, at = 0; i < 40; i++) {
        if (used[i]) set_node(map, at++, i + 1, pick(3) != 0);
    }
    for (unsigned i = 0; i < count; i++) {
        struct kw_map_node *node = &map->nodes[i];
        node->failed = pick(5) == 0;
        node->config_epoch = pick(100);
        if (!node->primary) node->primary_index = random_primary(map);
        set_random_place(node);
    }
    int owner = -1;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && count > 0; slot++) {
        if (pick(300) == 0) owner = pick(4) ? random_primary(map) : -1;
        map->owner[slot] = (int16_t)owner;
    }
    return map;
}

/* Returns a copy with a few random changes. */
static struct kw_map *changed_map(const struct kw_map *from, uint64_t version) {
    struct kw_map *map = map_new(from->node_count, version);
    map->highest_epoch = from->highest_epoch + pick(3);
    memcpy(map->nodes, from->nodes, from->node_count * sizeof(*map->nodes));
    memcpy(map->owner, from->owner, sizeof(map->owner));
    for (uint32_t n = pick(3); n > 0 && map->node_count > 0; n--) {
        struct kw_map_node *node = &map->nodes[pick(map->node_count)];
        node->failed = !node->failed;
        node->config_epoch += pick(2);
        set_random_place(node);
    }
    for (uint32_t n = pick(6), to; n > 0 && map->node_count > 0; n--) {
        unsigned first = pick(KW_SLOT_COUNT - 20);
        to = pick(20);
        int owner = random_primary(map);
        for (unsigned slot = first; slot < first + to; slot++) map->owner[slot] = (int16_t)owner;
    }
    return map;
}

static void assert_same(const struct kw_map *a, const struct kw_map *b) {
    assert_true(kw_map_equal(a, b));
    assert_true(a->version == b->version);
    assert_true(a->highest_epoch == b->highest_epoch);
}

static int decode(struct kw_map **out, const void *bytes, size_t len) {
    unsigned char *exact = kw_malloc(len);
    memcpy(exact, bytes, len);
    int rc = kw_map_codec_decode(out, exact, len);
    kw_free(exact);
    return rc;
}

static int patch(struct kw_map **out, const struct kw_map *from, const void *bytes, size_t len) {
    unsigned char *exact = kw_malloc(len);
    memcpy(exact, bytes, len);
    int rc = kw_map_codec_patch(out, from, exact, len);
    kw_free(exact);
    return rc;
}

/* ---- encoding ---- */

static void assert_round_trip(const struct kw_map *map) {
    struct kw_str bytes = {0}, again = {0};
    struct kw_map *read;
    kw_str_append(&bytes, "before", 6);
    kw_map_codec_encode(&bytes, map);
    assert_int_equal(decode(&read, bytes.data + 6, bytes.len - 6), 0);
    assert_same(map, read);
    kw_map_codec_encode(&again, read);
    assert_int_equal(again.len, bytes.len - 6);
    assert_memory_equal(again.data, bytes.data + 6, again.len);
    kw_map_unref(read);
    kw_str_deinit(&bytes);
    kw_str_deinit(&again);
}

static void test_map_round_trip(void **state) {
    (void)state;
    struct kw_map *map = kw_map_empty();
    assert_int_equal(map->version, 0);
    assert_int_equal(map->node_count, 0);
    assert_int_equal(map->owner[0], -1);
    assert_round_trip(map);
    kw_map_unref(map);
    for (unsigned i = 0; i < 200; i++) {
        map = random_map(i);
        assert_round_trip(map);
        kw_map_unref(map);
    }
    map = even_map(KW_TOPO_NODES_MAX / 2, UINT64_MAX);
    assert_round_trip(map);
    kw_map_unref(map);
}

static void test_rejects_truncation_and_bit_flips(void **state) {
    (void)state;
    struct kw_map *map = even_map(3, 7), *read = NULL;
    struct kw_str bytes = {0};
    kw_map_codec_encode(&bytes, map);
    for (size_t len = 0; len < bytes.len; len++) assert_int_equal(decode(&read, bytes.data, len), KW_EPROTOCOL);
    for (size_t bit = 0; bit < bytes.len * 8; bit++) {
        bytes.data[bit / 8] = (char)(bytes.data[bit / 8] ^ (1 << bit % 8));
        assert_int_equal(decode(&read, bytes.data, bytes.len), KW_EPROTOCOL);
        bytes.data[bit / 8] = (char)(bytes.data[bit / 8] ^ (1 << bit % 8));
    }
    assert_null(read);
    kw_str_deinit(&bytes);
    kw_map_unref(map);
}

enum { HEAD = 24, NODE = KW_MAP_NODE_BYTES + 8 }; /* for even_map, assuming 8-byte hosts */

/* Every case has a valid checksum. */
static void test_rejects_invalid_maps(void **state) {
    (void)state;
    static const struct {
        size_t at;
        unsigned size;
        uint64_t value;
        int code;
    } forgeries[] = {
        {0, 1, 'X', KW_EPROTOCOL},                      /* wrong magic */
        {4, 1, 0, KW_EPROTOCOL},                        /* format 0 */
        {4, 1, 2, KW_EUNKNOWN},                         /* future format */
        {5, 1, 1, KW_EPROTOCOL},                        /* unknown flag */
        {6, 2, 65535, KW_EPROTOCOL},                    /* node count too high */
        {6, 2, 3, KW_EPROTOCOL},                        /* node count too low */
        {HEAD, 1, 0, KW_EPROTOCOL},                     /* NUL in an ID */
        {HEAD, 1, ' ', KW_EPROTOCOL},                   /* space in an ID */
        {HEAD + 39, 1, '9', KW_EPROTOCOL},              /* unsorted IDs */
        {HEAD + 39, 1, '2', KW_EPROTOCOL},              /* duplicate ID */
        {HEAD + 40, 1, 33, KW_EPROTOCOL},               /* unknown node flag */
        {HEAD + 40, 1, 0, KW_EPROTOCOL},                /* slot owner is not a primary */
        {HEAD + 41, 2, 0, KW_EPROTOCOL},                /* port 0 */
        {HEAD + 43, 2, 2, KW_EPROTOCOL},                /* primary replicates another node */
        {HEAD + 43, 2, 0, KW_EPROTOCOL},                /* primary with no primary index */
        {HEAD + 53, 1, 0, KW_EPROTOCOL},                /* empty host */
        {HEAD + 53, 1, 255, KW_EPROTOCOL},              /* host too long */
        {HEAD + 54, 1, ' ', KW_EPROTOCOL},              /* space in a host */
        {HEAD + 54, 1, 0, KW_EPROTOCOL},                /* NUL in a host */
        {HEAD + 54, 1, '\n', KW_EPROTOCOL},             /* newline in a host */
        {HEAD + 54, 1, ',', KW_EPROTOCOL},              /* CLUSTER NODES separator in a host */
        {HEAD + 3 * NODE + 43, 2, 4, KW_EPROTOCOL},     /* replica of a replica */
        {HEAD + 3 * NODE + 43, 2, 5, KW_EPROTOCOL},     /* replica of an unknown node */
        {HEAD + 3 * NODE + 43, 2, 65535, KW_EPROTOCOL}, /* primary index out of range */
        {HEAD + 4 * NODE, 2, 0, KW_EPROTOCOL},          /* empty slot run */
        {HEAD + 4 * NODE, 2, 16385, KW_EPROTOCOL},      /* slot run too long */
        {HEAD + 4 * NODE, 2, 8191, KW_EPROTOCOL},       /* last slot not covered */
        {HEAD + 4 * NODE + 2, 2, 2, KW_EPROTOCOL},      /* adjacent runs with one owner */
        {HEAD + 4 * NODE + 2, 2, 5, KW_EPROTOCOL},      /* unknown owner */
        {HEAD + 4 * NODE + 2, 2, 3, KW_EPROTOCOL},      /* replica as owner */
        {HEAD + 4 * NODE + 2, 2, 65535, KW_EPROTOCOL},  /* owner index out of range */
    };
    struct kw_map *map = even_map(2, 7), *read = NULL;
    struct kw_str bytes = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(forgeries); i++) {
        kw_str_clear(&bytes);
        kw_map_codec_encode(&bytes, map);
        bytes.len -= KW_MAP_CHECKSUM_SIZE;
        kw_bytes_put(bytes.data + forgeries[i].at, forgeries[i].size, forgeries[i].value);
        kw_map_codec_seal(&bytes, 0);
        int rc = decode(&read, bytes.data, bytes.len);
        if (rc != forgeries[i].code) fail_msg("case %zu: %d", i, rc);
    }
    kw_str_clear(&bytes);
    kw_map_codec_encode(&bytes, map);
    kw_put64(bytes.data + bytes.len - KW_MAP_CHECKSUM_SIZE, 0); /* trailing data */
    kw_map_codec_seal(&bytes, 0);
    assert_int_equal(decode(&read, bytes.data, bytes.len), KW_EPROTOCOL);
    kw_str_deinit(&bytes);
    kw_map_unref(map);
}

/* ---- diffs ---- */

/* Asserts that the diff turns `from` into `to`. Returns its length, or 0 if the full map is shorter. */
static size_t assert_diff_applies(const struct kw_map *from, const struct kw_map *to) {
    struct kw_str diff = {0}, full = {0};
    struct kw_map *read = NULL;
    kw_str_append(&diff, "before", 6);
    kw_map_codec_encode(&full, to);
    bool shorter = kw_map_codec_diff(&diff, from, to);
    size_t len = diff.len - 6;
    if (shorter) {
        assert_true(len < full.len);
        assert_int_equal(patch(&read, from, diff.data + 6, len), 0);
        assert_same(to, read);
        kw_map_unref(read);
    } else {
        assert_int_equal(len, 0);
        assert_memory_equal(diff.data, "before", 7); /* unchanged, including the NUL */
    }
    kw_str_deinit(&diff);
    kw_str_deinit(&full);
    return len;
}

static void test_diff_round_trip(void **state) {
    (void)state;
    unsigned shorter = 0;
    seed = 77;
    for (unsigned i = 0; i < 300; i++) {
        struct kw_map *from = random_map(i), *near = changed_map(from, i + 1), *other = random_map(i + 2);
        shorter += assert_diff_applies(from, near) > 0;
        assert_diff_applies(from, other);
        assert_diff_applies(near, from);
        kw_map_unref(from);
        kw_map_unref(near);
        kw_map_unref(other);
    }
    assert_true(shorter > 150);
}

/* Inserting a node shifts all later indexes, but the diff contains only the new node. */
static void test_added_node_diff_is_small(void **state) {
    (void)state;
    struct kw_map *from = even_map(100, 1), *to = map_new(201, 2);
    set_node(to, 0, 0, true);
    for (unsigned i = 0; i < 200; i++) {
        to->nodes[i + 1] = from->nodes[i];
        to->nodes[i + 1].primary_index++;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) to->owner[slot] = (int16_t)(from->owner[slot] + 1);
    assert_in_range(assert_diff_applies(from, to), 1, 200);
    assert_in_range(assert_diff_applies(to, from), 1, 200); /* removing it */

    to->owner[5000] = 0; /* migrate a slot to it */
    assert_in_range(assert_diff_applies(from, to), 1, 210);
    kw_map_unref(from);
    kw_map_unref(to);
}

static void test_failover_diff_is_small(void **state) {
    (void)state;
    struct kw_map *from = even_map(3, 1), *to = even_map(3, 2);
    to->nodes[0].primary = false;
    to->nodes[0].failed = true;
    to->nodes[0].primary_index = 3;
    to->nodes[3].primary = true;
    to->nodes[3].primary_index = 3;
    to->nodes[3].config_epoch = to->highest_epoch = 9;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (to->owner[slot] == 0) to->owner[slot] = 3;
    }
    assert_in_range(assert_diff_applies(from, to), 1, 220);
    kw_map_unref(from);
    kw_map_unref(to);
}

/* A diff applies only to the exact map that it was computed from. */
static void test_diff_rejects_wrong_base(void **state) {
    (void)state;
    struct kw_map *from = even_map(5, 1), *to = even_map(5, 2), *read = NULL;
    struct kw_map *older = even_map(5, 0), *diverged = even_map(5, 1);
    struct kw_str diff = {0};
    to->nodes[2].failed = true;
    diverged->nodes[4].failed = true; /* same version, different content */
    assert_true(kw_map_codec_diff(&diff, from, to));
    assert_int_equal(patch(&read, older, diff.data, diff.len), KW_EINVALID);
    assert_int_equal(patch(&read, diverged, diff.data, diff.len), KW_EINVALID);
    assert_int_equal(patch(&read, to, diff.data, diff.len), KW_EINVALID);
    assert_int_equal(patch(&read, from, diff.data, diff.len), 0);
    kw_map_unref(read);
    kw_map_unref(from);
    kw_map_unref(to);
    kw_map_unref(older);
    kw_map_unref(diverged);
    kw_str_deinit(&diff);
}

static void test_rejects_corrupt_diffs(void **state) {
    (void)state;
    struct kw_map *from = even_map(3, 1), *to = even_map(3, 2), *read = NULL;
    struct kw_str diff = {0};
    to->owner[3] = -1;
    to->nodes[1].failed = true;
    assert_true(kw_map_codec_diff(&diff, from, to));
    for (size_t len = 0; len < diff.len; len++) {
        assert_int_equal(patch(&read, from, diff.data, len), KW_EPROTOCOL);
    }
    for (size_t i = 0; i < diff.len; i++) { /* flips are detected; resealed, they fail or give the same map */
        for (int sealed = 0; sealed < 2; sealed++) {
            struct kw_str bad = {0};
            kw_str_append(&bad, diff.data, diff.len);
            bad.data[i] = (char)(bad.data[i] ^ 1);
            if (sealed) bad.len -= KW_MAP_CHECKSUM_SIZE;
            if (sealed) kw_map_codec_seal(&bad, 0);
            int rc = patch(&read, from, bad.data, bad.len);
            if (rc == 0) {
                assert_true(sealed);
                assert_same(read, to);
                kw_map_unref(read);
            } else if (!sealed) {
                assert_int_equal(rc, KW_EPROTOCOL);
            }
            kw_str_deinit(&bad);
        }
    }
    kw_str_deinit(&diff);
    kw_map_unref(from);
    kw_map_unref(to);
}

/* ---- topologies and text ---- */

static struct kw_map *map_of_text(const char *text, size_t len) {
    struct kw_topology_view *view;
    assert_int_equal(kw_topology_view_parse(&view, text, len, "10.9.9.9"), 0);
    struct kw_topology *topo = kw_topology_merge((const struct kw_topology_view *const *)&view, 1, NULL);
    struct kw_map *map = kw_map_from_topology(topo);
    kw_topology_unref(topo);
    kw_topology_view_free(view);
    return map;
}

/* A map survives CLUSTER NODES formatting, parsing and merging. */
static void test_text_round_trip(void **state) {
    (void)state;
    seed = 3;
    for (unsigned i = 0; i < 100; i++) {
        struct kw_map *map = random_map(i);
        if (map->node_count > 0) {
            struct kw_str text = {0};
            for (unsigned j = 0; j < map->node_count; j++) {
                map->nodes[j].failed = false;     /* needs a quorum */
                map->nodes[j].sync = KW_SYNC_OUT; /* only the leader knows the sets */
                map->nodes[j].history = map->nodes[j].left_ms = 0;
            }
            kw_map_nodes_text(&text, map, pick(map->node_count));
            struct kw_map *read = map_of_text(text.data, text.len);
            assert_true(kw_map_equal(map, read));
            kw_map_unref(read);
            kw_str_deinit(&text);
        }
        kw_map_unref(map);
    }
}

static void test_text_matches_redis_format(void **state) {
    (void)state;
    struct kw_map *map = even_map(2, 1);
    struct kw_str text = {0};
    map->nodes[3].failed = true;
    map->nodes[1].port = 60000; /* bus port would overflow */
    map->owner[0] = -1;
    map->owner[16383] = 0;
    kw_map_nodes_text(&text, map, 1);
    assert_string_equal(
        text.data,
        "0000000000000000000000000000000000000001 10.0.0.1:7001@17001 master - 0 0 1 connected 1-8191 16383\n"
        "0000000000000000000000000000000000000002 10.0.0.2:60000@0 myself,master - 0 0 1 connected 8192-16382\n"
        "0000000000000000000000000000000000000003 fd00::03:7003@17003 slave "
        "0000000000000000000000000000000000000001 0 0 1 connected\n"
        "0000000000000000000000000000000000000004 10.0.0.4:7004@17004 slave,fail "
        "0000000000000000000000000000000000000002 0 0 1 connected\n");
    kw_str_deinit(&text);
    kw_map_unref(map);
}

static void test_map_from_topology(void **state) {
    (void)state;
    static const char single[] =
        "0000000000000000000000000000000000000001 127.0.0.1:6379 myself,master - 0 0 1 connected 0-16383\n";
    struct kw_map *map = map_of_text(single, sizeof(single) - 1), *read;
    struct kw_str bytes = {0};
    assert_int_equal(map->version, 0);
    assert_int_equal(map->node_count, 1);
    assert_int_equal(map->nodes[0].port, 6379);
    assert_int_equal(map->owner[16383], 0);
    assert_int_equal(atomic_load(&map->refs), 1);
    kw_map_codec_encode(&bytes, map);
    assert_int_equal(decode(&read, bytes.data, bytes.len), 0);
    assert_true(kw_map_equal(map, read));
    kw_map_unref(read);
    kw_map_unref(map);
    kw_str_deinit(&bytes);

    static const char text[] =
        "0000000000000000000000000000000000000001 10.0.0.1:7001 myself,master - 0 0 5 connected\n"
        "0000000000000000000000000000000000000002 10.0.0.2:7002 master,fail - 0 0 8 connected 7\n";
    map = map_of_text(text, sizeof(text) - 1);
    assert_int_equal(map->highest_epoch, 8);
    assert_true(map->nodes[1].failed);
    assert_int_equal(map->owner[7], 1);
    assert_int_equal(map->owner[8], -1);
    kw_map_unref(map);
}

/* Every field affects equality except the version and the highest epoch. */
static void test_equality(void **state) {
    (void)state;
    struct kw_map *a = even_map(3, 1);
    for (int change = 0; change < 9; change++) {
        struct kw_map *b = even_map(change == 8 ? 2 : 3, 2);
        b->highest_epoch = 50;
        assert_true(change == 8 || kw_map_equal(a, b));
        switch (change) {
        case 0: b->nodes[5].id[0] = 'f'; break;
        case 1: b->nodes[5].host[0] = 'f'; break;
        case 2: b->nodes[5].port++; break;
        case 3: b->nodes[5].primary = true; break;
        case 4: b->nodes[5].failed = true; break;
        case 5: b->nodes[5].primary_index = 0; break;
        case 6: b->nodes[5].config_epoch++; break;
        case 7: b->owner[KW_SLOT_COUNT - 1] = -1; break;
        default: break;
        }
        assert_false(kw_map_equal(a, b));
        kw_map_unref(b);
    }
    assert_true(kw_map_equal(a, kw_map_ref(a)));
    kw_map_unref(a);
    kw_map_unref(a);
    kw_map_unref(NULL);
}

/* Returns a map of the given node IDs, which must be ascending. */
static struct kw_map *map_of_ids(const unsigned *ids, unsigned count) {
    struct kw_map *map = map_new(count, 1);
    for (unsigned i = 0; i < count; i++) set_node(map, i, ids[i], true);
    return map;
}

static void test_detects_shared_nodes(void **state) {
    (void)state;
    static const struct {
        unsigned a[4], b[4]; /* zero-terminated */
        bool shares;
    } cases[] = {
        {{0}, {0}, false},
        {{1}, {0}, false},
        {{1}, {1}, true},
        {{1}, {2}, false},
        {{1, 2, 3}, {4, 5, 6}, false},
        {{1, 3, 5}, {2, 4, 6}, false},
        {{1, 3, 5}, {5, 6}, true}, /* last matches first */
        {{1, 2, 3}, {1, 5, 6}, true},
        {{2, 4, 9}, {1, 3, 9}, true},
        {{1, 2, 9}, {9}, true},
        {{1, 2, 8}, {9}, false},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        unsigned a_count = 0, b_count = 0;
        while (a_count < 4 && cases[i].a[a_count]) a_count++;
        while (b_count < 4 && cases[i].b[b_count]) b_count++;
        struct kw_map *a = map_of_ids(cases[i].a, a_count), *b = map_of_ids(cases[i].b, b_count);
        if (b_count > 0) snprintf(b->nodes[0].host, sizeof(b->nodes[0].host), "elsewhere"); /* only the ID matters */
        assert_int_equal(kw_map_shares_a_node(a, b), cases[i].shares);
        assert_int_equal(kw_map_shares_a_node(b, a), cases[i].shares);
        kw_map_unref(a);
        kw_map_unref(b);
    }
}

static void test_out_of_memory_leaks_nothing(void **state) {
    (void)state;
    struct kw_map *from = even_map(3, 1), *to = even_map(3, 2), *read;
    struct kw_str bytes = {0}, diff = {0};
    to->nodes[0].failed = true;
    kw_map_codec_encode(&bytes, from);
    assert_true(kw_map_codec_diff(&diff, from, to));
    long decode_failures = 0, patch_failures = 0;
    int rc = KW_ENOMEM;
    for (long nth = 1; rc != 0; nth++, decode_failures++) {
        kw_alloc_fail_nth(nth);
        rc = kw_map_codec_decode(&read, bytes.data, bytes.len);
        assert_true(rc == 0 || rc == KW_ENOMEM);
    }
    kw_map_unref(read);
    rc = KW_ENOMEM;
    for (long nth = 1; rc != 0; nth++, patch_failures++) {
        kw_alloc_fail_nth(nth);
        rc = kw_map_codec_patch(&read, from, diff.data, diff.len);
        assert_true(rc == 0 || rc == KW_ENOMEM);
    }
    kw_alloc_fail_nth(0);
    assert_same(read, to);
    assert_int_equal(decode_failures, 3); /* includes the successful attempt */
    assert_int_equal(patch_failures, 5);
    kw_map_unref(read);
    kw_map_unref(from);
    kw_map_unref(to);
    kw_str_deinit(&bytes);
    kw_str_deinit(&diff);
}

/*
 * The old primary's stale view must not override the map. It would briefly be a primary without slots, and a failback
 * would find no replica.
 */
static void test_promote_demotes_old_primary_at_new_epoch(void **state KW_UNUSED) {
    struct kw_map *map = even_map(3, 5), *fresh = kw_map_promote(map, 1, 4, 9, false);
    assert_int_equal(fresh->highest_epoch, 9);
    assert_true(fresh->nodes[4].primary && !fresh->nodes[1].primary);
    assert_int_equal(fresh->nodes[1].primary_index, 4);
    assert_int_equal(fresh->nodes[4].config_epoch, 9);
    assert_int_equal(fresh->nodes[1].config_epoch, 9);
    assert_int_equal(fresh->nodes[0].config_epoch, 1);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        assert_int_equal(fresh->owner[slot], map->owner[slot] == 1 ? 4 : map->owner[slot]);
    }
    kw_map_unref(fresh);
    kw_map_unref(map);
}

static void test_promotion_keeps_the_other_members(void **state KW_UNUSED) {
    struct kw_map *map = even_map(2, 5);
    for (unsigned i = 2; i < 4; i++) {
        map->nodes[i].primary_index = 0;
        map->nodes[i].sync = KW_SYNC_IN;
        map->nodes[i].history = 77;
    }
    struct kw_map *fresh = kw_map_promote(map, 0, 2, 9, true);
    assert_true(fresh->nodes[0].sync <= KW_SYNC_OUT);
    assert_true(fresh->nodes[2].sync == KW_SYNC_OUT && fresh->nodes[2].history == 0);
    assert_true(fresh->nodes[3].sync == KW_SYNC_IN && fresh->nodes[3].history == 77);
    assert_round_trip(fresh);
    kw_map_unref(fresh);
    kw_map_unref(map);
}

static void test_equality_covers_the_in_sync_set(void **state KW_UNUSED) {
    static const struct kw_map_node places[] = {{.sync = KW_SYNC_OUT},
                                                {.sync = KW_SYNC_OUT, .left_ms = 1},
                                                {.sync = KW_SYNC_JOINING},
                                                {.sync = KW_SYNC_IN, .history = 1},
                                                {.sync = KW_SYNC_IN, .history = 2}};
    struct kw_map *maps[KW_ARRAY_LEN(places)];
    for (size_t i = 0; i < KW_ARRAY_LEN(places); i++) {
        maps[i] = even_map(1, 5);
        maps[i]->nodes[1].sync = places[i].sync;
        maps[i]->nodes[1].history = places[i].history;
        maps[i]->nodes[1].left_ms = places[i].left_ms;
        for (size_t other = 0; other < i; other++) assert_false(kw_map_equal(maps[i], maps[other]));
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(places); i++) kw_map_unref(maps[i]);
}

/* Returns two shards in term 5, with the primaries 0 and 1 and their in-sync replicas 2 and 3. */
static struct kw_map *ordered_map(void) {
    struct kw_map *map = even_map(2, 1);
    map->nodes[0].term = map->nodes[1].term = 5;
    map->nodes[2].sync = map->nodes[3].sync = KW_SYNC_IN;
    return map;
}

static void test_abandon_voids_the_offered_term(void **state KW_UNUSED) {
    struct kw_map *map = ordered_map(), *promoted = kw_map_promote(map, 0, 2, 2, false),
                  *abandoned = kw_map_abandon(map, 2);
    assert_int_equal(promoted->nodes[2].term, 6);
    assert_ptr_equal(kw_map_find_replaced(promoted, 2), &promoted->nodes[0]);
    assert_int_equal(abandoned->nodes[0].term, 7);
    assert_ptr_equal(kw_map_find_replaced(abandoned, 0), &abandoned->nodes[2]);
    assert_null(kw_map_find_replaced(abandoned, 1));
    kw_map_unref(map);
    kw_map_unref(promoted);
    kw_map_unref(abandoned);
}

static void test_a_promotion_removes_an_abandoned_member(void **state KW_UNUSED) {
    struct kw_map *map = ordered_map();
    map->nodes[3].primary_index = 0;
    struct kw_map *abandoned = kw_map_abandon(map, 2), *promoted = kw_map_promote(abandoned, 0, 3, 3, true);
    assert_int_equal(abandoned->nodes[2].sync, KW_SYNC_IN);
    assert_int_equal(promoted->nodes[2].sync, KW_SYNC_OUT);
    kw_map_unref(map);
    kw_map_unref(abandoned);
    kw_map_unref(promoted);
}

static void test_codec_checks_terms_and_replaced_nodes(void **state KW_UNUSED) {
    for (int flaw = 0; flaw < 4; flaw++) {
        struct kw_map *map = ordered_map(), *read = NULL;
        struct kw_str bytes = {0};
        map->nodes[0].term = flaw == 1 ? -1 : INT64_MAX;
        map->nodes[2].term = flaw == 2;
        map->nodes[flaw == 3 ? 0 : 2].replaced = true;
        kw_map_codec_encode(&bytes, map);
        assert_int_equal(kw_map_codec_decode(&read, bytes.data, bytes.len) != 0, flaw != 0);
        assert_true(flaw || (read->nodes[0].term == INT64_MAX && read->nodes[2].replaced));
        kw_str_deinit(&bytes);
        kw_map_unref(map);
        kw_map_unref(read);
    }
}

/* Replica 2 claims its own shard, and one slot of the other. */
static void test_only_a_shard_without_a_term_adopts_roles(void **state KW_UNUSED) {
    for (int term = 0; term < 2; term++) {
        struct kw_map *map = ordered_map(), *plain = even_map(2, 1), *seen = kw_map_promote(plain, 0, 2, 9, false);
        map->nodes[0].term = term;
        seen->nodes[0].replaced = false;
        seen->owner[KW_SLOT_COUNT - 1] = 2;
        kw_map_keep_decisions(seen, map, "", "");
        assert_int_equal(seen->owner[0], term ? 0 : 2);
        assert_int_equal(seen->owner[KW_SLOT_COUNT - 1], term ? 1 : 2);
        for (unsigned i = 0; term && i < map->node_count; i++)
            assert_true(kw_map_node_equal(&seen->nodes[i], &map->nodes[i]));
        kw_map_unref(map);
        kw_map_unref(plain);
        kw_map_unref(seen);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_map_round_trip),
        cmocka_unit_test(test_rejects_truncation_and_bit_flips),
        cmocka_unit_test(test_rejects_invalid_maps),
        cmocka_unit_test(test_diff_round_trip),
        cmocka_unit_test(test_added_node_diff_is_small),
        cmocka_unit_test(test_failover_diff_is_small),
        cmocka_unit_test(test_diff_rejects_wrong_base),
        cmocka_unit_test(test_rejects_corrupt_diffs),
        cmocka_unit_test(test_text_round_trip),
        cmocka_unit_test(test_text_matches_redis_format),
        cmocka_unit_test(test_map_from_topology),
        cmocka_unit_test(test_equality),
        cmocka_unit_test(test_detects_shared_nodes),
        cmocka_unit_test(test_out_of_memory_leaks_nothing),
        cmocka_unit_test(test_promote_demotes_old_primary_at_new_epoch),
        cmocka_unit_test(test_promotion_keeps_the_other_members),
        cmocka_unit_test(test_equality_covers_the_in_sync_set),
        cmocka_unit_test(test_abandon_voids_the_offered_term),
        cmocka_unit_test(test_a_promotion_removes_an_abandoned_member),
        cmocka_unit_test(test_codec_checks_terms_and_replaced_nodes),
        cmocka_unit_test(test_only_a_shard_without_a_term_adopts_roles),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
