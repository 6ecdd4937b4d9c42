/*
 * The Raft node's work in each loop iteration. Records from the poll phase are submitted in the check phase, and
 * records from timers in the prepare phase, before the loop blocks. Batching therefore adds no delay. libraft's prepare
 * and check handles were started later, so they run first and their results are available.
 *
 * An idle handle keeps the loop from blocking until a submission is sent. It also forces one more iteration after
 * callbacks in the prepare phase, so that callers can flush their output.
 *
 * The duration of an iteration is the elapsed time minus libuv's idle time.
 */
#include "base/clock.h"
#include "base/error.h"
#include "raft/store/node_internal.h"

enum { SECOND_MS = 1000 };

static void on_idle(uv_idle_t *idle) {
    uv_idle_stop(idle);
}

void kw_raft_node_wake(struct kw_raft_node *node) {
    if (!node->closing) uv_idle_start(&node->idle, on_idle);
}

void kw_raft_node_call(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx, int code,
                       const struct kw_meta_result *result) {
    node->callback_ran = true;
    if (done) done(ctx, code, result);
}

static void notify_applied(struct kw_raft_node *node) {
    if (!node->applied || node->failed || node->closing) return;
    node->applied = false;
    node->callback_ran = true;
    if (node->options.on_applied) node->options.on_applied(node->options.ctx);
}

static void notify_fatal(struct kw_raft_node *node) {
    if (!node->fatal.due || node->closing || kw_clock_ms() < node->fatal.at_ms) return;
    node->fatal.due = false;
    node->callback_ran = true;
    if (node->options.on_fatal) node->options.on_fatal(node->options.ctx, node->fatal.code, node->fatal.text);
}

static void finish_iteration(struct kw_raft_node *node) {
    if (node->closing) return;
    uv_idle_stop(&node->idle);
    kw_raft_node_role_poll(node);
    notify_applied(node);
    if (!node->closing && !kw_raft_node_is_leader(node)) {
        kw_raft_node_submit_fail(node, KW_ENOTLEADER);
        kw_raft_node_read_fail(node, KW_ENOTLEADER);
    }
    kw_raft_node_submit_flush(node);
    kw_raft_node_read_flush(node);
    notify_fatal(node);
}

static void measure_iteration(struct kw_raft_node *node) {
    uint64_t now = kw_clock_us();
    uint64_t cpu = kw_clock_thread_us();
    uint64_t blocked = uv_metrics_idle_time(node->loop) / 1000;
    if (node->iteration_start_us) {
        uint64_t elapsed = now - node->iteration_start_us, idle = blocked - node->iteration_idle_us;
        uint64_t busy = elapsed > idle ? elapsed - idle : 0;
        if (busy > node->stats.longest_iteration_us) node->stats.longest_iteration_us = busy;
        if (cpu - node->iteration_cpu_us > node->stats.longest_iteration_cpu_us) {
            node->stats.longest_iteration_cpu_us = cpu - node->iteration_cpu_us;
        }
    }
    node->iteration_cpu_us = cpu;
    node->iteration_start_us = now;
    node->iteration_idle_us = blocked;
}

static void on_check(uv_check_t *check) {
    struct kw_raft_node *node = check->data;
    kw_raft_node_hint_poll(node);
    finish_iteration(node);
    node->callback_ran = false; /* a prepare phase follows anyway */
}

static void on_prepare(uv_prepare_t *prepare) {
    struct kw_raft_node *node = prepare->data;
    finish_iteration(node);
    if (node->callback_ran || node->hint.due) kw_raft_node_wake(node);
    node->callback_ran = false;
    measure_iteration(node);
}

static void on_second(uv_timer_t *timer) {
    struct kw_raft_node *node = timer->data;
    kw_raft_node_space_check(node);
    kw_raft_node_snapshot_check(node);
    kw_raft_node_change_check(node);
    kw_raft_node_level_check(node);
    kw_raft_node_round_check(node);
    kw_raft_node_keepalive_all(node);
}

void kw_raft_node_loop_start(struct kw_raft_node *node) {
    uv_loop_configure(node->loop, UV_METRICS_IDLE_TIME);
    uv_prepare_start(&node->prepare, on_prepare);
    uv_check_start(&node->check, on_check);
    uv_timer_start(&node->periodic_timer, on_second, SECOND_MS, SECOND_MS);
}

void kw_raft_node_loop_stats_reset(struct kw_raft_node *node) {
    node->stats.longest_iteration_us = node->stats.longest_iteration_cpu_us = 0;
}
