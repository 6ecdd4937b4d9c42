/* Tests when a replica joins or leaves the in-sync set, and when a restarted primary may serve again. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "cluster/failover/in_sync.h"
#include "cluster/failover/plan.h"
#include "cluster/failover/restarted_primary.h"

enum { START_MS = 10000, POLL_MS = 250, NEVER = 5000 };

#define REPLICA(...) (&(const struct kw_node_info){.role = "slave", .priority = 100, __VA_ARGS__})
#define LINKED(...)  REPLICA(.link = "up", .replid = "a", __VA_ARGS__)

/* The leader polls a primary whose offset is 100. */
static void test_replica_changes_its_place(void **state KW_UNUSED) {
    const struct kw_node_info *level = LINKED(.offset = 100, .lease = KW_LEASE_HELD);
    const struct kw_node_info *behind = LINKED(.offset = 99, .lease = KW_LEASE_HELD);
    const struct kw_node_info *saving = LINKED(.offset = 100, .lease = KW_LEASE_HELD, .aof_stale = 1);
    const struct kw_node_info *unlinked = REPLICA(.link = "down", .replid = "a", .offset = 100);
    const struct kw_node_info *foreign = REPLICA(.link = "up", .replid = "b", .offset = 100);
    const struct {
        struct kw_in_sync_input input;
        enum kw_sync next;
        unsigned after_ms;
    } cases[] = {
        {{.sync = KW_SYNC_OUT, .replica = level}, KW_SYNC_JOINING, 0},
        {{.sync = KW_SYNC_OUT, .replica = behind}, KW_SYNC_OUT, NEVER},
        {{.sync = KW_SYNC_OUT, .replica = unlinked}, KW_SYNC_OUT, NEVER},
        {{.sync = KW_SYNC_OUT, .replica = foreign}, KW_SYNC_OUT, NEVER},
        {{.sync = KW_SYNC_OUT, .replica = LINKED(.offset = 100, .aof_stale = 1)}, KW_SYNC_OUT, NEVER},
        {{.sync = KW_SYNC_JOINING, .replica = level}, KW_SYNC_IN, 750},
        {{.sync = KW_SYNC_JOINING, .replica = LINKED(.offset = 100, .aof_stale = 1)}, KW_SYNC_JOINING, NEVER},
        {{.sync = KW_SYNC_JOINING, .replica = behind}, KW_SYNC_OUT, KW_SYNC_LAG_MS},
        {{.sync = KW_SYNC_IN, .replica = level}, KW_SYNC_IN, NEVER},
        {{.sync = KW_SYNC_IN, .replica = behind}, KW_SYNC_OUT, KW_SYNC_LAG_MS},
        {{.sync = KW_SYNC_IN, .replica = NULL}, KW_SYNC_OUT, KW_SYNC_LAG_MS},
        /* With a lease, the primary must depend on the replica first, and is the judge of its members. */
        {{.sync = KW_SYNC_OUT, .replica = level, .leased = true}, KW_SYNC_JOINING, 0},
        {{.sync = KW_SYNC_OUT, .replica = LINKED(.offset = 100), .leased = true}, KW_SYNC_OUT, NEVER},
        {{.sync = KW_SYNC_JOINING, .replica = level, .leased = true, .granted_ms = START_MS, .confirmed = true},
         KW_SYNC_IN,
         750},
        {{.sync = KW_SYNC_JOINING, .replica = level, .leased = true, .granted_ms = START_MS}, KW_SYNC_JOINING, NEVER},
        {{.sync = KW_SYNC_JOINING, .replica = level, .leased = true, .granted_ms = START_MS - 1, .confirmed = true},
         KW_SYNC_JOINING,
         NEVER},
        {{.sync = KW_SYNC_OUT, .replica = saving, .leased = true}, KW_SYNC_JOINING, 0},
        {{.sync = KW_SYNC_JOINING,
          .replica = saving,
          .leased = true,
          .granted_ms = START_MS,
          .confirmed = true,
          .paired_ms = 1},
         KW_SYNC_IN,
         POLL_MS},
        {{.sync = KW_SYNC_JOINING,
          .replica = level,
          .leased = true,
          .granted_ms = START_MS,
          .confirmed = true,
          .paired_ms = START_MS},
         KW_SYNC_IN,
         750},
        {{.sync = KW_SYNC_IN, .replica = NULL, .leased = true}, KW_SYNC_IN, NEVER},
        {{.sync = KW_SYNC_IN, .replica = level, .leased = true, .overdue = true}, KW_SYNC_OUT, 0},
        {{.sync = KW_SYNC_IN, .replica = unlinked, .leased = true, .unlinked_ms = START_MS},
         KW_SYNC_OUT,
         KW_SYNC_LAG_MS},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_in_sync_input input = cases[i].input;
        struct kw_node_info primary = {
            .replid = "a", .offset = 100, .lease = input.leased ? KW_LEASE_HELD : KW_LEASE_OFF};
        struct kw_in_sync_watch watch = {0};
        enum kw_sync next = input.sync;
        unsigned ms = 0;
        input.primary = &primary;
        for (; ms < NEVER; ms += POLL_MS) {
            input.now_ms = input.primary_ms = input.replica_ms = START_MS + ms;
            next = kw_in_sync_next(&watch, &input).sync;
            if (next != input.sync) break;
        }
        if (next != cases[i].next || ms != cases[i].after_ms) fail_msg("case %zu: %d after %u ms", i, (int)next, ms);
    }
}

