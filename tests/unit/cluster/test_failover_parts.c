/*
 * Failover building blocks: operation records, INFO parsing, data loss estimates, votes, and the slot map after a
 * promotion. test_failover_plan.c tests them end to end.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>

#include "cluster/failover/in_sync.h"
#include "cluster/failover/loss.h"
#include "cluster/failover/op.h"
#include "cluster/failover/plan.h"
#include "cluster/nodes/node_info.h"
#include "cluster/nodes/release.h"
#include "meta/failover/votes.h"
#include "meta/state/map_internal.h"

#define ID_A "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
#define ID_B "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"
#define ID_C "cccccccccccccccccccccccccccccccccccccccc"
#define ID_D "dddddddddddddddddddddddddddddddddddddddd"

/* ---- script_plan.h */

static void test_pause_covers_all_but_restarted_primaries(void **state) {
    (void)state;
    struct kw_node_info info = {.role = "slave", .link = "up", .priority = 100, .keys = 1};
    struct kw_node_info empty = {.role = "master", .replid2 = "0", .lease = KW_LEASE_WAITING};
    struct kw_failover_node nodes[] = {
        {.id = ID_A, .slots = KW_SLOT_COUNT, .health = KW_HEALTH_GONE, .health_ms = 1000},
        {.id = ID_B,
         .health = KW_HEALTH_UP,
         .info = &info,
         .info_ms = 2000,
         .sync = KW_SYNC_IN,
         .history = kw_in_sync_history("")},
    };
    struct kw_failover_input input = {.now_ms = 2000, .nodes = nodes, .count = 2, .paused = true};
    struct kw_failover_next next;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_ALARM);
    assert_string_equal(next.why, "automatic failover is paused");
    nodes[0].restarted = true;
    nodes[0].info = &empty;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_RECORD);
    assert_string_equal(next.op.to, ID_B);
}

static void test_failover_is_not_canceled_during_an_election(void **state) {
    (void)state;
    struct kw_node_info info = {.role = "slave", .link = "up", .priority = 100};
    struct kw_failover_node nodes[] = {
        {.id = ID_A, .slots = KW_SLOT_COUNT, .health = KW_HEALTH_UP},
        {.id = ID_B, .health = KW_HEALTH_UP, .info = &info, .sync = KW_SYNC_IN, .history = kw_in_sync_history("")},
    };
    struct kw_failover_op op = {.reason = KW_FAILOVER_PLANNED, .step = KW_FAILOVER_PROMOTE, .from = ID_A, .to = ID_B};
    struct kw_failover_input input = {.now_ms = 4000, .nodes = nodes, .count = 2, .op = &op};
    input.progress = (struct kw_failover_progress){.since_ms = 1000, .takeover_ms = 2000, .view_ms = 3000};
    struct kw_failover_next next;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_RESUME);
    op.may_elect = true;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_VIEW);
    input.now_ms = input.progress.view_ms = 7400;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_RESUME);
}

static void test_election_is_recorded_before_it_starts(void **state) {
    (void)state;
    struct kw_node_info info = {.role = "slave", .link = "up", .priority = 100};
    struct kw_failover_node nodes[] = {
        {.id = ID_A, .slots = KW_SLOT_COUNT, .health = KW_HEALTH_GONE},
        {.id = ID_B, .health = KW_HEALTH_UP, .info = &info, .sync = KW_SYNC_IN, .history = kw_in_sync_history("")},
    };
    struct kw_failover_op op = {.reason = KW_FAILOVER_DEAD, .step = KW_FAILOVER_PROMOTE, .from = ID_A, .to = ID_B};
    struct kw_failover_input input = {.now_ms = 2010, .nodes = nodes, .count = 2, .op = &op};
    input.progress =
        (struct kw_failover_progress){.since_ms = 1000, .takeover_ms = 2000, .view_ms = 2005, .needs_election = true};
    struct kw_failover_next next;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_RECORD);
    assert_true(kw_failover_op_may_follow(&op, &next.op));
    assert_false(kw_failover_op_may_follow(&next.op, &op));

    struct kw_str text = {0};
    kw_failover_op_print(&text, &next.op);
    assert_true(kw_failover_op_parse(&op, text.data, text.len));
    assert_true(op.may_elect);
    kw_str_deinit(&text);
    input.progress = (struct kw_failover_progress){.since_ms = 2006, .view_ms = 2008};
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_TAKEOVER);
}

