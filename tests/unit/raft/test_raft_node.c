/*
 * Tests Raft nodes that share one process and loop, with real directories and sockets: elections, commits, rejections
 * and restarts. The loopback address is derived from the PID, so ports do not conflict with other processes.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <cmocka.h>
#include <ftw.h>
#include <signal.h>
#include <unistd.h>
#include <uv.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/str.h"
#include "meta/machine/machine.h"
#include "meta/state/snapshot.h"
#include "raft/disk_internal.h"
#include "raft/node_internal.h"

enum {
    NODES_MAX = 4,
    WAIT_MS = 30000,
    PORT_FIRST = 20000,
    LONG_ELECTION_MS = 5000, /* election timeout that keeps the leader stable on a busy host */
    SHORT_ELECTION_MS = 500, /* election timeout for tests that must detect a lost node */
};

struct node {
    struct kw_raft_node *raft_node; /* NULL if not running */
    bool closed, fatal;
    int fatal_code;
    char why[KW_DISK_WHY_SIZE];
    unsigned applied_calls, role_calls;
    bool inside; /* inside a raft/node.h call, where callbacks must not run */
};

static struct {
    uv_loop_t loop;
    uv_timer_t beat; /* keeps the loop from blocking in wait_for() */
    char root[64];
    char host[32];
    unsigned first_port;
    struct node nodes[NODES_MAX + 1];    /* indexed by ID, from 1 */
    struct kw_raft_node_options options; /* per-test overrides */
    const struct kw_disk *filled;        /* the disk that reports free_bytes, or NULL */
    uint64_t free_bytes;
} t;

uint64_t __real_kw_disk_free_bytes(const struct kw_disk *disk);
uint64_t __wrap_kw_disk_free_bytes(const struct kw_disk *disk);
uint64_t __wrap_kw_disk_free_bytes(const struct kw_disk *disk) {
    return disk == t.filled ? t.free_bytes : __real_kw_disk_free_bytes(disk);
}

/* --- submission results --- */

struct tally {
    unsigned completed, succeeded;
    int last;
    struct kw_meta_record_result result;
};

static void on_done(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct tally *tally = ctx;
    tally->completed++;
    tally->last = code;
    if (code == 0) tally->succeeded++;
    if (result) tally->result = *result;
}

static void on_applied(void *ctx) {
    struct node *node = ctx;
    assert_false(node->inside);
    node->applied_calls++;
}

static void on_role(void *ctx) {
    struct node *node = ctx;
    assert_false(node->inside);
    node->role_calls++;
}

static void on_fatal(void *ctx, int code, const char *why) {
    struct node *node = ctx;
    node->fatal_code = code;
    assert_false(node->fatal);
    node->fatal = true;
    snprintf(node->why, sizeof(node->why), "%s", why);
}

static void on_closed(void *ctx) {
    struct node *node = ctx;
    node->closed = true;
    node->raft_node = NULL;
}

/* --- fixture --- */

static void on_beat(uv_timer_t *timer KW_UNUSED) {
}

static int remove_one(const char *path, const struct stat *st KW_UNUSED, int type KW_UNUSED,
                      struct FTW *ftw KW_UNUSED) {
    return remove(path);
}

static int set_up(void **state KW_UNUSED) {
    memset(&t, 0, sizeof(t));
    kw_log_set_level(getenv("TEST_LOG") ? KW_LOG_DEBUG : KW_LOG_WARNING + 1);
    unsigned pid = (unsigned)getpid();
    static unsigned round;
    round++;
    snprintf(t.host, sizeof(t.host), "127.%u.%u.%u", 1 + (pid >> 8) % 250, pid % 250, round);
    snprintf(t.root, sizeof(t.root), "/tmp/kw-replica-XXXXXX");
    t.first_port = PORT_FIRST;
    assert_non_null(mkdtemp(t.root));
    uv_loop_init(&t.loop);
    uv_timer_init(&t.loop, &t.beat);
    uv_timer_start(&t.beat, on_beat, 5, 5);
    return 0;
}

static bool wait_for(bool (*met)(void *ctx), void *ctx) {
    uint64_t deadline = kw_clock_ms() + WAIT_MS;
    while (!met(ctx)) {
        if (kw_clock_ms() > deadline) return false;
        uv_run(&t.loop, UV_RUN_ONCE);
    }
    return true;
}

static bool is_closed(void *ctx) {
    return ((struct node *)ctx)->closed;
}

static void stop(uint64_t id) {
    struct node *node = &t.nodes[id];
    node->inside = true;
    kw_raft_node_close(node->raft_node, on_closed, node);
    node->inside = false;
    assert_false(node->closed);
    assert_true(wait_for(is_closed, node));
}

static int tear_down(void **state KW_UNUSED) {
    for (uint64_t id = 1; id <= NODES_MAX; id++) {
        if (t.nodes[id].raft_node) stop(id);
    }
    uv_close((uv_handle_t *)&t.beat, NULL);
    uv_run(&t.loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&t.loop), 0);
    return nftw(t.root, remove_one, 16, FTW_DEPTH | FTW_PHYS);
}