/* The grant is late, so the map has long reached the proxies. The replica lacks the last write before that grant. */
static void test_joiner_needs_the_writes_from_before_its_grant(void **state KW_UNUSED) {
    struct kw_node_info primary = {.replid = "a", .offset = 100, .lease = KW_LEASE_HELD};
    struct kw_node_info replica = *LINKED(.offset = 100, .lease = KW_LEASE_HELD);
    struct kw_in_sync_input input = {.sync = KW_SYNC_JOINING, .primary = &primary, .replica = &replica, .leased = true};
    struct kw_in_sync_watch watch = {0};
    for (unsigned ms = 0; ms <= 1500; ms += POLL_MS) {
        input.now_ms = input.primary_ms = input.replica_ms = input.granted_ms = START_MS + ms;
        input.confirmed = ms >= 1000;
        if (ms == 1000) primary.offset++;
        if (ms == 1500) replica.offset++;
        assert_int_equal(kw_in_sync_next(&watch, &input).sync, ms < 1500 ? KW_SYNC_JOINING : KW_SYNC_IN);
    }
}

static void test_replica_joins_only_once_it_receives_writes(void **state KW_UNUSED) {
    struct kw_node_info primary = {.replid = "a", .offset = 100};
    struct kw_in_sync_input input = {.sync = KW_SYNC_OUT, .primary = &primary, .replica = REPLICA(.syncing = 1)};
    struct kw_in_sync_watch watch = {0};
    input.now_ms = input.primary_ms = input.replica_ms = START_MS;
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_OUT);
    input.now_ms = input.primary_ms = input.replica_ms = START_MS + 25;
    primary.offset = 200;
    input.replica = LINKED(.offset = 150); /* that of its snapshot */
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_OUT);
    input.now_ms = input.primary_ms = input.replica_ms = START_MS + 50;
    primary.offset = 300;
    input.replica = LINKED(.offset = 250);
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_JOINING);
}

/* The first change of the map may fail, and the grant may arrive before the second. */
static void test_member_joins_again_when_the_lease_starts(void **state KW_UNUSED) {
    struct kw_node_info primary = {.replid = "a", .offset = 100, .lease = KW_LEASE_OFF};
    struct kw_in_sync_input input = {.sync = KW_SYNC_IN, .primary = &primary, .replica = LINKED(.offset = 100)};
    struct kw_in_sync_watch watch = {0};
    input.now_ms = input.primary_ms = input.replica_ms = START_MS;
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_IN);
    input.leased = true;
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_JOINING);
    primary.lease = KW_LEASE_HELD;
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_JOINING);
}

/* It has read both as a follower: before the lease started, and while the replica was still synchronizing. */
static void test_new_leader_removes_no_member_for_its_old_reports(void **state KW_UNUSED) {
    struct kw_node_info primary = {.replid = "a", .lease = KW_LEASE_OFF};
    struct kw_in_sync_input input = {
        .sync = KW_SYNC_IN, .primary = &primary, .replica = REPLICA(.link = "down", .syncing = 1), .leased = true};
    struct kw_in_sync_watch watch = {0};
    input.primary_ms = input.replica_ms = START_MS;
    input.now_ms = START_MS + 1000;
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_IN);

    primary = (struct kw_node_info){.replid = "a", .lease = KW_LEASE_HELD, .awaits_replicas = 1};
    input.primary_ms = input.now_ms += POLL_MS;
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_IN);
}

