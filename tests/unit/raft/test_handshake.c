/* Tests the peer handshake without sockets, between two honest peers and against misconfigured or malicious ones. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/digest.h"
#include "raft/handshake.h"

static const unsigned char nonce_a[KW_HANDSHAKE_NONCE] = "nonce of the one who dials", //
    nonce_b[KW_HANDSHAKE_NONCE] = "nonce of the one who accepts";

static struct kw_handshake_self self_of(uint64_t id, const char *cluster, const char *secret) {
    struct kw_handshake_self self = {
        .id = id,
        .incarnation = 0x1111111111111111 * id,
        .level = 1 + (unsigned)(id % 100),
        .address = "10.0.0.1:7380:17380",
        .secret = secret,
        .secret_len = strlen(secret),
    };
    snprintf(self.cluster, sizeof(self.cluster), "%s", cluster);
    return self;
}

/* Feeds `bytes` to `to`, `chunk` bytes at a time, and stores its output in `reply`. */
static enum kw_handshake_step feed(struct kw_handshake *to, const unsigned char *bytes, size_t len, size_t chunk,
                                   unsigned char *reply, size_t *reply_len) {
    enum kw_handshake_step step = KW_HANDSHAKE_MORE;
    const unsigned char *out;
    unsigned char *at;
    while (len > 0 && step == KW_HANDSHAKE_MORE) {
        size_t capacity = kw_handshake_input_buffer(to, &at), n = len < chunk ? len : chunk;
        assert_true(capacity > 0);
        if (n > capacity) n = capacity;
        memcpy(at, bytes, n);
        bytes += n;
        len -= n;
        step = kw_handshake_feed(to, n);
    }
    *reply_len = kw_handshake_take_output(to, &out);
    memcpy(reply, out, *reply_len);
    return step;
}

struct pair {
    struct kw_handshake_self dialer_self, acceptor_self;
    struct kw_handshake dialer, acceptor;
    enum kw_handshake_step dialer_step, acceptor_step;
    unsigned char wire[KW_HANDSHAKE_HELLO]; /* the last frame sent */
    size_t wire_len, frames;
};

/* Delivers one frame. Returns false if none was pending. */
static bool deliver(struct pair *pair, bool to_acceptor, size_t chunk) {
    if (pair->wire_len == 0) return false;
    unsigned char frame[KW_HANDSHAKE_HELLO];
    size_t len = pair->wire_len;
    memcpy(frame, pair->wire, len);
    enum kw_handshake_step step =
        feed(to_acceptor ? &pair->acceptor : &pair->dialer, frame, len, chunk, pair->wire, &pair->wire_len);
    *(to_acceptor ? &pair->acceptor_step : &pair->dialer_step) = step;
    pair->frames++;
    return true;
}

static void start_handshake(struct pair *pair, uint64_t expected_id, enum kw_handshake_purpose purpose) {
    const unsigned char *out;
    kw_handshake_dial(&pair->dialer, &pair->dialer_self, expected_id, purpose, nonce_a);
    kw_handshake_accept(&pair->acceptor, &pair->acceptor_self, nonce_b);
    pair->dialer_step = pair->acceptor_step = KW_HANDSHAKE_MORE;
    pair->wire_len = kw_handshake_take_output(&pair->dialer, &out);
    memcpy(pair->wire, out, pair->wire_len);
    pair->frames = 0;
}

static struct pair pair_of(const char *cluster_a, const char *secret_a, const char *cluster_b, const char *secret_b) {
    return (struct pair){.dialer_self = self_of(1, cluster_a, secret_a),
                         .acceptor_self = self_of(2, cluster_b, secret_b)};
}

static void run(struct pair *pair, size_t chunk) {
    for (bool to_acceptor = true; deliver(pair, to_acceptor, chunk); to_acceptor = !to_acceptor) {
    }
}