static struct kw_raft_peer peer_of(uint64_t id) {
    struct kw_raft_peer peer = {.id = id};
    snprintf(peer.address.host, sizeof(peer.address.host), "%s", t.host);
    peer.address.port = t.first_port + (unsigned)id;
    peer.address.raft_port = peer.address.port + KW_RAFT_PORT_OFFSET;
    return peer;
}

static const char *dir_of(uint64_t id) {
    static char dir[128];
    snprintf(dir, sizeof(dir), "%s/%u", t.root, (unsigned)id);
    return dir;
}

static struct node *leader(void) {
    for (uint64_t id = 1; id <= NODES_MAX; id++) {
        struct node *node = &t.nodes[id];
        if (node->raft_node && kw_raft_node_role(node->raft_node) == KW_ROLE_LEADER) return node;
    }
    return NULL;
}

/* Opens node `id` with `count` initial members. If `count` is 0, the node waits to be added. */
static int try_open(uint64_t id, unsigned count, const char *dir, struct kw_raft_node **out, char *why,
                    size_t why_size) {
    struct kw_raft_peer peers[NODES_MAX];
    for (unsigned i = 0; i < count; i++) peers[i] = peer_of(count - i); /* the order does not matter */
    struct kw_raft_node_options options = t.options;
    options.machine = &kw_meta_machine;
    options.id = id;
    options.address = peer_of(id).address;
    options.bind = t.host;
    options.dir = dir;
    if (!options.secret) options.secret = "a secret of the test";
    options.cluster = "test";
    options.peers = peers;
    options.peer_count = count;
    options.join = count == 0;
    options.disk_timeout_ms = 20000;
    options.election_ms = leader() ? LONG_ELECTION_MS : 0;
    options.on_applied = on_applied;
    options.on_role = on_role;
    options.on_fatal = on_fatal;
    options.ctx = &t.nodes[id];
    return kw_raft_node_new(out, &t.loop, &options, why, why_size);
}

static void start(uint64_t id, unsigned count) {
    struct node *node = &t.nodes[id];
    char why[KW_DISK_WHY_SIZE] = "";
    memset(node, 0, sizeof(*node));
    int code = try_open(id, count, dir_of(id), &node->raft_node, why, sizeof(why));
    if (code) fail_msg("node %u does not start: %s", (unsigned)id, why);
}

static void start_three(void) {
    for (uint64_t id = 1; id <= 3; id++) start(id, 3);
}

static struct node *follower(void) {
    for (uint64_t id = 1; id <= NODES_MAX; id++) {
        struct node *node = &t.nodes[id];
        if (node->raft_node && kw_raft_node_role(node->raft_node) == KW_ROLE_FOLLOWER) return node;
    }
    return NULL;
}

static uint64_t id_of(const struct node *node) {
    return (uint64_t)(node - t.nodes);
}

static struct kw_raft_node_stats stats_of(const struct node *node) {
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(node->raft_node, &stats);
    return stats;
}

/* Returns true if all running nodes agree on a leader that has committed in its term. */
static bool is_settled(void *ctx KW_UNUSED) {
    struct node *head = leader();
    if (!head) return false;
    for (uint64_t id = 1; id <= NODES_MAX; id++) {
        if (t.nodes[id].raft_node && kw_raft_node_leader(t.nodes[id].raft_node, NULL) != id_of(head)) return false;
    }
    struct kw_raft_node_stats stats = stats_of(head);
    return stats.queue_records == 0 && stats.commit_index == stats.last_index;
}

/* Keeps a busy host from causing another election. */
static void raise_election_timeouts(void) {
    for (uint64_t id = 1; id <= NODES_MAX; id++) {
        struct kw_raft_node *raft_node = t.nodes[id].raft_node;
        if (raft_node && raft_node->raft.election_timeout != LONG_ELECTION_MS)
            raft_set_election_timeout(&raft_node->raft, LONG_ELECTION_MS);
    }
}

static struct node *settle(void) {
    if (!wait_for(is_settled, NULL)) fail_msg("no leader");
    raise_election_timeouts();
    return leader();
}

/* Returns true if every running member has applied as much as the leader. */
static bool is_caught_up(void *ctx KW_UNUSED) {
    if (!is_settled(NULL)) return false;
    uint64_t applied = stats_of(leader()).applied_index;
    for (uint64_t id = 1; id <= NODES_MAX; id++) {
        if (t.nodes[id].raft_node && stats_of(&t.nodes[id]).applied_index != applied) return false;
    }
    return true;
}

/* Returns true if the leader has every member's acknowledgment, which can arrive after the member has applied. */
static bool is_matched(void *ctx) {
    struct kw_raft_node_stats stats = stats_of(ctx);
    for (unsigned i = 0; i < stats.member_count; i++) {
        if (stats.members[i].match_index != stats.last_index) return false;
    }
    return true;
}

static void serialize(const struct node *node, struct kw_str *out) {
    struct kw_meta_snapshot *image = kw_meta_snapshot_take(kw_raft_node_state(node->raft_node));
    size_t count = 0;
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
    for (size_t i = 0; i < count; i++) kw_str_append(out, pieces[i].base, pieces[i].len);
    kw_meta_snapshot_free(image);
}

