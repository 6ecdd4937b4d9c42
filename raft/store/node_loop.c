/*
 * The replica's part in each loop turn. Records that came in the poll phase are submitted in the check phase right
 * after it, those that came from timers in the prepare phase, before the loop blocks: so batching delays nothing.
 * libraft's own prepare and check handles were started later and therefore run first: its results are there by then.
 *
 * An idle handle keeps the loop from blocking: from a submission until the turn's end that sends it, and for one turn
 * after callbacks that ran in the prepare phase, since others may want to write out what came of them.
 *
 * The loop's own count of the time that it was blocked says how long a turn took, whatever its phases did.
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
    node->called_out = true;
    if (done) done(ctx, code, result);
}

static void tell_applied(struct kw_raft_node *node) {
    if (!node->applied || node->failed || node->closing) return;
    node->applied = false;
    node->called_out = true;
    if (node->options.on_applied) node->options.on_applied(node->options.ctx);
}

static void tell_fatal(struct kw_raft_node *node) {
    if (!node->fatal.due || node->closing || kw_clock_ms() < node->fatal.at_ms) return;
    node->fatal.due = false;
    node->called_out = true;
    if (node->options.on_fatal) node->options.on_fatal(node->options.ctx, node->fatal.code, node->fatal.text);
}

static void turn_end(struct kw_raft_node *node) {
    if (node->closing) return;
    uv_idle_stop(&node->idle);
    kw_raft_node_role_poll(node);
    tell_applied(node);
    if (!node->closing && !kw_raft_node_leads(node)) {
        kw_raft_node_submit_fail(node, KW_ENOTLEADER);
        kw_raft_node_read_fail(node, KW_ENOTLEADER);
    }
    kw_raft_node_submit_flush(node);
    kw_raft_node_read_flush(node);
    tell_fatal(node);
}

static void measure(struct kw_raft_node *node) {
    uint64_t now = kw_clock_us();
    uint64_t cpu = kw_clock_thread_us();
    uint64_t blocked = uv_metrics_idle_time(node->loop) / 1000;
    if (node->turn_start_us) {
        uint64_t whole = now - node->turn_start_us, idle = blocked - node->turn_idle_us;
        uint64_t busy = whole > idle ? whole - idle : 0;
        if (busy > node->stats.longest_turn_us) node->stats.longest_turn_us = busy;
        if (cpu - node->turn_cpu_us > node->stats.longest_turn_cpu_us) {
            node->stats.longest_turn_cpu_us = cpu - node->turn_cpu_us;
        }
    }
    node->turn_cpu_us = cpu;
    node->turn_start_us = now;
    node->turn_idle_us = blocked;
}

static void on_check(uv_check_t *check) {
    struct kw_raft_node *node = check->data;
    kw_raft_node_hint_poll(node);
    turn_end(node);
    node->called_out = false; /* there is a prepare phase to come */
}

static void on_prepare(uv_prepare_t *prepare) {
    struct kw_raft_node *node = prepare->data;
    turn_end(node);
    if (node->called_out || node->hint.due) kw_raft_node_wake(node);
    node->called_out = false;
    measure(node);
}

static void on_second(uv_timer_t *timer) {
    struct kw_raft_node *node = timer->data;
    kw_raft_node_space_check(node);
    kw_raft_node_change_check(node);
    kw_raft_node_level_check(node);
    kw_raft_node_round_check(node);
    kw_raft_node_warm_all(node);
}

void kw_raft_node_turn_start(struct kw_raft_node *node) {
    uv_loop_configure(node->loop, UV_METRICS_IDLE_TIME);
    uv_prepare_start(&node->prepare, on_prepare);
    uv_check_start(&node->check, on_check);
    uv_timer_start(&node->second, on_second, SECOND_MS, SECOND_MS);
}

void kw_raft_node_turn_reset(struct kw_raft_node *node) {
    node->stats.longest_turn_us = node->stats.longest_turn_cpu_us = 0;
}