static void test_mutual_authentication(void **state) {
    (void)state;
    static const enum kw_handshake_purpose purposes[] = {KW_PURPOSE_RAFT, KW_PURPOSE_HINT};
    for (size_t chunk = 1; chunk <= KW_HANDSHAKE_HELLO; chunk += chunk < 70 ? 1 : 50) {
        for (size_t i = 0; i < KW_ARRAY_LEN(purposes); i++) {
            struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
            start_handshake(&pair, 2, purposes[i]);
            run(&pair, chunk);
            assert_int_equal(pair.frames, 4);
            assert_int_equal(pair.dialer_step, KW_HANDSHAKE_DONE);
            assert_int_equal(pair.acceptor_step, KW_HANDSHAKE_DONE);
            assert_int_equal(pair.acceptor.peer_id, 1);
            assert_int_equal(pair.acceptor.purpose, purposes[i]);
            assert_true(pair.acceptor.peer_incarnation == 0x1111111111111111);
            assert_true(pair.dialer.peer_incarnation == 0x2222222222222222);
            assert_true(pair.acceptor.proved && pair.dialer.proved);
            assert_int_equal(pair.dialer.peer_level, pair.acceptor_self.level);
            assert_string_equal(pair.acceptor.peer_address, "10.0.0.1:7380:17380");
        }
    }
}

/* Uses the maximum lengths for the cluster name and the address. */
static void test_long_names(void **state) {
    (void)state;
    char cluster[KW_HANDSHAKE_CLUSTER_MAX + 1] = {0};
    memset(cluster, 'c', sizeof(cluster) - 1);
    struct pair pair = pair_of(cluster, "", cluster, "");
    memset(pair.dialer_self.address, 'h', sizeof(pair.dialer_self.address) - 1);
    start_handshake(&pair, 2, KW_PURPOSE_RAFT);
    run(&pair, 1000);
    assert_int_equal(pair.acceptor_step, KW_HANDSHAKE_DONE);
    assert_string_equal(pair.acceptor.peer_address, pair.dialer_self.address);
    assert_string_equal(pair.acceptor.peer_cluster, cluster);
}

static void expect_rejection(struct pair *pair, uint64_t expected_id, enum kw_handshake_reason reason) {
    start_handshake(pair, expected_id, KW_PURPOSE_RAFT);
    run(pair, 1000);
    assert_int_equal(pair->acceptor_step, KW_HANDSHAKE_REJECTED);
    assert_int_equal(pair->acceptor.reason, reason);
    assert_false(pair->acceptor.by_peer);
    assert_int_equal(pair->dialer_step, KW_HANDSHAKE_REJECTED);
    assert_int_equal(pair->dialer.reason, reason);
    assert_true(pair->dialer.by_peer);
}

static void test_both_sides_learn_rejection_reason(void **state) {
    (void)state;
    struct pair secret = pair_of("orders", "a secret", "orders", "b secret");
    expect_rejection(&secret, 2, KW_REASON_SECRET);
    struct pair none = pair_of("orders", "", "orders", "b secret");
    expect_rejection(&none, 2, KW_REASON_SECRET);
    struct pair cluster = pair_of("orders", "a secret", "order", "a secret");
    expect_rejection(&cluster, 2, KW_REASON_CLUSTER);
    struct pair id = pair_of("orders", "a secret", "orders", "a secret");
    expect_rejection(&id, 3, KW_REASON_NODE);
    struct pair same = pair_of("orders", "a secret", "orders", "a secret");
    same.dialer_self.id = 2;
    expect_rejection(&same, 2, KW_REASON_NODE);
}

/* Authentication is mutual: the dialer rejects a welcome with a wrong proof. */
static void test_rejects_wrong_acceptor_proof(void **state) {
    (void)state;
    struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
    for (unsigned byte = 0; byte < KW_HMAC_SIZE; byte++) {
        start_handshake(&pair, 2, KW_PURPOSE_RAFT);
        for (int i = 0; i < 3; i++) deliver(&pair, i % 2 == 0, 1000);
        assert_int_equal(pair.wire_len, KW_HANDSHAKE_WELCOME);
        pair.wire[KW_HANDSHAKE_WELCOME - 1 - byte] ^= 1;
        deliver(&pair, false, 1000);
        assert_int_equal(pair.dialer_step, KW_HANDSHAKE_REJECTED);
        assert_int_equal(pair.dialer.reason, KW_REASON_SECRET);
        assert_false(pair.dialer.by_peer);
    }
}