/* Waits for all running nodes to catch up and asserts that their states are identical. */
static void assert_converged(void) {
    if (!wait_for(is_caught_up, NULL)) fail_msg("the nodes do not catch up");
    struct kw_str first = {0};
    serialize(leader(), &first);
    for (uint64_t id = 1; id <= NODES_MAX; id++) {
        if (!t.nodes[id].raft_node) continue;
        struct kw_str other = {0};
        serialize(&t.nodes[id], &other);
        assert_int_equal(first.len, other.len);
        assert_memory_equal(first.data, other.data, first.len);
        kw_str_deinit(&other);
    }
    kw_str_deinit(&first);
}

static int put(struct node *node, const char *key, const void *value, size_t len, const char *id, struct tally *tally) {
    struct kw_meta_record record = {
        .type = KW_META_RECORD_PUT,
        .table = KW_META_FAMILIES,
        .expect = KW_EXPECT_ANY,
        .key = key,
        .key_len = strlen(key),
        .value = value,
        .value_len = len,
    };
    if (id) snprintf((char *)record.request_id, sizeof(record.request_id), "%s", id);
    node->inside = true;
    int code = kw_raft_node_requests_submit(node->raft_node, &record, on_done, tally);
    node->inside = false;
    return code;
}

static bool has(const struct node *node, const char *key, const char *value) {
    struct kw_pages_table_item item;
    const struct kw_pages_table *table = kw_meta_state_table(kw_raft_node_state(node->raft_node), KW_META_FAMILIES);
    if (!kw_pages_table_get(table, key, strlen(key), &item)) return false;
    return item.value_len == strlen(value) && memcmp(item.value, value, item.value_len) == 0;
}

struct count_of {
    const struct tally *tally;
    unsigned count;
};

static bool is_complete(void *ctx) {
    const struct count_of *want = ctx;
    return want->tally->completed >= want->count;
}

static void await(const struct tally *tally, unsigned count) {
    struct count_of want = {tally, count};
    if (!wait_for(is_complete, &want)) fail_msg("%u of %u completed", tally->completed, count);
    assert_int_equal(tally->completed, count);
}

/* Commits `count` writes, one per log entry. */
static void put_sequentially(unsigned from, unsigned count) {
    for (unsigned i = from; i < from + count; i++) {
        char key[32];
        struct tally tally = {0};
        snprintf(key, sizeof(key), "key-%u", i);
        assert_int_equal(put(leader(), key, key, strlen(key), NULL, &tally), 0);
        await(&tally, 1);
        assert_int_equal(tally.last, 0);
    }
}

/* --- tests --- */

static void test_elects_and_commits(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    struct tally tally = {0};
    uint64_t before = stats_of(head).entries;
    assert_true(before > 0); /* written on election */
    for (unsigned i = 0; i < 1000; i++) {
        char key[32];
        snprintf(key, sizeof(key), "key-%u", i);
        assert_int_equal(put(head, key, key, strlen(key), NULL, &tally), 0);
    }
    assert_int_equal(tally.completed, 0); /* always asynchronous */
    await(&tally, 1000);
    assert_int_equal(tally.succeeded, 1000);
    assert_true(has(head, "key-999", "key-999"));
    assert_int_equal(stats_of(head).entries - before, 4); /* 3 x 256 + 232 */
    assert_true(head->applied_calls > 0 && head->role_calls > 0);
    assert_converged();
    if (!wait_for(is_matched, head)) fail_msg("the leader is missing acknowledgments");
    struct kw_raft_node_stats stats = stats_of(head);
    assert_int_equal(stats.member_count, 3);
    assert_int_equal(stats.leader_id, id_of(head));
    assert_int_equal(stats.leader.port, peer_of(id_of(head)).address.port);
    assert_int_equal(stats.queue_records, 0);
    assert_int_equal(stats.queue_bytes, 0);
}

static void test_follower_rejects_requests(void **state KW_UNUSED) {
    start_three();
    settle();
    struct node *other = follower();
    struct tally tally = {0};
    assert_int_equal(put(other, "k", "v", 1, NULL, &tally), KW_ENOTLEADER);
    assert_int_equal(kw_raft_node_requests_read(other->raft_node, on_done, &tally), KW_ENOTLEADER);
    assert_int_equal(kw_raft_node_members_transfer_leadership(other->raft_node, 0, on_done, &tally), KW_ENOTLEADER);
    struct kw_raft_address address;
    assert_int_equal(kw_raft_node_leader(other->raft_node, &address), id_of(leader()));
    assert_int_equal(address.port, peer_of(id_of(leader())).address.port);
    assert_int_equal(stats_of(other).rejected, 2);
    assert_int_equal(tally.completed, 0);
}