static void test_lost_member_leaves_once_its_primary_has_outlived_it(void **state KW_UNUSED) {
    const struct kw_in_sync_input members[] = {
        {.has_exited = true},
        {.replica = REPLICA(.link = "down", .link_down_s = -1)},
        {.replica = REPLICA(.link = "down", .syncing = 1)},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(members); i++) {
        struct kw_node_info primary = {.replid = "a", .lease = KW_LEASE_HELD, .awaits_replicas = 1};
        struct kw_in_sync_input input = members[i];
        struct kw_in_sync_watch watch = {0};
        input.sync = KW_SYNC_IN;
        input.primary = &primary;
        input.leased = true;
        input.now_ms = input.primary_ms = input.replica_ms = START_MS;
        assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_IN);
        input.now_ms += POLL_MS; /* the primary may have failed too */
        assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_IN);
        input.primary_ms = input.now_ms;
        primary.awaits_replicas = 0;
        assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_IN);
        primary.awaits_replicas = 1;
        assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_OUT);
    }
}

static void test_silent_primary_keeps_its_set(void **state KW_UNUSED) {
    struct kw_node_info primary = {.replid = "a", .offset = 100};
    struct kw_in_sync_input input = {.sync = KW_SYNC_IN, .primary = &primary, .primary_ms = START_MS};
    struct kw_in_sync_watch watch = {0};
    for (input.now_ms = START_MS; input.now_ms < START_MS + NEVER; input.now_ms += POLL_MS)
        assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_IN);
    input.primary_ms = input.now_ms;
    assert_int_equal(kw_in_sync_next(&watch, &input).sync, KW_SYNC_IN);
}

static void test_restarted_primary_yields_to_better_copies(void **state KW_UNUSED) {
    const struct kw_node_info empty = {.aof_enabled = 1}, aof = {.keys = 5, .aof_enabled = 1};
    const struct kw_node_info complete = {.keys = 5, .aof_enabled = 1, .aof_offset = 100};
    const struct kw_node_info rdb = {.keys = 5, .replid2 = "a", .second_offset = 101};
    const struct kw_node_info *intact = LINKED(.keys = 5, .offset = 100), *ahead = LINKED(.keys = 5, .offset = 101);
    const struct kw_node_info *emptied = REPLICA(.replid = "b", .link_down_s = -1);
    const struct kw_node_info *reloaded = REPLICA(.replid = "b", .link_down_s = -1, .keys = 5, .aof_enabled = 1);
    const struct {
        const struct kw_node_info *primary;
        struct kw_failover_node replica;
        bool paused, kept;
    } cases[] = {
        {&empty, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = intact}, true, false},
        {&empty, {.sync = KW_SYNC_OUT, .health = KW_HEALTH_UP, .info = intact}, false, false},
        {&empty, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = reloaded}, false, false},
        {&empty, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = emptied}, false, true},
        {&empty, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP}, false, false},
        {&empty, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UNRESPONSIVE}, false, false},
        {&empty, {.sync = KW_SYNC_IN, .health = KW_HEALTH_GONE}, false, false},
        {&empty, {.sync = KW_SYNC_IN, .health = KW_HEALTH_GONE, .volatile_only = true}, false, true},
        {&empty, {.sync = KW_SYNC_IN, .health = KW_HEALTH_GONE, .was_empty = true}, false, true},
        {&aof, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = intact}, false, false},
        {&aof, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = intact}, true, false},
        {&complete, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = intact}, true, true},
        {&aof, {.sync = KW_SYNC_OUT, .health = KW_HEALTH_UP, .info = intact}, false, true},
        {&aof, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = reloaded}, false, true},
        {&aof, {.sync = KW_SYNC_IN, .health = KW_HEALTH_GONE}, false, true},
        {&aof, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UNRESPONSIVE}, false, false},
        {&rdb, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = intact}, true, true},
        {&rdb, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = ahead}, true, false},
        {&rdb, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UP, .info = reloaded}, false, false},
        {&rdb, {.sync = KW_SYNC_IN, .health = KW_HEALTH_UNRESPONSIVE}, false, false},
        {&rdb, {.sync = KW_SYNC_IN, .health = KW_HEALTH_GONE}, false, false},
        {&(const struct kw_node_info){.loading = 1}, {.sync = KW_SYNC_OUT, .health = KW_HEALTH_GONE}, false, false},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_failover_node nodes[] = {
            {.slots = 1, .health = KW_HEALTH_GONE, .restarted = true, .info = cases[i].primary}, cases[i].replica};
        struct kw_failover_input input = {.nodes = nodes, .count = 2, .paused = cases[i].paused};
        nodes[1].history = kw_in_sync_history("a");
        if (kw_restarted_primary_may_serve(&input, 0) != cases[i].kept) fail_msg("case %zu", i);
    }
}