static void test_unresponsive_candidate_is_kept_while_it_can_win_an_election(void **state) {
    (void)state;
    struct kw_node_info info = {.role = "master"};
    struct kw_failover_node nodes[] = {
        {.id = ID_A, .slots = KW_SLOT_COUNT, .health = KW_HEALTH_UP, .info = &info, .info_ms = 7000},
        {.id = ID_B, .health = KW_HEALTH_UNRESPONSIVE, .health_ms = 3000},
    };
    struct kw_failover_op op = {.reason = KW_FAILOVER_PLANNED, .step = KW_FAILOVER_PROMOTE, .from = ID_A, .to = ID_B};
    struct kw_failover_input input = {.now_ms = 7300, .nodes = nodes, .count = 2, .op = &op};
    input.progress = (struct kw_failover_progress){.since_ms = 1000, .takeover_ms = 2000};
    struct kw_failover_next next;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_ALARM);
    input.now_ms = 7500;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_RESUME);
}

static void test_canceled_failover_resumes_a_busy_primary(void **state) {
    (void)state;
    struct kw_node_info info = {.role = "slave", .link = "up", .priority = 100};
    struct kw_failover_node nodes[] = {
        {.id = ID_A, .slots = KW_SLOT_COUNT, .health = KW_HEALTH_UNRESPONSIVE, .health_ms = 1900},
        {.id = ID_B, .health = KW_HEALTH_UP, .info = &info, .sync = KW_SYNC_IN, .history = kw_in_sync_history("")},
    };
    struct kw_failover_op op = {.reason = KW_FAILOVER_PLANNED, .step = KW_FAILOVER_PROMOTE, .from = ID_A, .to = ID_B};
    struct kw_failover_input input = {.now_ms = 2000, .nodes = nodes, .count = 2, .op = &op};
    input.progress = (struct kw_failover_progress){.since_ms = 1000, .paused_ms = 1100, .view_ms = 2000};
    struct kw_failover_next next;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_CANCEL);
    nodes[0].busy = true;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_RESUME);
    input.now_ms = 4000;
    kw_failover_plan(&next, &input);
    assert_int_equal(next.action, KW_DO_CANCEL);
}

/* ---- op.h */

static bool parse(struct kw_failover_op *op, const char *text) {
    return kw_failover_op_parse(op, text, strlen(text));
}

static void test_operation_round_trips(void **state) {
    (void)state;
    for (int reason = 0; reason < KW_FAILOVER_REASONS; reason++) {
        for (int step = 0; step < KW_FAILOVER_STEPS; step++) {
            struct kw_failover_op op = {.reason = (enum kw_failover_reason)reason,
                                        .step = (enum kw_failover_step)step,
                                        .from = ID_A,
                                        .to = ID_B,
                                        .prior_candidates = (unsigned)reason};
            struct kw_failover_op read;
            struct kw_str text = {0};
            if (step == KW_FAILOVER_FENCE && reason % 2) op.to[0] = '\0', op.prior_candidates = 0;
            kw_failover_op_print(&text, &op);
            assert_true(kw_failover_op_parse(&read, text.data, text.len));
            assert_int_equal(read.reason, op.reason);
            assert_int_equal(read.step, op.step);
            assert_string_equal(read.from, op.from);
            assert_string_equal(read.to, op.to);
            assert_int_equal(read.prior_candidates, op.prior_candidates);
            kw_str_deinit(&text);
        }
    }
}

static void test_operation_ignores_unknown_fields(void **state) {
    (void)state;
    struct kw_failover_op op;
    assert_true(parse(&op, "failover promote reason=dead from=" ID_A " to=" ID_B " tail=kept"));
    assert_string_equal(op.to, ID_B);
    assert_int_equal(op.prior_candidates, 0);
    assert_true(parse(&op, "failover promote reason=dead from=" ID_A " to=" ID_B " before=2 tail=kept"));
    assert_int_equal(op.prior_candidates, 2);
}