static void test_reads_share_quorum_rounds(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    struct tally reads = {0}, writes = {0};
    uint64_t before = 0, rounds = 0;
    bool shared = false;
    for (unsigned attempt = 0; attempt < 20 && !shared; attempt++) { /* a busy host can cause extra rounds */
        reads = (struct tally){0};
        before = stats_of(head).barriers;
        rounds = stats_of(head).rounds;
        for (unsigned i = 0; i < 100; i++)
            assert_int_equal(kw_raft_node_requests_read(head->raft_node, on_done, &reads), 0);
        await(&reads, 100);
        assert_int_equal(reads.succeeded, 100);
        shared = stats_of(head).rounds - rounds == 1 && stats_of(head).barriers == before;
    }
    assert_true(shared);
    assert_int_equal(kw_raft_node_requests_read(head->raft_node, on_done, &reads), 0);
    await(&reads, 101);
    assert_int_equal(reads.succeeded, 101);

    reads = (struct tally){0};
    head->raft_node->committed_term = 0; /* pretend that nothing is committed in this term, forcing a barrier */
    for (unsigned i = 0; i < 100; i++)
        assert_int_equal(kw_raft_node_requests_read(head->raft_node, on_done, &reads), 0);
    await(&reads, 100);
    assert_int_equal(reads.succeeded, 100);
    assert_int_equal(stats_of(head).barriers - before, 1); /* one barrier for all reads */

    assert_true(stats_of(head).rounds - rounds >= 2);
    assert_int_equal(kw_raft_node_requests_read(head->raft_node, on_done, &reads), 0);
    assert_int_equal(put(head, "k", "new", 3, NULL, &writes), 0);
    await(&reads, 101);
    assert_int_equal(writes.succeeded, 1);
    assert_true(has(head, "k", "new"));
    assert_int_equal(stats_of(head).barriers - before, 1); /* piggybacked on the write */
}

/* A leader that lost its quorum keeps its role for a while, but must not serve reads. */
static void test_read_fails_without_quorum(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    for (uint64_t id = 1; id <= 3; id++) {
        if (id != id_of(head)) stop(id);
    }
    struct tally reads = {0}, writes = {0};
    if (kw_raft_node_role(head->raft_node) == KW_ROLE_LEADER) {
        assert_int_equal(kw_raft_node_requests_read(head->raft_node, on_done, &reads), 0);
        raft_set_election_timeout(&head->raft_node->raft, SHORT_ELECTION_MS);
        await(&reads, 1);
        assert_int_equal(reads.last, KW_ENOTLEADER);
    }
    assert_int_equal(put(head, "k", "v", 1, NULL, &writes), KW_ENOTLEADER);
}

static void test_write_without_quorum_is_in_doubt(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    for (uint64_t id = 1; id <= 3; id++) {
        if (id == id_of(head)) continue;
        kw_raft_node_close(t.nodes[id].raft_node, on_closed, &t.nodes[id]);
    }
    struct tally tally = {0};
    assert_int_equal(put(head, "k", "v", 1, NULL, &tally), 0);
    raft_set_election_timeout(&head->raft_node->raft, SHORT_ELECTION_MS);
    await(&tally, 1);
    assert_int_equal(tally.last, KW_EINDOUBT);
}

static void test_queue_limits(void **state KW_UNUSED) {
    t.options.queue_max = 100;
    t.options.queue_bytes_max = 1024 * 1024;
    start_three();
    struct node *head = settle();
    struct tally tally = {0};
    for (unsigned i = 0; i < 100; i++) assert_int_equal(put(head, "k", "v", 1, NULL, &tally), 0);
    assert_int_equal(put(head, "k", "v", 1, NULL, &tally), KW_ELIMIT);
    await(&tally, 100);
    assert_int_equal(tally.succeeded, 100);
    assert_int_equal(put(head, "k", "v", 1, NULL, &tally), 0);

    static char large[KW_RAFT_NODE_RECORD_MAX];
    assert_int_equal(put(head, "k", large, 1024 * 1024, NULL, &tally), KW_ELIMIT);
    assert_int_equal(put(head, "k", large, sizeof(large), NULL, &tally), KW_EINVALID);
    await(&tally, 101);
}

static void test_request_id_deduplicates(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    struct tally first = {0}, again = {0}, other = {0};
    assert_int_equal(put(head, "k", "one", 3, "request", &first), 0);
    await(&first, 1);
    assert_true(first.result.version > 0);
    assert_int_equal(put(head, "k", "two", 3, NULL, &other), 0);
    await(&other, 1);
    assert_int_equal(put(head, "k", "one", 3, "request", &again), 0);
    await(&again, 1);
    assert_int_equal(again.last, 0);
    assert_int_equal(again.result.version, first.result.version);
    assert_true(has(head, "k", "two"));
}

static void test_fails_over_when_leader_stops(void **state KW_UNUSED) {
    start_three();
    settle();
    put_sequentially(0, 20);
    uint64_t gone = id_of(leader()), term = stats_of(leader()).term;
    stop(gone);
    uint64_t start_ms = kw_clock_ms();
    struct node *head = settle();
    uint64_t elapsed_ms = kw_clock_ms() - start_ms;
    print_message("a new leader after %u ms\n", (unsigned)elapsed_ms);
    assert_true(head->raft_node->hint.elections + follower()->raft_node->hint.elections > 0);
    assert_true(stats_of(head).term > term);
    assert_true(has(head, "key-19", "key-19"));
    put_sequentially(20, 20);
    start(gone, 3);
    assert_converged();
    assert_true(has(&t.nodes[gone], "key-39", "key-39"));
}