/* The dialer sends no proof to a node with an unexpected ID. */
static void test_rejects_unexpected_node(void **state) {
    (void)state;
    struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
    start_handshake(&pair, 2, KW_PURPOSE_RAFT);
    deliver(&pair, true, 1000);
    pair.wire[23] = 3; /* the challenge's id */
    deliver(&pair, false, 1000);
    assert_int_equal(pair.dialer_step, KW_HANDSHAKE_REJECTED);
    assert_int_equal(pair.dialer.reason, KW_REASON_NODE);
    assert_int_equal(pair.wire_len, 0);
}

/* Every bit of all four frames is authenticated, so no modified handshake completes on both sides. */
static void test_rejects_any_bit_flip(void **state) {
    (void)state;
    static const size_t sizes[] = {KW_HANDSHAKE_HELLO, KW_HANDSHAKE_CHALLENGE, KW_HANDSHAKE_PROOF,
                                   KW_HANDSHAKE_WELCOME};
    struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
    for (size_t frame = 0; frame < KW_ARRAY_LEN(sizes); frame++) {
        for (size_t bit = 0; bit < sizes[frame] * 8; bit++) {
            start_handshake(&pair, 2, KW_PURPOSE_RAFT);
            for (size_t i = 0; i < frame; i++) deliver(&pair, i % 2 == 0, 1000);
            pair.wire[bit / 8] ^= (unsigned char)(1U << bit % 8);
            for (size_t i = frame; deliver(&pair, i % 2 == 0, 1000); i++) {
            }
            assert_false(pair.dialer_step == KW_HANDSHAKE_DONE && pair.acceptor_step == KW_HANDSHAKE_DONE);
            if (frame < 3) assert_int_not_equal(pair.acceptor_step, KW_HANDSHAKE_DONE);
        }
    }
}

/* A captured proof is useless with another nonce or in the opposite direction. */
static void test_rejects_replay_and_reflection(void **state) {
    (void)state;
    unsigned char hello[KW_HANDSHAKE_HELLO], proof[KW_HANDSHAKE_PROOF], reply[KW_HANDSHAKE_HELLO];
    size_t len;
    struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
    start_handshake(&pair, 2, KW_PURPOSE_RAFT);
    memcpy(hello, pair.wire, sizeof(hello));
    deliver(&pair, true, 1000);
    deliver(&pair, false, 1000);
    memcpy(proof, pair.wire, sizeof(proof));

    struct kw_handshake again;
    kw_handshake_accept(&again, &pair.acceptor_self, nonce_b);
    assert_int_equal(feed(&again, hello, sizeof(hello), 1000, reply, &len), KW_HANDSHAKE_MORE);
    assert_int_equal(feed(&again, proof, sizeof(proof), 1000, reply, &len), KW_HANDSHAKE_DONE); /* the same nonce */
    kw_handshake_accept(&again, &pair.acceptor_self, nonce_a);
    assert_int_equal(feed(&again, hello, sizeof(hello), 1000, reply, &len), KW_HANDSHAKE_MORE);
    assert_int_equal(feed(&again, proof, sizeof(proof), 1000, reply, &len), KW_HANDSHAKE_REJECTED);

    /* Reflect the dialer's proof as a welcome. */
    unsigned char welcome[KW_HANDSHAKE_WELCOME] = "kwmeta<\n";
    memcpy(welcome + sizeof(welcome) - sizeof(proof), proof, sizeof(proof));
    assert_int_equal(feed(&pair.dialer, welcome, sizeof(welcome), 1000, reply, &len), KW_HANDSHAKE_REJECTED);
    assert_int_equal(pair.dialer.reason, KW_REASON_SECRET);
}