static void test_only_safe_transitions_are_allowed(void **state) {
    (void)state;
    static const struct {
        const char *before, *after; /* NULL: no failover */
        bool allowed;
    } cases[] = {
        {NULL, "failover promote reason=dead from=a to=b", true},
        {NULL, "failover promote reason=silent from=a to=b", false},
        {NULL, NULL, false},
        {"failover fence reason=dead from=a", "failover fence reason=forced from=a", true},
        {"failover fence reason=dead from=a", "failover promote reason=dead from=c to=b", false},
        {"failover promote reason=dead from=a to=b", "failover fence reason=forced from=a", false},
        {"failover promote reason=dead from=a to=b", "failover promote reason=dead from=a to=c", false},
        {"failover promote reason=dead from=a to=b", "failover promote reason=dead from=a to=c before=1", true},
        {"failover promote reason=planned from=a to=b", "failover promote reason=silent from=a to=b", true},
        {"failover promote reason=silent from=a to=b", "failover promote reason=planned from=a to=b", false},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_failover_op before, after;
        if (cases[i].before) assert_true(parse(&before, cases[i].before));
        if (cases[i].after) assert_true(parse(&after, cases[i].after));
        bool allowed = kw_failover_op_may_follow(cases[i].before ? &before : NULL, cases[i].after ? &after : NULL);
        if (allowed != cases[i].allowed) fail_msg("case %zu", i);
    }
}

static void test_rejects_malformed_operations(void **state) {
    (void)state;
    static const char *const texts[] = {
        "",
        "failover",
        "move slot=1 from=" ID_A " to=" ID_B,
        "failover promote reason=dead",
        "failover promote reason=dead from=" ID_A,
        "failover promote reason=boredom from=" ID_A " to=" ID_B,
        "failover dance reason=dead from=" ID_A " to=" ID_B,
        "failover averyveryverylongword reason=dead from=" ID_A " to=" ID_B,
    };
    struct kw_failover_op op;
    char noise[600];
    for (size_t i = 0; i < KW_ARRAY_LEN(texts); i++) {
        if (parse(&op, texts[i])) fail_msg("wrongly parsed as an operation: '%s'", texts[i]);
    }
    memset(noise, 'x', sizeof(noise));
    assert_false(kw_failover_op_parse(&op, noise, sizeof(noise)));
}

/* ---- node_info.h */

static struct kw_node_info parse_info(const char *text) {
    struct kw_node_info info;
    assert_true(kw_node_info_parse(&info, text, strlen(text)));
    return info;
}

static void test_lists_online_replicas(void **state) {
    (void)state;
    struct kw_arg text = kw_arg_of("role:master\r\nconnected_slaves:4\r\n"
                                   "slave0:ip=10.0.0.2,port=7000,state=wait_bgsave,offset=0,lag=0\r\n"
                                   "slave1:ip=fd00::3,port=7001,state=online,offset=98,lag=1,type=replica\r\n"
                                   "slave2:ip=10.0.0.4,port=0,state=online,offset=200,lag=1\r\n"
                                   "slave3:ip=10.0.0.5,port=7000,state=online,offset=112,lag=0\r\n");
    struct kw_online_replica replica;
    assert_int_equal(kw_node_info_replicas_at(text, 0), 2);
    assert_int_equal(kw_node_info_replicas_at(text, 112), 1);
    assert_true(kw_node_info_next_replica(&text, &replica));
    assert_true(kw_arg_equals(replica.host, "fd00::3") && replica.port == 7001 && replica.offset == 98);
}