static void test_restart(void **state KW_UNUSED) {
    start_three();
    settle();
    put_sequentially(0, 10);
    uint64_t id = id_of(follower());
    stop(id);
    put_sequentially(10, 10);
    start(id, 3);
    assert_converged();
    for (id = 1; id <= 3; id++) stop(id);
    start_three();
    settle();
    assert_converged();
    assert_true(has(leader(), "key-19", "key-19"));
}

static bool has_applied(void *ctx) {
    return ((struct node *)ctx)->applied_calls > 0;
}

static void test_snapshots(void **state KW_UNUSED) {
    t.options.snapshot_entries = 40;
    start_three();
    settle();
    put_sequentially(0, 20);
    uint64_t lagging = id_of(follower());
    stop(lagging);
    put_sequentially(20, 300);
    assert_true(stats_of(leader()).snapshots > 0);
    assert_true(stats_of(leader()).snapshot_index > 100);
    start(lagging, 3); /* the log was compacted, so it needs a snapshot */
    assert_converged();
    assert_true(stats_of(&t.nodes[lagging]).snapshot_index > 100);
    assert_true(t.nodes[lagging].applied_calls > 0);
    for (uint64_t id = 1; id <= 3; id++) stop(id);
    start(lagging, 3);
    if (!wait_for(has_applied, &t.nodes[lagging])) fail_msg("on_applied was not called");
    assert_true(has(&t.nodes[lagging], "key-100", "key-100")); /* from its snapshot, with no leader */
    for (uint64_t id = 1; id <= 3; id++) {
        if (id != lagging) start(id, 3);
    }
    settle();
    assert_converged();
    assert_true(has(leader(), "key-319", "key-319"));
}

/* The snapshot has many pieces, some larger than a single write. */
static void test_large_snapshot(void **state KW_UNUSED) {
    t.options.snapshot_entries = 20;
    start_three();
    struct node *head = settle();
    struct tally tally = {0};
    unsigned count = 0;
    static char value[2000];
    memset(value, 'x', sizeof(value));
    for (unsigned round = 0; round < 40; round++) {
        for (unsigned i = 0; i < 500; i++) {
            char key[32];
            snprintf(key, sizeof(key), "%u-%u", round, i);
            assert_int_equal(put(head, key, value, sizeof(value), NULL, &tally), 0);
            count++;
        }
        await(&tally, count);
    }
    assert_int_equal(tally.succeeded, count);
    assert_true(stats_of(head).snapshots > 0);
    assert_converged();
    for (uint64_t id = 1; id <= 3; id++) stop(id);
    start_three();
    settle();
    assert_converged();
    const struct kw_pages_table *table = kw_meta_state_table(kw_raft_node_state(leader()->raft_node), KW_META_FAMILIES);
    assert_int_equal(kw_pages_table_count(table), count);
}

static bool is_fatal(void *ctx) {
    return ((struct node *)ctx)->fatal;
}

static const struct kw_raft_node_member *member_of(const struct kw_raft_node_stats *stats, uint64_t id) {
    for (unsigned i = 0; i < stats->member_count; i++) {
        if (stats->members[i].peer.id == id) return &stats->members[i];
    }
    return NULL;
}

static void test_membership(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    put_sequentially(0, 20);
    struct kw_raft_peer fourth = peer_of(4);
    struct tally tally = {0};
    start(4, 0);
    assert_int_equal(kw_raft_node_members_add(head->raft_node, &fourth, on_done, &tally), 0);
    assert_int_equal(kw_raft_node_members_add(head->raft_node, &fourth, on_done, &tally), KW_ELIMIT);
    await(&tally, 1);
    assert_int_equal(tally.last, 0);
    struct kw_raft_node_stats stats = stats_of(head);
    assert_int_equal(stats.member_count, 4);
    assert_true(member_of(&stats, 4)->voter);
    assert_converged();
    assert_true(has(&t.nodes[4], "key-19", "key-19"));
    assert_int_equal(kw_raft_node_members_add(head->raft_node, &fourth, on_done, &tally), KW_EINVALID);
    fourth.id = 5;
    assert_int_equal(kw_raft_node_members_add(head->raft_node, &fourth, on_done, &tally),
                     KW_EINVALID); /* duplicate address */
    assert_int_equal(kw_raft_node_members_remove(head->raft_node, 9, on_done, &tally), KW_EINVALID);

    assert_int_equal(kw_raft_node_members_remove(head->raft_node, 4, on_done, &tally), 0);
    if (!wait_for(is_fatal, &t.nodes[4])) fail_msg("the removed node did not detect its removal");
    assert_int_equal(t.nodes[4].fatal_code, KW_EINVALID);
    assert_string_equal(t.nodes[4].why, "Node 4 was removed from the metadata service.");
    stop(4);
    await(&tally, 2);
    assert_int_equal(tally.last, 0);
    stats = stats_of(head);
    assert_int_equal(stats.member_count, 3);
    assert_null(member_of(&stats, 4));
    put_sequentially(20, 5);

    char why[KW_DISK_WHY_SIZE];
    struct kw_raft_node *none = NULL;
    assert_int_equal(try_open(4, 0, dir_of(4), &none, why, sizeof(why)), KW_EINVALID); /* the ID is retired */
}