enum outcome { KEPT, WAITS, REPLACED };

/* Plans for a restarted primary and one replica. The recorded history of a member is "a". */
static enum outcome plan_restart(struct kw_failover_input input, const struct kw_node_info *primary,
                                 struct kw_failover_node replica) {
    static const char ids[][KW_TOPO_ID_LEN + 1] = {"primary", "replica"};
    struct kw_failover_node nodes[] = {
        {.id = ids[0], .slots = 1, .health = KW_HEALTH_GONE, .restarted = true, .info = primary}, replica};
    struct kw_failover_next next;
    nodes[1].id = ids[1];
    nodes[1].history = replica.sync == KW_SYNC_IN ? kw_in_sync_history("a") : 0;
    input.nodes = nodes;
    input.count = KW_ARRAY_LEN(nodes);
    kw_failover_plan(&next, &input);
    if (next.action == KW_DO_RECORD) return REPLACED;
    return kw_restarted_primary_may_serve(&input, 0) ? KEPT : WAITS;
}

#define RUNNING(place, report) ((struct kw_failover_node){.sync = (place), .health = KW_HEALTH_UP, .info = (report)})

/* The set is empty by then, so a change of mind would leave the shard without a primary. */
static void test_a_kept_primary_may_lose_its_last_keys(void **state KW_UNUSED) {
    const struct kw_node_info emptied = {.aof_enabled = 1};
    struct kw_failover_node nodes[] = {{.slots = 1, .health = KW_HEALTH_GONE, .restarted = true, .info = &emptied},
                                       RUNNING(KW_SYNC_OUT, LINKED(.keys = 5, .offset = 100))};
    const struct kw_failover_input input = {.nodes = nodes, .count = KW_ARRAY_LEN(nodes)};
    assert_false(kw_restarted_primary_may_serve(&input, 0));
    nodes[0].kept = true;
    assert_true(kw_restarted_primary_may_serve(&input, 0));
}

static void test_abandoned_candidate_returns_as_a_primary(void **state KW_UNUSED) {
    const struct kw_node_info aof = {.keys = 5, .aof_enabled = 1}, empty = {.aof_enabled = 1};
    const struct kw_failover_op op = {
        .reason = KW_FAILOVER_FORCED, .step = KW_FAILOVER_FENCE, .from = "primary", .to = "replica"};
    const struct kw_failover_input plain = {0}, durable = {.durable = 1}, forced = {.op = &op};
    struct kw_node_info info = {.role = "master", .replid2 = "unrecorded", .keys = 5, .lease = KW_LEASE_EXPIRED};
    struct kw_failover_node member = RUNNING(KW_SYNC_IN, &info);
    info.order.synced_term = 5;
    assert_int_equal(plan_restart(plain, &aof, member), WAITS); /* no failover has chosen it */
    member.replaced = true;
    assert_int_equal(plan_restart(durable, &aof, member), REPLACED);
    member.owed_offset = 100;
    assert_int_equal(plan_restart(plain, &aof, member), WAITS);
    assert_int_equal(plan_restart((struct kw_failover_input){.max_loss_s = 3}, &aof, member), KEPT);
    assert_int_equal(plan_restart(durable, &aof, member), WAITS);
    assert_int_equal(plan_restart(plain, &empty, member), WAITS);
    assert_int_equal(plan_restart(forced, &empty, member), REPLACED);
    info.lease = KW_LEASE_HELD;
    assert_int_equal(plan_restart(plain, &aof, member), WAITS);
    member.owed_offset = 0;
    info = (struct kw_node_info){.role = "master", .lease = KW_LEASE_WAITING}; /* restarted without its data */
    assert_int_equal(plan_restart(plain, &aof, member), KEPT);
    assert_int_equal(plan_restart(plain, &empty, member), KEPT);
    info.lease = KW_LEASE_EXPIRED; /* it was then demoted, and the module stopped its replication */
    assert_int_equal(plan_restart(plain, &aof, member), KEPT);
}