static void test_parses_primary_info(void **state) {
    (void)state;
    struct kw_node_info info =
        parse_info("# Server\r\nredis_version:7.0.15\r\nrun_id:05ec53446e1d9f9e3507fb4ab5cfa371e3d9a0af\r\n"
                   "server_time_usec:1797854278620000\r\n\r\n# Memory\r\nused_memory:916968\r\n"
                   "used_memory_human:895.48K\r\nmaxmemory:1000000\r\nmaxmemory_human:0B\r\n\r\n"
                   "# Persistence\r\nloading:0\r\nasync_loading:0\r\naof_rewrite_in_progress:1\r\n\r\n"
                   "# Replication\r\nrole:master\r\nconnected_slaves:2\r\n"
                   "slave0:ip=127.0.0.1,port=7003,state=online,offset=98,lag=1\r\n"
                   "slave1:ip=127.0.0.1,port=0,state=online,offset=0,lag=1\r\n"
                   "master_replid:313bf14303e61ed8997211cada1d87204d46d46d\r\n"
                   "master_replid2:0000000000000000000000000000000000000000\r\n"
                   "master_repl_offset:112\r\nsecond_repl_offset:-1\r\n");
    assert_false(kw_node_info_is_replica(&info));
    assert_string_equal(info.run_id, "05ec53446e1d9f9e3507fb4ab5cfa371e3d9a0af");
    assert_string_equal(info.replid, "313bf14303e61ed8997211cada1d87204d46d46d");
    assert_true(info.replicas == 1);
    assert_true(info.offset == 112 && info.time_us == 1797854278620000);
    assert_true(info.used_memory == 916968 && info.maxmemory == 1000000 && info.aof_rewriting == 1);
    assert_true(info.link_down_s == -1 && info.priority == 0 && info.loading == 0);
}

/* Redis 8 has more fields with similar names. The applied offset counts, not the read offset. */
static void test_parses_replica_info(void **state) {
    (void)state;
    struct kw_node_info info =
        parse_info("redis_version:8.0.2\r\nrole:slave\r\nmaster_host:127.0.0.1\r\nmaster_port:7000\r\n"
                   "master_link_status:up\r\nmaster_last_io_seconds_ago:0\r\nmaster_sync_in_progress:0\r\n"
                   "slave_read_repl_offset:150\r\nslave_repl_offset:140\r\nslave_priority:100\r\nslave_read_only:1\r\n"
                   "replica_announced:1\r\nmaster_replid:313bf14303e61ed8997211cada1d87204d46d46d\r\n"
                   "master_repl_offset:150\r\n");
    assert_true(kw_node_info_is_replica(&info));
    assert_string_equal(info.link, "up");
    assert_true(info.offset == 140 && info.priority == 100 && info.link_down_s == -1);
}

static void test_parses_syncing_replica_info(void **state) {
    (void)state;
    struct kw_node_info info =
        parse_info("server_name:valkey\r\nvalkey_version:8.0.1\r\nrole:slave\r\nmaster_link_status:down\r\n"
                   "master_sync_in_progress:1\r\nslave_read_repl_offset:0\r\nslave_repl_offset:0\r\n"
                   "master_link_down_since_seconds:12\r\nslave_priority:0\r\nmaster_repl_offset:0");
    assert_string_equal(info.link, "down");
    assert_true(info.syncing == 1 && info.link_down_s == 12 && info.priority == 0);
}

static void test_later_patches_of_tested_releases_count(void **state) {
    (void)state;
    static const struct {
        const char *fields;
        bool is_tested;
    } cases[] = {
        {"redis_version:7.0.15", true},
        {"redis_version:7.0.9", false},
        {"redis_version:8.8.12", true},
        {"redis_version:8.80.0", false},
        {"redis_version:9.1.0", false},
        {"redis_version:7.2.4\nvalkey_version:9.1.0", true},
        {"redis_version:7.2.4\nvalkey_version:9.0.3", true},
        {"redis_version:7.0.15\nvalkey_version:99.0.0", false},
        {"", false},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(*cases); i++) {
        struct kw_node_info info;
        (void)kw_node_info_parse(&info, cases[i].fields, strlen(cases[i].fields));
        assert_int_equal(kw_release_is_tested(&info), cases[i].is_tested);
    }
}

/* ---- loss.h */