static void test_removes_leader_and_dead_node(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    uint64_t dead = id_of(follower()), old = id_of(head);
    struct tally tally = {0};
    stop(dead);
    assert_int_equal(kw_raft_node_members_remove(head->raft_node, dead, on_done, &tally), 0);
    await(&tally, 1);
    assert_int_equal(tally.last, 0);
    assert_int_equal(kw_raft_node_members_remove(head->raft_node, old, on_done, &tally), 0);
    await(&tally, 2);
    assert_int_equal(tally.last, 0);
    if (!wait_for(is_fatal, head)) fail_msg("the removed leader did not detect its removal");
    assert_int_equal(head->fatal_code, KW_EINVALID);
    raft_set_election_timeout(&t.nodes[6 - dead - old].raft_node->raft, SHORT_ELECTION_MS); /* the remaining node */
    stop(old);
    head = settle();
    assert_int_equal(stats_of(head).member_count, 1);
    put_sequentially(0, 5);
    /* last member */
    assert_int_equal(kw_raft_node_members_remove(head->raft_node, id_of(head), on_done, &tally), KW_EINVALID);
}

static void test_add_times_out_without_catch_up(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    struct kw_raft_peer fourth = peer_of(4); /* never started */
    struct tally tally = {0};
    raft_set_max_catch_up_round_duration(&head->raft_node->raft, 200);
    assert_int_equal(kw_raft_node_members_add(head->raft_node, &fourth, on_done, &tally), 0);
    await(&tally, 1);
    assert_int_equal(tally.last, KW_ETIMEOUT);
    assert_int_equal(stats_of(head).member_count, 3);
}

/* The new node replays its first addition, its removal and its second addition, one entry at a time. */
static void test_add_succeeds_after_rollback(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    struct kw_raft_peer fourth = peer_of(4); /* not started yet */
    struct tally tally = {0}, again = {0};
    raft_set_max_catch_up_round_duration(&head->raft_node->raft, WAIT_MS);
    assert_int_equal(kw_raft_node_members_add(head->raft_node, &fourth, on_done, &tally), 0);
    put_sequentially(0, 5);
    assert_int_equal(tally.completed, 0);
    raft_set_max_catch_up_round_duration(&head->raft_node->raft, 100);
    await(&tally, 1);
    assert_int_equal(tally.last, KW_ETIMEOUT);
    put_sequentially(5, 5);
    raft_set_max_inflight_entries(&head->raft_node->raft, 1);
    raft_set_max_catch_up_round_duration(&head->raft_node->raft, WAIT_MS);
    start(4, 0);
    assert_int_equal(kw_raft_node_members_add(head->raft_node, &fourth, on_done, &again), 0);
    await(&again, 1);
    assert_int_equal(again.last, 0);
    put_sequentially(10, 5);
    assert_converged();
    assert_false(t.nodes[4].fatal);
    stop(4);
    start(4, 0); /* a restart must also ignore the old removal */
    assert_converged();
    assert_false(t.nodes[4].fatal);
}

static void test_transfers_leadership(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    uint64_t to = id_of(follower());
    struct tally tally = {0}, writes = {0};
    assert_int_equal(kw_raft_node_members_transfer_leadership(head->raft_node, id_of(head), on_done, &tally),
                     KW_EINVALID);
    assert_int_equal(kw_raft_node_members_transfer_leadership(head->raft_node, to, on_done, &tally), 0);
    assert_int_equal(put(head, "k", "v", 1, NULL, &writes), 0); /* queued, then rejected without effect */
    await(&tally, 1);
    assert_int_equal(tally.last, 0);
    await(&writes, 1);
    assert_int_equal(writes.last, KW_ENOTLEADER);
    assert_int_equal(id_of(settle()), to);
}

static void test_close_completes_pending_requests(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    struct tally writes = {0}, reads = {0};
    for (unsigned i = 0; i < 50; i++) {
        assert_int_equal(put(head, "k", "v", 1, NULL, &writes), 0);
        assert_int_equal(kw_raft_node_requests_read(head->raft_node, on_done, &reads), 0);
        if (i == 25) uv_run(&t.loop, UV_RUN_NOWAIT);
    }
    kw_raft_node_close(head->raft_node, on_closed, head);
    assert_int_equal(writes.completed, 50);
    assert_int_equal(reads.completed, 50);
    assert_int_equal(writes.last, KW_ECLOSED);
    assert_int_equal(reads.last, KW_ECLOSED);
    assert_true(wait_for(is_closed, head));
}

static void ignore_apply(struct raft_apply *apply KW_UNUSED, int status KW_UNUSED, void *result KW_UNUSED) {
}