/* One side's record of its peer. */
struct peer_record {
    uint64_t id, incarnation; /* 0 if no peer is recorded */
    bool cannot_write;
    unsigned checked, recorded;
};

static enum kw_handshake_reason check_peer(void *ctx, uint64_t id, uint64_t incarnation, bool proved) {
    struct peer_record *peer_record = ctx;
    (*(proved ? &peer_record->recorded : &peer_record->checked))++;
    if (peer_record->id == id && peer_record->incarnation != incarnation) return KW_REASON_INCARNATION;
    if (peer_record->id == id || !proved) return KW_REASON_NONE;
    if (peer_record->cannot_write) return KW_REASON_RECORD;
    peer_record->id = id;
    peer_record->incarnation = incarnation;
    return KW_REASON_NONE;
}

/* Returns a pair of nodes 1 and 2 with the given peer records. */
static struct pair pair_with_records(struct peer_record *of_dialer, struct peer_record *of_acceptor) {
    struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
    pair.dialer_self.check_peer = pair.acceptor_self.check_peer = check_peer;
    pair.dialer_self.check_peer_ctx = of_dialer;
    pair.acceptor_self.check_peer_ctx = of_acceptor;
    return pair;
}

/* Each side records its peer only after authenticating it. */
static void test_records_incarnation_after_auth(void **state) {
    (void)state;
    struct peer_record one = {0}, two = {0};
    struct pair pair = pair_with_records(&one, &two);
    start_handshake(&pair, 2, KW_PURPOSE_RAFT);
    deliver(&pair, true, 1000);
    assert_int_equal(two.checked + two.recorded, 0); /* not authenticated yet */
    deliver(&pair, false, 1000);
    assert_int_equal(one.checked, 1);
    assert_int_equal(one.id, 0);
    deliver(&pair, true, 1000);
    assert_true(two.id == 1 && two.incarnation == 0x1111111111111111);
    assert_int_equal(one.id, 0);
    deliver(&pair, false, 1000);
    assert_true(one.id == 2 && one.incarnation == 0x2222222222222222);
    assert_int_equal(pair.dialer_step, KW_HANDSHAKE_DONE);
    start_handshake(&pair, 2, KW_PURPOSE_HINT); /* reconnect */
    run(&pair, 1000);
    assert_int_equal(pair.dialer_step, KW_HANDSHAKE_DONE);
    assert_int_equal(pair.acceptor_step, KW_HANDSHAKE_DONE);
}

/* A node with a new data directory is rejected in either direction, and the rejection is authenticated. */
static void test_rejects_changed_incarnation(void **state) {
    (void)state;
    struct peer_record none = {0}, other_one = {.id = 1, .incarnation = 7}, other_two = {.id = 2, .incarnation = 7};
    struct pair inbound = pair_with_records(&none, &other_one);
    expect_rejection(&inbound, 2, KW_REASON_INCARNATION);
    assert_true(inbound.dialer.proved);
    assert_int_equal(inbound.frames, 4);
    assert_int_equal(none.id, 0);

    struct pair outbound = pair_with_records(&other_two, &none);
    start_handshake(&outbound, 2, KW_PURPOSE_RAFT);
    run(&outbound, 1000);
    assert_int_equal(outbound.dialer_step, KW_HANDSHAKE_REJECTED);
    assert_int_equal(outbound.dialer.reason, KW_REASON_INCARNATION);
    assert_false(outbound.dialer.by_peer);
    assert_int_equal(outbound.acceptor_step, KW_HANDSHAKE_REJECTED);
    assert_int_equal(outbound.acceptor.reason, KW_REASON_INCARNATION);
    assert_true(outbound.acceptor.by_peer && outbound.acceptor.proved);
    assert_int_equal(none.id, 0);
}