#define OLD       "313bf14303e61ed8997211cada1d87204d46d46d"
#define NEW       "f6c5d0d1a1ce1b7f4c2dfd7c5ba3c2d9a1b0c3d4"
#define SUCCESSOR "role:master\r\nmaster_replid:" NEW "\r\nmaster_replid2:" OLD "\r\nsecond_repl_offset:6783\r\n"

/* Returns the loss estimate, given the old primary's INFO from before (`last`) and after (`now`) the failover. */
static struct kw_loss loss_of(const char *last, const char *now, bool final) {
    struct kw_node_info before = parse_info(last), after = {.role = ""}, successor = parse_info(SUCCESSOR);
    struct kw_loss loss;
    if (now) after = parse_info(now);
    assert_true(kw_loss_estimate(&loss, &before, &after, &successor) == final);
    return loss;
}

#define assert_loss(wanted, kind, ...)                                                                                 \
    do {                                                                                                               \
        struct kw_loss loss = loss_of(__VA_ARGS__);                                                                    \
        assert_true(loss.bytes == (wanted) && loss.accuracy == (kind));                                                \
    } while (0)

/* The INFO output was recorded from Redis 7.0. */
static void test_loss_of_frozen_primary(void **state) {
    (void)state;
    const char *last = "role:master\r\nmaster_replid:" OLD "\r\nmaster_repl_offset:6782\r\n";
    assert_loss(0, KW_LOSS_AT_LEAST, last, NULL, false);
    assert_loss(13600, KW_LOSS_EXACT, last, "role:master\r\nmaster_replid:" OLD "\r\nmaster_repl_offset:20382\r\n",
                false);
    /* slave_repl_offset is reset as soon as the successor rejects a partial resynchronization. */
    assert_loss(13600, KW_LOSS_EXACT, last,
                "role:slave\r\nslave_repl_offset:1\r\nmaster_replid:" OLD "\r\nmaster_repl_offset:20382\r\n", true);
    assert_loss(0, KW_LOSS_EXACT, last, "role:slave\r\nmaster_replid:" OLD "\r\nmaster_repl_offset:6796\r\n", true);
    assert_loss(0, KW_LOSS_EXACT, last, "role:slave\r\nmaster_replid:" NEW "\r\nmaster_replid2:" OLD "\r\n", true);
    assert_loss(0, KW_LOSS_AT_LEAST, last, "role:slave\r\nmaster_replid:" NEW "\r\n", true);
}

static void test_loss_of_stalled_primary(void **state) {
    (void)state;
    static const struct {
        long long stall_offset, unacknowledged;
    } cases[] = {{6000, 1000}, {6782, 1000}, {6796, 1000}, {7282, 500}, {7782, 0}};
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        char now[200];
        snprintf(now, sizeof(now),
                 "role:slave\r\nmaster_replid:" OLD "\r\nmaster_repl_offset:7782\r\nkeyway_stall_offset:%lld\r\n"
                 "keyway_stall_ago_ms:1\r\n",
                 cases[i].stall_offset);
        struct kw_loss loss = loss_of("role:master\r\n", now, true);
        assert_int_equal(loss.bytes, 1000);
        assert_int_equal(loss.unacknowledged, cases[i].unacknowledged);
    }
}

static void test_loss_of_killed_primary(void **state) {
    (void)state;
    const char *last = "role:master\r\nmaster_replid:" OLD "\r\nmaster_repl_offset:13648\r\naof_enabled:1\r\n"
                       "aof_current_size:13600\r\naof_base_size:0\r\naof_buffer_length:48\r\n";
    assert_loss(6866, KW_LOSS_AT_LEAST, last, NULL, false);
    assert_loss(6866, KW_LOSS_AT_LEAST, last, "role:master\r\nmaster_replid:other\r\nloading:1\r\n", false);
    assert_loss(13806, KW_LOSS_APPROXIMATE, last,
                "role:slave\r\nmaster_replid:other\r\naof_enabled:1\r\naof_current_size:20677\r\naof_base_size:89\r\n",
                true);
    assert_loss(6866, KW_LOSS_AT_LEAST, last, "role:slave\r\nmaster_replid:other\r\n", true);
    assert_loss(0, KW_LOSS_UNKNOWN, "role:master\r\nmaster_replid:other\r\nmaster_repl_offset:99999\r\n", NULL, false);
}