/* Simulates an entry from another version or a corrupt disk. */
static void test_unreadable_entry_is_fatal(void **state KW_UNUSED) {
    start_three();
    struct node *head = settle();
    put_sequentially(0, 3);
    struct raft_apply apply;
    struct raft_buffer buffer = {.base = raft_malloc(64), .len = 64};
    memset(buffer.base, 0x5a, 64);
    assert_int_equal(raft_apply(&head->raft_node->raft, &apply, &buffer, 1, ignore_apply), 0);
    struct tally later = {0};
    assert_int_equal(put(head, "behind", "v", 1, NULL, &later), 0);
    for (uint64_t id = 1; id <= 3; id++) {
        if (!wait_for(is_fatal, &t.nodes[id])) fail_msg("node %u keeps running", (unsigned)id);
        assert_non_null(strstr(t.nodes[id].why, "Cannot apply log entry"));
        assert_false(has(&t.nodes[id], "behind", "v"));
        assert_int_equal(kw_raft_node_role(t.nodes[id].raft_node), KW_ROLE_STOPPED);
    }
    await(&later, 1);
    assert_int_equal(later.last, KW_EINDOUBT);
}

static void test_rejects_conflicting_startup(void **state KW_UNUSED) {
    start(1, 1);
    settle(); /* a single node is a quorum */
    put_sequentially(0, 3);
    char why[KW_DISK_WHY_SIZE], dir[128];
    struct kw_raft_node *none = NULL;
    snprintf(dir, sizeof(dir), "%s", dir_of(1));
    assert_int_equal(try_open(1, 1, dir, &none, why, sizeof(why)), KW_ELIMIT); /* in use */
    assert_non_null(strstr(why, "in use"));
    /* Same address, different directory. */
    assert_int_equal(try_open(1, 1, dir_of(2), &none, why, sizeof(why)), KW_EIO);
    assert_non_null(strstr(why, "cannot listen on"));
    stop(1);
    assert_int_equal(try_open(2, 1, dir, &none, why, sizeof(why)), KW_EINVALID); /* wrong node ID */
    t.options.snapshot_entries = 0;
    start(1, 1);
    settle();
    assert_true(has(leader(), "key-2", "key-2"));
}

/* A wiped node has lost its votes and log. Its peers remember the old directory, so it stops however it rejoins. */
static void test_wiped_node_stops(void **state KW_UNUSED) {
    start_three();
    settle();
    put_sequentially(0, 3);
    struct node *lost = follower();
    uint64_t id = id_of(lost);
    for (unsigned count = 3;; count = 0) { /* as an initial member, then as a joining node */
        stop(id);
        assert_int_equal(nftw(dir_of(id), remove_one, 16, FTW_DEPTH | FTW_PHYS), 0);
        start(id, count);
        if (!wait_for(is_fatal, lost)) fail_msg("the node keeps running with an empty directory");
        assert_int_equal(lost->fatal_code, KW_EINVALID);
        assert_non_null(strstr(lost->why, "previously used a different data directory"));
        assert_non_null(strstr(lost->why, "keyway-cli meta add NEW HOST:PORT"));
        if (count == 0) break;
    }
    stop(id);
    settle();
    put_sequentially(3, 3);
    for (uint64_t other = 1; other <= 3; other++) assert_false(t.nodes[other].fatal && other != id);
}

/* The error for invalid transport settings lists the requirements. */
static void test_rejects_short_secret(void **state KW_UNUSED) {
    char why[KW_DISK_WHY_SIZE];
    struct kw_raft_node *none = NULL;
    t.options.secret = "seven77";
    assert_int_equal(try_open(1, 1, dir_of(1), &none, why, sizeof(why)), KW_EINVALID);
    assert_non_null(strstr(why, "cluster name must be 1 to 64 bytes"));
    assert_non_null(strstr(why, "at least 8"));
    assert_non_null(strstr(why, "between 1 and 65535"));
}

#define MIB ((uint64_t)1024 * 1024)

static bool has_reserve(uint64_t id) {
    char path[160];
    snprintf(path, sizeof(path), "%s/%s", dir_of(id), KW_DISK_FILE_RESERVE);
    return access(path, F_OK) == 0;
}

/* Runs the periodic disk space check with a fake amount of free space. */
static void check_disk_space(struct node *node, uint64_t free_bytes) {
    t.filled = node->raft_node->disk;
    t.free_bytes = free_bytes;
    kw_raft_node_space_check(node->raft_node);
    assert_int_equal(stats_of(node).disk_free_bytes, free_bytes);
}

static bool another_leads(void *ctx) {
    return leader() && leader() != ctx && is_settled(NULL);
}