/* Offsets cannot show whether such a replica is ahead of an append-only file, or hours behind it. */
static void test_non_member_may_have_durable_writes(void **state KW_UNUSED) {
    const struct kw_node_info aof = {.keys = 5, .aof_enabled = 1}, empty = {.aof_enabled = 1};
    const struct kw_node_info rdb = {.keys = 5, .replid2 = "a", .second_offset = 101};
    const struct kw_node_info *reloaded = REPLICA(.replid = "b", .link_down_s = -1, .keys = 5, .aof_enabled = 1);
    const struct kw_failover_node intact = RUNNING(KW_SYNC_OUT, LINKED(.keys = 5, .offset = 100));
    const struct kw_failover_node frozen = {.sync = KW_SYNC_OUT, .health = KW_HEALTH_UNRESPONSIVE};
    const struct kw_failover_node dead = {.sync = KW_SYNC_OUT, .health = KW_HEALTH_GONE};
    const struct kw_failover_input durable = {.durable = 1}, cache = {.durable = 1, .max_loss_s = -1};
    assert_int_equal(plan_restart(durable, &aof, intact), WAITS);
    assert_int_equal(plan_restart(durable, &aof, frozen), WAITS);
    assert_int_equal(plan_restart(durable, &aof, RUNNING(KW_SYNC_OUT, NULL)), WAITS);
    assert_int_equal(plan_restart(durable, &empty, dead), WAITS);
    assert_int_equal(plan_restart(durable, &aof, dead), KEPT);
    assert_int_equal(plan_restart(durable, &aof, RUNNING(KW_SYNC_OUT, reloaded)), KEPT);
    assert_int_equal(plan_restart(durable, &aof, RUNNING(KW_SYNC_OUT, &aof)), KEPT); /* a former primary */
    assert_int_equal(plan_restart(durable, &rdb, intact), KEPT);
    assert_int_equal(plan_restart(cache, &aof, intact), WAITS);
    assert_int_equal(plan_restart(cache, &empty, intact), REPLACED);
}

/* A power failure may have cost the primary a write that its member has confirmed. */
static void test_member_may_have_in_sync_writes(void **state KW_UNUSED) {
    const struct kw_node_info booted = {.keys = 5, .aof_enabled = 1};
    const struct kw_node_info complete = {.keys = 5, .aof_enabled = 1, .aof_offset = 100};
    const struct kw_failover_node member = RUNNING(KW_SYNC_IN, LINKED(.keys = 5, .offset = 100));
    const struct kw_failover_node cut_off = {.sync = KW_SYNC_IN, .health = KW_HEALTH_UNRESPONSIVE};
    struct kw_failover_node lagging = member;
    lagging.owed_offset = 200;
    const struct kw_failover_input raised = {.now_ms = START_MS, .max_loss_s = 3};
    const struct kw_failover_input in_sync = {.now_ms = START_MS, .max_loss_s = 2};
    assert_int_equal(plan_restart(in_sync, &booted, member), REPLACED);
    assert_int_equal(plan_restart(raised, &booted, cut_off), KEPT);
    assert_int_equal(plan_restart(in_sync, &booted, cut_off), WAITS);
    assert_int_equal(plan_restart(in_sync, &complete, cut_off), KEPT);
    assert_int_equal(plan_restart(raised, &booted, lagging), KEPT);
    assert_int_equal(plan_restart(in_sync, &booted, lagging), WAITS);
    assert_int_equal(plan_restart(in_sync, &complete, lagging), KEPT);

    /* No write has waited for a replica outside the set. */
    assert_int_equal(plan_restart(in_sync, &booted, RUNNING(KW_SYNC_OUT, member.info)), KEPT);
    assert_int_equal(plan_restart(in_sync, &booted, (struct kw_failover_node){.health = KW_HEALTH_UNRESPONSIVE}), KEPT);

    /* The failure detector has seen that the file reaches the offset of a member that cannot be promoted. */
    struct kw_failover_node nodes[] = {{.slots = 1, .health = KW_HEALTH_GONE, .restarted = true, .info = &booted},
                                       lagging};
    const struct kw_failover_input shard = {.nodes = nodes, .count = KW_ARRAY_LEN(nodes), .max_loss_s = 2};
    nodes[0].recovered = (struct kw_replication_position){"a", 99};
    assert_false(kw_restarted_primary_may_serve(&shard, 0));
    nodes[0].recovered.offset = 100;
    assert_true(kw_restarted_primary_may_serve(&shard, 0));
}