static void test_rejects_info_without_role(void **state) {
    (void)state;
    static const char *const texts[] = {"",    "\r\n", "role", "role:", "roles:master\r\n", "role:something-long\r\n",
                                        ":\n:"};
    struct kw_node_info info;
    for (size_t i = 0; i < KW_ARRAY_LEN(texts); i++) {
        if (kw_node_info_parse(&info, texts[i], strlen(texts[i]))) fail_msg("a role was found in '%s'", texts[i]);
    }
}

/* ---- kw_map_promote */

/* Two shards: A with replicas B and C, and D without replicas. */
static struct kw_map *map_new(void) {
    static const char *const ids[] = {ID_A, ID_B, ID_C, ID_D};
    struct kw_map *map = kw_map_new_try(4);
    for (unsigned i = 0; i < 4; i++) {
        struct kw_map_node *node = &map->nodes[i];
        memcpy(node->id, ids[i], sizeof(node->id));
        snprintf(node->host, sizeof(node->host), "10.0.0.%u", i + 1);
        node->port = 7000;
        node->primary = i == 0 || i == 3;
        node->primary_index = i == 3 ? 3 : 0;
        node->config_epoch = i == 3 ? 2 : 1;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) map->owner[slot] = slot < 9000 ? 0 : 3;
    map->owner[7] = -1;
    map->highest_epoch = 2;
    return map;
}

static void test_promotion_changes_one_shard(void **state) {
    (void)state;
    struct kw_map *map = map_new(), *promoted = kw_map_promote(map, 0, 1, 5, true);
    assert_true(kw_map_valid(promoted));
    assert_true(promoted->highest_epoch == 5 && promoted->nodes[1].config_epoch == 5 &&
                promoted->nodes[3].config_epoch == 2);
    assert_true(promoted->nodes[1].primary && !promoted->nodes[0].primary && promoted->nodes[0].failed);
    for (int i = 0; i < 3; i++) assert_int_equal(promoted->nodes[i].primary_index, 1);
    assert_true(promoted->owner[0] == 1 && promoted->owner[8999] == 1 && promoted->owner[9000] == 3 &&
                promoted->owner[7] == -1);
    assert_true(map->nodes[0].primary && map->owner[0] == 0); /* maps are immutable */

    /* Promotion is idempotent, since the next leader may repeat it. */
    struct kw_map *again = kw_map_promote(promoted, 0, 1, 5, true);
    assert_true(kw_map_equal(promoted, again) && kw_map_valid(again));
    kw_map_unref(again);
    kw_map_unref(promoted);
    kw_map_unref(map);
}

/*
 * A replica that missed a migration announces its slots in two steps (meta/failover/takeover.c). The observer
 * can record the state in between, in which the old primary keeps some slots and its other replica.
 */
static void test_promotion_completes_a_partly_observed_one(void **state) {
    (void)state;
    static const unsigned slots_left[] = {100, 0};
    struct kw_map *before = map_new(), *expected = kw_map_promote(before, 0, 1, 5, false);
    for (size_t i = 0; i < sizeof(slots_left) / sizeof(*slots_left); i++) {
        struct kw_map *observed = map_new();
        observed->nodes[1].primary = true;
        observed->nodes[1].primary_index = 1;
        observed->highest_epoch = observed->nodes[1].config_epoch = 5;
        for (unsigned slot = slots_left[i]; slot < KW_SLOT_COUNT; slot++) {
            if (observed->owner[slot] == 0) observed->owner[slot] = 1;
        }
        assert_true(kw_map_valid(observed));
        struct kw_map *promoted = kw_map_promote(observed, 0, 1, 5, false);
        assert_false(kw_map_owns_slots(promoted, 0));
        assert_true(kw_map_equal(promoted, expected) && kw_map_valid(promoted));
        kw_map_unref(promoted);
        kw_map_unref(observed);
    }
    kw_map_unref(expected);
    kw_map_unref(before);
}