static void test_handles_full_disk(void **state KW_UNUSED) {
    start_three();
    struct node *full = settle();
    uint64_t id = id_of(full);
    put_sequentially(0, 3);
    assert_true(has_reserve(id));
    check_disk_space(full, 32 * MIB);
    assert_true(has_reserve(id));
    assert_int_equal(kw_raft_node_role(full->raft_node), KW_ROLE_LEADER);
    assert_int_equal(full->raft_node->change.step, KW_CHANGE_NONE);

    check_disk_space(full, 32 * MIB - 1); /* low space: drops the reserve and leadership */
    assert_false(has_reserve(id));
    if (!wait_for(another_leads, full)) fail_msg("leadership is not transferred");
    put_sequentially(3, 3);
    check_disk_space(full, 16 * MIB);
    check_disk_space(full, 128 * MIB - 1); /* below the recovery threshold */
    assert_false(has_reserve(id));
    check_disk_space(full, 128 * MIB);
    assert_true(has_reserve(id));
    check_disk_space(full, 15 * MIB); /* the reserve is dropped before failing */
    assert_false(has_reserve(id));
    assert_false(full->raft_node->failed);

    check_disk_space(full, 16 * MIB - 1);
    if (!wait_for(is_fatal, full)) fail_msg("the node keeps running on a full disk");
    assert_int_equal(full->fatal_code, KW_EIO);
    assert_non_null(strstr(full->why, "The disk is full"));
    assert_non_null(strstr(full->why, "(15 MiB free)"));
    assert_non_null(strstr(full->why, dir_of(id)));
    check_disk_space(full, 200 * MIB); /* a failed node does not recover */
    assert_false(has_reserve(id));
    t.filled = NULL;
    stop(id);
    settle();
    put_sequentially(6, 3);
    start(id, 3); /* space is available again */
    assert_true(has_reserve(id));
    assert_converged();
    assert_true(has(&t.nodes[id], "key-8", "key-8"));
}

static void on_stall(uv_timer_t *timer KW_UNUSED) {
    uint64_t end = kw_clock_us() + 60000;
    while (kw_clock_us() < end) continue;
}

static void on_timer_closed(uv_handle_t *handle) {
    *(bool *)handle->data = true;
}

static bool is_true(void *ctx) {
    return *(bool *)ctx;
}

static bool saw_stall(void *ctx) {
    return stats_of(ctx).longest_iteration_us >= 55000;
}

static void test_measures_longest_iteration(void **state KW_UNUSED) {
    t.options.heartbeat_ms = 250; /* the loop blocks this long */
    start(1, 1);
    struct node *head = settle();
    uv_timer_t timer;
    uv_timer_init(&t.loop, &timer);
    uv_timer_stop(&t.beat);
    /* Time blocked in poll is not a stall, so no iteration can exceed the total time spent outside of poll. */
    uint64_t start_us = kw_clock_us(), idle_before_ns = uv_metrics_idle_time(&t.loop), idle_us = 0;
    uv_run(&t.loop, UV_RUN_NOWAIT); /* finishes the iteration that began before start_us */
    kw_raft_node_loop_stats_reset(head->raft_node);
    while (idle_us < 600000) {
        uv_run(&t.loop, UV_RUN_ONCE);
        idle_us = (uv_metrics_idle_time(&t.loop) - idle_before_ns) / 1000;
    }
    uint64_t rounding_us = 1000, busy_us = kw_clock_us() - start_us + rounding_us - idle_us;
    assert_in_range(stats_of(head).longest_iteration_us, 0, busy_us);
    uv_timer_start(&t.beat, on_beat, 5, 5);
    kw_raft_node_loop_stats_reset(head->raft_node);
    uv_timer_start(&timer, on_stall, 1, 0);
    assert_true(wait_for(saw_stall, head));
    bool closed = false;
    timer.data = &closed;
    uv_close((uv_handle_t *)&timer, on_timer_closed);
    assert_true(wait_for(is_true, &closed));
}

#define CLUSTER_TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        CLUSTER_TEST(test_elects_and_commits),
        CLUSTER_TEST(test_follower_rejects_requests),
        CLUSTER_TEST(test_reads_share_quorum_rounds),
        CLUSTER_TEST(test_read_fails_without_quorum),
        CLUSTER_TEST(test_write_without_quorum_is_in_doubt),
        CLUSTER_TEST(test_queue_limits),
        CLUSTER_TEST(test_request_id_deduplicates),
        CLUSTER_TEST(test_fails_over_when_leader_stops),
        CLUSTER_TEST(test_restart),
        CLUSTER_TEST(test_snapshots),
        CLUSTER_TEST(test_large_snapshot),
        CLUSTER_TEST(test_membership),
        CLUSTER_TEST(test_removes_leader_and_dead_node),
        CLUSTER_TEST(test_add_times_out_without_catch_up),
        CLUSTER_TEST(test_add_succeeds_after_rollback),
        CLUSTER_TEST(test_transfers_leadership),
        CLUSTER_TEST(test_close_completes_pending_requests),
        CLUSTER_TEST(test_unreadable_entry_is_fatal),
        CLUSTER_TEST(test_rejects_conflicting_startup),
        CLUSTER_TEST(test_wiped_node_stops),
        CLUSTER_TEST(test_rejects_short_secret),
        CLUSTER_TEST(test_handles_full_disk),
        CLUSTER_TEST(test_measures_longest_iteration),
    };
    signal(SIGPIPE, SIG_IGN);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