/* A replica that has rejected a write is never promoted. It may still have what a power failure has cost the primary.
 */
static void test_diverged_replica_of_a_restarted_primary(void **state KW_UNUSED) {
    const struct kw_node_info complete = {.keys = 5, .aof_enabled = 1, .aof_offset = 100};
    const struct kw_node_info booted = {.keys = 5, .aof_enabled = 1}, snapshot = {.keys = 5};
    const struct kw_node_info truncated = {.keys = 5, .aof_enabled = 1, .aof_offset = -90};
    const struct kw_node_info *diverged = REPLICA(.replid = "b", .link_down_s = -1, .keys = 5, .diverged = 1);
    const struct kw_failover_node member = RUNNING(KW_SYNC_IN, diverged), other = RUNNING(KW_SYNC_OUT, diverged);
    const struct kw_failover_input plain = {0}, durable = {.durable = 1};
    assert_int_equal(plan_restart(durable, &complete, member), KEPT);
    assert_int_equal(plan_restart(plain, &booted, member), WAITS);
    assert_int_equal(plan_restart(plain, &booted, other), KEPT);
    assert_int_equal(plan_restart(durable, &booted, other), WAITS);
    assert_int_equal(plan_restart(plain, &truncated, other), WAITS);
    assert_int_equal(plan_restart(plain, &snapshot, other), WAITS);
}

/* Offsets continue across a promotion, so they can corroborate the recorded history. */
static void test_snapshot_of_another_history(void **state KW_UNUSED) {
    const struct kw_node_info earlier = {.keys = 5, .replid2 = "b", .second_offset = 51};
    const struct kw_node_info later = {.keys = 5, .replid2 = "b", .second_offset = 201};
    const struct kw_node_info unnamed = {.keys = 5, .second_offset = -1}, aof = {.keys = 5, .aof_enabled = 1};
    const struct kw_node_info *current = REPLICA(.replid = "a", .link_down_s = -1, .keys = 5, .offset = 100);
    const struct kw_node_info *foreign = REPLICA(.replid = "c", .link_down_s = -1, .keys = 5, .offset = 100);
    const struct kw_failover_input input = {0};
    assert_int_equal(plan_restart(input, &earlier, RUNNING(KW_SYNC_IN, current)), REPLACED);
    assert_int_equal(plan_restart(input, &unnamed, RUNNING(KW_SYNC_IN, current)), REPLACED);
    assert_int_equal(plan_restart(input, &later, RUNNING(KW_SYNC_IN, current)), WAITS);
    assert_int_equal(plan_restart(input, &aof, RUNNING(KW_SYNC_IN, current)), KEPT);
    assert_int_equal(plan_restart(input, &later, RUNNING(KW_SYNC_IN, foreign)), KEPT);
    assert_int_equal(plan_restart(input, &earlier, RUNNING(KW_SYNC_OUT, current)), WAITS);
}