static void test_promotion_keeps_live_primary_healthy(void **state) {
    (void)state;
    struct kw_map *map = map_new(), *promoted = kw_map_promote(map, 0, 2, 1, false);
    assert_true(!promoted->nodes[0].failed && promoted->nodes[2].primary && promoted->highest_epoch == 2);
    kw_map_unref(promoted);
    kw_map_unref(map);
}

/* ---- votes.h */

static void cast_vote(struct kw_votes *votes, uint64_t voter, const char *text, uint64_t now_ms) {
    kw_votes_record(votes, voter, text, strlen(text), now_ms);
}

static void test_finds_best_connected_voter(void **state) {
    (void)state;
    struct kw_votes votes = {0};
    unsigned down = 9;
    assert_int_equal(kw_votes_best(&votes, 5000, &down), 0);
    cast_vote(&votes, 1, "gone " ID_A " silent " ID_B " ", 5000);
    cast_vote(&votes, 2, "gone " ID_A " ", 5000);
    cast_vote(&votes, 3, " ", 3000); /* too old */
    assert_int_equal(kw_votes_best(&votes, 5000, &down), 2);
    assert_int_equal(down, 1);
    cast_vote(&votes, 3, " ", 5000);
    assert_int_equal(kw_votes_best(&votes, 5000, &down), 3);
    assert_int_equal(down, 0);
    kw_votes_clear(&votes);
}

static void test_counts_votes(void **state) {
    (void)state;
    struct kw_map *map = map_new();
    struct kw_votes votes = {0};
    struct kw_vote_count counts[4] = {{0}};
    struct kw_str text = {0};
    kw_votes_append_node(&text, ID_A, KW_HEALTH_GONE, false);
    kw_votes_append_node(&text, ID_B, KW_HEALTH_UP, false);
    kw_votes_append_node(&text, ID_C, KW_HEALTH_UNKNOWN, false);
    kw_votes_append_node(&text, ID_D, KW_HEALTH_UNRESPONSIVE, false);
    assert_string_equal(text.data, "gone " ID_A " silent " ID_D " ");
    kw_votes_record(&votes, 7, text.data, text.len, 1000);
    kw_votes_count(&votes, 7, map, counts, 2000);
    assert_true(counts[0].gone == 1 && counts[0].down == 1 && counts[3].gone == 0 && counts[3].down == 1);
    assert_true(counts[1].down == 0 && counts[2].down == 0);

    kw_votes_count(&votes, 8, map, counts, 2000); /* this voter has not reported */
    kw_votes_count(&votes, 7, map, counts, 2001); /* too old */
    assert_int_equal(counts[0].down, 1);

    cast_vote(&votes, 7, "", 2001); /* the latest vote wins */
    kw_votes_count(&votes, 7, map, counts, 2001);
    assert_int_equal(counts[0].down, 1);
    kw_str_deinit(&text);
    kw_votes_clear(&votes);
    kw_map_unref(map);
}

static void test_ignores_malformed_votes(void **state) {
    (void)state;
    static const char *const texts[] = {" ", "gone", "gone ", "gone " ID_A, "gone short ", "  " ID_A, "gone  "};
    struct kw_map *map = map_new();
    struct kw_votes votes = {0};
    struct kw_vote_count counts[4] = {{0}};
    for (size_t i = 0; i < KW_ARRAY_LEN(texts); i++) {
        cast_vote(&votes, 1, texts[i], 5);
        kw_votes_count(&votes, 1, map, counts, 5);
    }
    cast_vote(&votes, 1, "gone " ID_A "x silent " ID_B " gone 0000000000000000000000000000000000000000 ", 5);
    kw_votes_count(&votes, 1, map, counts, 5);
    assert_int_equal(counts[3].down, 0);
    kw_votes_clear(&votes);
    kw_map_unref(map);
}