/* A peer that cannot be persisted is rejected. */
static void test_rejects_peer_if_record_fails(void **state) {
    (void)state;
    struct peer_record none = {0}, full = {.cannot_write = true};
    struct pair inbound = pair_with_records(&none, &full);
    expect_rejection(&inbound, 2, KW_REASON_RECORD);
    struct pair outbound = pair_with_records(&full, &none);
    start_handshake(&outbound, 2, KW_PURPOSE_RAFT);
    run(&outbound, 1000);
    assert_int_equal(outbound.dialer_step, KW_HANDSHAKE_REJECTED);
    assert_int_equal(outbound.dialer.reason, KW_REASON_RECORD);
}

/* An incarnation rejection from a peer without the secret is not trusted in any frame. */
static void test_distrusts_unauthenticated_rejection(void **state) {
    (void)state;
    static const size_t verdict_at[] = {0, 10, 0, 8}; /* challenge, proof and welcome */
    struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
    for (size_t frame = 1; frame <= 3; frame++) {
        start_handshake(&pair, 2, KW_PURPOSE_RAFT);
        for (size_t i = 0; i < frame; i++) deliver(&pair, i % 2 == 0, 1000);
        pair.wire[verdict_at[frame]] = KW_REASON_INCARNATION;
        deliver(&pair, frame % 2 == 0, 1000);
        const struct kw_handshake *receiver = frame % 2 == 0 ? &pair.acceptor : &pair.dialer;
        assert_int_equal(frame % 2 == 0 ? pair.acceptor_step : pair.dialer_step, KW_HANDSHAKE_REJECTED);
        assert_false(receiver->proved);
        assert_int_equal(receiver->reason, frame == 1 ? KW_REASON_INCARNATION : KW_REASON_SECRET);
    }
}

/* Other protocols are detected from their first bytes and get no reply. */
static void test_rejects_garbage_without_reply(void **state) {
    (void)state;
    static const char *const garbage[] = {"P", "*1\r\n$4\r\nPING\r\n", "GET / HTTP/1.1\r\n", "\x16\x03\x01", "kwmetb"};
    struct kw_handshake_self self = self_of(2, "orders", "a secret");
    unsigned char reply[KW_HANDSHAKE_HELLO];
    size_t len;
    for (size_t i = 0; i < KW_ARRAY_LEN(garbage); i++) {
        struct kw_handshake shake;
        kw_handshake_accept(&shake, &self, nonce_b);
        const unsigned char *bytes = (const unsigned char *)garbage[i];
        assert_int_equal(feed(&shake, bytes, strlen(garbage[i]), 1, reply, &len), KW_HANDSHAKE_REJECTED);
        assert_int_equal(shake.reason, KW_REASON_GARBAGE);
        assert_int_equal(len, 0);
    }
}

static void put(unsigned char *hello, size_t at, unsigned value) {
    hello[at] = (unsigned char)value;
}

/* Each hello has a valid magic and one invalid field. */
static void test_rejects_invalid_hello(void **state) {
    (void)state;
    static const struct {
        size_t at;
        unsigned value;
        enum kw_handshake_reason reason;
    } rows[] = {
        {8, 1, KW_REASON_VERSION},     {9, 0, KW_REASON_VERSION},    {9, 2, KW_REASON_VERSION},
        {10, 0, KW_REASON_GARBAGE},    {10, 3, KW_REASON_GARBAGE},   {11, 0, KW_REASON_GARBAGE},
        {11, 5, KW_REASON_GARBAGE},    {11, 7, KW_REASON_GARBAGE},   {11, 65, KW_REASON_GARBAGE},
        {11, 255, KW_REASON_GARBAGE},  {12, 255, KW_REASON_GARBAGE}, {13, 0, KW_REASON_GARBAGE},
        {13, 18, KW_REASON_GARBAGE},   {13, 20, KW_REASON_GARBAGE},  {14, 1, KW_REASON_GARBAGE},
        {15, 1, KW_REASON_GARBAGE},    {23, 0, KW_REASON_GARBAGE},   {23, 2, KW_REASON_NODE},
        {31, 9, KW_REASON_NODE},       {72, 0, KW_REASON_GARBAGE},   {72, 'p', KW_REASON_CLUSTER},
        {78, 'x', KW_REASON_GARBAGE},  {135, 1, KW_REASON_GARBAGE},  {136, 0, KW_REASON_GARBAGE},
        {423, 'x', KW_REASON_GARBAGE},
    };
    struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        start_handshake(&pair, 2, KW_PURPOSE_RAFT);
        put(pair.wire, rows[i].at, rows[i].value);
        deliver(&pair, true, 1000);
        assert_int_equal(pair.acceptor_step, KW_HANDSHAKE_REJECTED);
        assert_int_equal(pair.acceptor.reason, rows[i].reason);
        assert_int_equal(pair.wire_len, rows[i].reason == KW_REASON_GARBAGE ? 0 : KW_HANDSHAKE_CHALLENGE);
        for (size_t at = 16; at < pair.wire_len; at++) assert_int_equal(pair.wire[at], 0); /* nothing is leaked */
    }
}