static void test_non_member_outranks_a_primary_that_lost_data(void **state KW_UNUSED) {
    const struct kw_node_info rdb = {.keys = 5, .replid2 = "a", .second_offset = 101};
    const struct kw_node_info aof = {.keys = 5, .aof_enabled = 1}, old = {.keys = 5, .aof_enabled = 1, .aof_stale = 1};
    const struct kw_failover_node ahead = RUNNING(KW_SYNC_OUT, LINKED(.keys = 5, .offset = 101));
    const struct kw_failover_node frozen = {.sync = KW_SYNC_OUT, .health = KW_HEALTH_UNRESPONSIVE};
    const struct kw_failover_node dead = {.sync = KW_SYNC_OUT, .health = KW_HEALTH_GONE};
    const struct kw_failover_node others[] = {ahead, frozen, dead};
    const struct kw_failover_input input = {0}, cache = {.max_loss_s = -1};
    for (size_t i = 0; i < KW_ARRAY_LEN(others); i++) {
        assert_int_equal(plan_restart(input, &aof, others[i]), KEPT);
        assert_int_equal(plan_restart(input, &old, others[i]), WAITS);
        assert_int_equal(plan_restart(cache, &old, others[i]), KEPT);
    }
    assert_int_equal(plan_restart(input, &old, RUNNING(KW_SYNC_OUT, &aof)), WAITS); /* a former primary */
    assert_int_equal(plan_restart(input, &old, RUNNING(KW_SYNC_IN, ahead.info)), REPLACED);
    assert_int_equal(plan_restart(input, &rdb, ahead), WAITS);
    assert_int_equal(plan_restart(input, &rdb, frozen), WAITS);
    assert_int_equal(plan_restart(input, &rdb, dead), KEPT);
    assert_int_equal(plan_restart(input, &rdb, RUNNING(KW_SYNC_OUT, LINKED(.keys = 5, .offset = 100))), KEPT);
    assert_int_equal(plan_restart(cache, &rdb, ahead), REPLACED);
}

#define RELOADED(...) REPLICA(.replid = "b", .link_down_s = -1, .aof_enabled = 1, __VA_ARGS__)

static void test_short_append_only_file(void **state KW_UNUSED) {
    const struct kw_node_info cut = {.keys = 5, .aof_enabled = 1, .aof_offset = -100};
    const struct {
        struct kw_failover_node replica;
        enum outcome outcome, if_durable;
    } cases[] = {
        {RUNNING(KW_SYNC_IN, RELOADED(.keys = 5, .aof_offset = 90)), REPLACED, REPLACED},
        {RUNNING(KW_SYNC_IN, RELOADED(.keys = 5, .aof_offset = -101)), REPLACED, REPLACED},
        {RUNNING(KW_SYNC_IN, RELOADED(.keys = 5, .aof_offset = -100)), KEPT, KEPT},
        {RUNNING(KW_SYNC_IN, RELOADED(.keys = 5, .aof_offset = -1)), KEPT, KEPT},
        {RUNNING(KW_SYNC_IN, RELOADED(.aof_offset = 120)), WAITS, WAITS},
        {RUNNING(KW_SYNC_OUT, RELOADED(.keys = 5, .aof_offset = 101)), WAITS, WAITS},
        {RUNNING(KW_SYNC_OUT, RELOADED(.keys = 5, .aof_offset = 100)), KEPT, WAITS},
        {RUNNING(KW_SYNC_OUT, LINKED(.keys = 5, .offset = 101)), WAITS, WAITS},
        {RUNNING(KW_SYNC_OUT, LINKED(.keys = 5, .offset = 100)), KEPT, WAITS},
        {{.sync = KW_SYNC_IN, .health = KW_HEALTH_GONE, .was_empty = true}, WAITS, WAITS},
        {{.sync = KW_SYNC_IN, .health = KW_HEALTH_GONE, .volatile_only = true}, KEPT, KEPT},
        {{.sync = KW_SYNC_OUT, .health = KW_HEALTH_GONE}, KEPT, WAITS},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        if (plan_restart((struct kw_failover_input){0}, &cut, cases[i].replica) != cases[i].outcome ||
            plan_restart((struct kw_failover_input){.durable = 1}, &cut, cases[i].replica) != cases[i].if_durable)
            fail_msg("case %zu", i);
    }
}