/* Votes of departed members are evicted. */
static void test_number_of_voters_is_bounded(void **state) {
    (void)state;
    struct kw_map *map = map_new();
    struct kw_votes votes = {0};
    struct kw_vote_count counts[4] = {{0}};
    for (uint64_t voter = 1; voter <= 3 * KW_RAFT_PEERS_MAX; voter++) cast_vote(&votes, voter, "gone " ID_A " ", voter);
    for (uint64_t voter = 1; voter <= 3 * KW_RAFT_PEERS_MAX; voter++) {
        kw_votes_count(&votes, voter, map, counts, 3 * KW_RAFT_PEERS_MAX);
    }
    assert_int_equal(counts[0].gone, KW_RAFT_PEERS_MAX);
    kw_votes_clear(&votes);
    kw_map_unref(map);
}

static void test_majority_decides_health(void **state) {
    (void)state;
    static const struct {
        struct kw_vote_count count;
        unsigned voters;
        enum kw_health own, health;
    } rows[] = {
        {{0, 0, 0}, 3, KW_HEALTH_UP, KW_HEALTH_UP},
        {{1, 1, 0}, 3, KW_HEALTH_UP, KW_HEALTH_UP},
        {{1, 1, 0}, 3, KW_HEALTH_GONE, KW_HEALTH_UNKNOWN},
        {{2, 2, 0}, 3, KW_HEALTH_UP, KW_HEALTH_GONE},
        {{2, 1, 0}, 3, KW_HEALTH_GONE, KW_HEALTH_UNRESPONSIVE},
        {{2, 2, 0}, 4, KW_HEALTH_UNRESPONSIVE, KW_HEALTH_UNKNOWN},
        {{1, 1, 0}, 1, KW_HEALTH_GONE, KW_HEALTH_GONE},
        {{0, 0, 0}, 1, KW_HEALTH_UNKNOWN, KW_HEALTH_UNKNOWN},
        {{3, 2, 0}, 5, KW_HEALTH_UNRESPONSIVE, KW_HEALTH_UNRESPONSIVE},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        enum kw_health health = kw_votes_verdict(&rows[i].count, rows[i].voters, rows[i].own);
        if (health != rows[i].health) fail_msg("row %zu: %d", i, (int)health);
    }
    assert_true(kw_votes_find_busy(&(struct kw_vote_count){.down = 3, .busy = 2}, 3));
    assert_true(kw_votes_find_busy(&(struct kw_vote_count){.down = 2, .busy = 1}, 3));
    assert_false(kw_votes_find_busy(&(struct kw_vote_count){.down = 3, .busy = 1}, 3));
    assert_false(kw_votes_find_busy(&(struct kw_vote_count){.down = 1, .busy = 1}, 3));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_pause_covers_all_but_restarted_primaries),
        cmocka_unit_test(test_failover_is_not_canceled_during_an_election),
        cmocka_unit_test(test_election_is_recorded_before_it_starts),
        cmocka_unit_test(test_unresponsive_candidate_is_kept_while_it_can_win_an_election),
        cmocka_unit_test(test_canceled_failover_resumes_a_busy_primary),
        cmocka_unit_test(test_operation_round_trips),
        cmocka_unit_test(test_operation_ignores_unknown_fields),
        cmocka_unit_test(test_rejects_malformed_operations),
        cmocka_unit_test(test_only_safe_transitions_are_allowed),
        cmocka_unit_test(test_lists_online_replicas),
        cmocka_unit_test(test_parses_primary_info),
        cmocka_unit_test(test_parses_replica_info),
        cmocka_unit_test(test_parses_syncing_replica_info),
        cmocka_unit_test(test_rejects_info_without_role),
        cmocka_unit_test(test_later_patches_of_tested_releases_count),
        cmocka_unit_test(test_loss_of_frozen_primary),
        cmocka_unit_test(test_loss_of_stalled_primary),
        cmocka_unit_test(test_loss_of_killed_primary),
        cmocka_unit_test(test_promotion_changes_one_shard),
        cmocka_unit_test(test_promotion_completes_a_partly_observed_one),
        cmocka_unit_test(test_promotion_keeps_live_primary_healthy),
        cmocka_unit_test(test_counts_votes),
        cmocka_unit_test(test_finds_best_connected_voter),
        cmocka_unit_test(test_ignores_malformed_votes),
        cmocka_unit_test(test_number_of_voters_is_bounded),
        cmocka_unit_test(test_majority_decides_health),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