/* The handshake never reads past the current frame. */
static void test_never_reads_past_frame(void **state) {
    (void)state;
    struct kw_handshake_self self = self_of(2, "orders", "a secret");
    struct kw_handshake shake;
    unsigned char *at;
    kw_handshake_accept(&shake, &self, nonce_b);
    assert_int_equal(kw_handshake_input_buffer(&shake, &at), KW_HANDSHAKE_HELLO);
    [[gnu::nonstring]] static const unsigned char magic[8] = "kwmeta>\n";
    memcpy(at, magic, sizeof(magic));
    assert_int_equal(kw_handshake_feed(&shake, 8), KW_HANDSHAKE_MORE);
    assert_int_equal(kw_handshake_input_buffer(&shake, &at), KW_HANDSHAKE_HELLO - 8);

    struct pair pair = pair_of("orders", "a secret", "orders", "a secret");
    start_handshake(&pair, 2, KW_PURPOSE_RAFT);
    assert_int_equal(kw_handshake_input_buffer(&pair.dialer, &at), KW_HANDSHAKE_CHALLENGE);
    deliver(&pair, true, 1000);
    assert_int_equal(kw_handshake_input_buffer(&pair.acceptor, &at), KW_HANDSHAKE_PROOF);
    deliver(&pair, false, 1000);
    assert_int_equal(kw_handshake_input_buffer(&pair.dialer, &at), KW_HANDSHAKE_WELCOME);
    deliver(&pair, true, 1000);
    assert_int_equal(kw_handshake_input_buffer(&pair.acceptor, &at), 0);
    deliver(&pair, false, 1000);
    assert_int_equal(kw_handshake_input_buffer(&pair.dialer, &at), 0);
}

static void test_every_reason_has_text(void **state) {
    (void)state;
    for (unsigned i = 0; i < KW_REASON_COUNT; i++) {
        assert_true(strlen(kw_handshake_reason_text((enum kw_handshake_reason)i)) > 8);
    }
    assert_non_null(kw_handshake_reason_text((enum kw_handshake_reason)200));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_mutual_authentication),
        cmocka_unit_test(test_long_names),
        cmocka_unit_test(test_both_sides_learn_rejection_reason),
        cmocka_unit_test(test_rejects_wrong_acceptor_proof),
        cmocka_unit_test(test_rejects_unexpected_node),
        cmocka_unit_test(test_rejects_any_bit_flip),
        cmocka_unit_test(test_rejects_replay_and_reflection),
        cmocka_unit_test(test_rejects_garbage_without_reply),
        cmocka_unit_test(test_rejects_invalid_hello),
        cmocka_unit_test(test_never_reads_past_frame),
        cmocka_unit_test(test_every_reason_has_text),
        cmocka_unit_test(test_records_incarnation_after_auth),
        cmocka_unit_test(test_rejects_changed_incarnation),
        cmocka_unit_test(test_rejects_peer_if_record_fails),
        cmocka_unit_test(test_distrusts_unauthenticated_rejection),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