static void test_force_spares_a_restarted_primary_that_may_have_more(void **state KW_UNUSED) {
    const struct kw_node_info aof = {.keys = 5, .aof_enabled = 1}, empty = {0}, loading = {.loading = 1};
    const struct kw_node_info rdb = {.keys = 5, .replid2 = "a", .second_offset = 101};
    const struct kw_node_info *reloaded = REPLICA(.replid = "a", .link_down_s = -1, .keys = 5, .offset = 50);
    const struct kw_failover_node stale = RUNNING(KW_SYNC_OUT, LINKED(.keys = 5, .offset = 100));
    struct kw_failover_op op = {.reason = KW_FAILOVER_FORCED, .step = KW_FAILOVER_FENCE, .from = "primary"};
    const struct kw_failover_input forced = {.op = &op}, durable = {.op = &op, .durable = 1};
    assert_int_equal(plan_restart(forced, &aof, stale), KEPT);
    assert_int_equal(plan_restart(forced, &rdb, stale), KEPT);
    assert_int_equal(plan_restart(forced, &rdb, RUNNING(KW_SYNC_IN, reloaded)), KEPT);
    assert_int_equal(plan_restart(forced, &loading, stale), WAITS);
    assert_int_equal(plan_restart(durable, &aof, stale), WAITS);
    assert_int_equal(plan_restart(forced, &empty, stale), REPLACED);
    assert_int_equal(plan_restart(forced, &rdb, RUNNING(KW_SYNC_OUT, LINKED(.keys = 5, .offset = 101))), REPLACED);
    assert_int_equal(plan_restart(durable, &aof, RUNNING(KW_SYNC_IN, stale.info)), REPLACED);
    strcpy(op.to, "replica");
    assert_int_equal(plan_restart(durable, &aof, stale), REPLACED);
}

/* Only one failover runs at a time, and the source's would wait for the target, which needs a failover itself. */
static void test_source_of_a_handover_is_replaced_last(void **state KW_UNUSED) {
    static const char ids[][KW_TOPO_ID_LEN + 1] = {"source", "target", "source's replica", "target's replica"};
    struct kw_failover_node nodes[] = {{.slots = 1, .health = KW_HEALTH_GONE},
                                       {.slots = 1, .health = KW_HEALTH_UNRESPONSIVE},
                                       RUNNING(KW_SYNC_IN, LINKED(.keys = 5)),
                                       RUNNING(KW_SYNC_IN, LINKED(.keys = 5))};
    for (int i = 0; i < 4; i++) {
        nodes[i].id = ids[i];
        nodes[i].primary_index = i % 2;
        nodes[i].history = kw_in_sync_history("a");
        nodes[i].info_ms = START_MS;
    }
    const struct kw_failover_input input = {.now_ms = START_MS, .nodes = nodes, .count = KW_ARRAY_LEN(nodes)};
    struct kw_failover_next next;
    kw_failover_plan(&next, &input);
    assert_string_equal(next.op.from, "source");
    nodes[0].handover_target = &nodes[1];
    kw_failover_plan(&next, &input);
    assert_string_equal(next.op.from, "target");
    nodes[3].health = KW_HEALTH_GONE;
    kw_failover_plan(&next, &input);
    assert_string_equal(next.op.from, "source");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_replica_changes_its_place),
        cmocka_unit_test(test_joiner_needs_the_writes_from_before_its_grant),
        cmocka_unit_test(test_replica_joins_only_once_it_receives_writes),
        cmocka_unit_test(test_member_joins_again_when_the_lease_starts),
        cmocka_unit_test(test_new_leader_removes_no_member_for_its_old_reports),
        cmocka_unit_test(test_lost_member_leaves_once_its_primary_has_outlived_it),
        cmocka_unit_test(test_silent_primary_keeps_its_set),
        cmocka_unit_test(test_restarted_primary_yields_to_better_copies),
        cmocka_unit_test(test_a_kept_primary_may_lose_its_last_keys),
        cmocka_unit_test(test_non_member_may_have_durable_writes),
        cmocka_unit_test(test_member_may_have_in_sync_writes),
        cmocka_unit_test(test_abandoned_candidate_returns_as_a_primary),
        cmocka_unit_test(test_diverged_replica_of_a_restarted_primary),
        cmocka_unit_test(test_snapshot_of_another_history),
        cmocka_unit_test(test_non_member_outranks_a_primary_that_lost_data),
        cmocka_unit_test(test_short_append_only_file),
        cmocka_unit_test(test_force_spares_a_restarted_primary_that_may_have_more),
        cmocka_unit_test(test_source_of_a_handover_is_replaced_last),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
