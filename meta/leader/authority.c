/*
 * Renews the leader's confirmation with quorum reads, and holds the only calls that send to the Redis nodes. A read
 * that fails or is late changes nothing: the confirmation grows old, and commands are refused until the next one.
 */
#include "meta/leader/authority.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/module_version.h"
#include "meta/leader/confirmation.h"
#include "meta/leader/task.h"
#include "meta/state/map.h"

enum { RENEWALS_MAX = 2 }; /* in flight; the other ReadIndex rounds are left to the clients */

struct kw_authority {
    struct kw_task task;
    struct kw_authority_options options;
    struct kw_confirmation confirmation; /* by kw_clock_with_suspend_ms() */
    unsigned renewals;                   /* in flight */
};

/* ---- confirmations */

/* A quorum read in flight. */
struct request {
    struct kw_authority *authority;
    uint64_t asked_ms;
    kw_raft_node_done *done;
    void *ctx;
};

static bool is_leader(const struct kw_authority *authority) {
    return !authority->task.closing && kw_raft_node_role(authority->options.raft_node) == KW_ROLE_LEADER;
}

bool kw_authority_is_held(const struct kw_authority *authority) {
    return is_leader(authority) && kw_confirmation_is_recent(&authority->confirmation, kw_clock_with_suspend_ms());
}

static void on_read(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct request request = *(struct request *)ctx;
    struct kw_authority *authority = request.authority;
    kw_free(ctx);
    bool was_held = kw_authority_is_held(authority);
    if (code == 0) kw_confirmation_record(&authority->confirmation, request.asked_ms);
    if (!was_held && kw_authority_is_held(authority)) authority->options.on_gained(authority->options.ctx);
    request.done(request.ctx, code, result);
    kw_task_unref(&authority->task);
}

int kw_authority_confirm(struct kw_authority *authority, kw_raft_node_done *done, void *ctx) {
    KW_ASSERT(done && !authority->task.closing);
    struct request *request = kw_malloc(sizeof(*request));
    *request = (struct request){authority, kw_clock_with_suspend_ms(), done, ctx};
    int err = kw_raft_node_requests_read(authority->options.raft_node, on_read, request);
    if (err) {
        kw_free(request);
        return err;
    }
    authority->task.refs++;
    return 0;
}

static void on_renewed(void *ctx, int code KW_UNUSED, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_authority *authority = ctx;
    KW_ASSERT(authority->renewals > 0);
    authority->renewals--;
}

static void renew(uv_timer_t *timer) {
    struct kw_authority *authority = timer->data;
    if (!authority->confirmation.since_ms) return;
    kw_task_schedule(&authority->task, kw_confirmation_renew_ms(&authority->confirmation));
    if (authority->renewals >= RENEWALS_MAX) return;

    int err = kw_authority_confirm(authority, on_renewed, authority);
    if (!err) authority->renewals++;
}

void kw_authority_update(struct kw_authority *authority) {
    const struct kw_map *map = kw_meta_state_map(kw_raft_node_state(authority->options.raft_node));
    if (!is_leader(authority) || map->node_count == 0) {
        kw_confirmation_end(&authority->confirmation);
    } else if (!authority->confirmation.since_ms) {
        kw_confirmation_begin(&authority->confirmation, kw_clock_with_suspend_ms(), authority->options.election_ms);
        kw_task_schedule(&authority->task, 0);
    }
}

/*
 * The deadline is the node's time now, plus the time that is left. The node's time must be estimated first. If this
 * process is paused between the two, less time is left, and the deadline is earlier. In the other order, the pause
 * would be added to the deadline, and a script could run after a successor has taken it for expired.
 */
long long kw_authority_deadline_us(const struct kw_authority *authority, const struct kw_probe *probe, unsigned ms) {
    if (!probe->info.time_us) return KW_CLOCK_LONG_AGO * 1000LL;
    long long node_now_us = probe->clock_ahead_us + (long long)kw_clock_ms() * 1000;
    return node_now_us + kw_confirmation_left_ms(&authority->confirmation, kw_clock_with_suspend_ms(), ms) * 1000;
}

long long kw_authority_tag_deadline_us(const struct kw_authority *authority, const struct kw_probe *probe,
                                       unsigned ms) {
    if (!probe || !probe->info.has_module) return 0;
    return kw_authority_deadline_us(authority, probe, ms);
}

/* ---- sending */

static bool is_gate_open(const void *authority) {
    return kw_authority_is_held(authority);
}

struct kw_control_link_gate kw_authority_gate(const struct kw_authority *authority) {
    return (struct kw_control_link_gate){is_gate_open, authority};
}

static int send_on(struct kw_node_route route, kw_control_link_reply_fn *fn, void *ctx, int argc, const char **argv,
                   const size_t *argv_len) {
    if (route.link) return kw_control_link_command(route.link, fn, ctx, argc, argv, argv_len);
    if (route.prober) return kw_failure_detector_command(route.prober, route.id, fn, ctx, argc, argv, argv_len);
    return KW_EUNREACHABLE;
}

static int send_tagged(struct kw_node_route route, kw_control_link_reply_fn *fn, void *ctx, int argc, const char **argv,
                       const size_t *argv_len) {
    char tag[sizeof(KW_DEADLINE_TAG "-9223372036854775808")];
    const char **tagged = (const char **)kw_calloc((size_t)argc + 1, sizeof(*tagged));
    size_t *lens = kw_calloc((size_t)argc + 1, sizeof(*lens));
    tagged[0] = tag;
    lens[0] = (size_t)snprintf(tag, sizeof(tag), KW_DEADLINE_TAG "%lld", route.deadline_us);
    for (int i = 0; i < argc; i++) {
        tagged[i + 1] = argv[i];
        lens[i + 1] = argv_len ? argv_len[i] : strlen(argv[i]);
    }

    int err = send_on(route, fn, ctx, argc + 1, tagged, lens);
    kw_free((void *)tagged);
    kw_free(lens);
    return err;
}

int kw_authority_send(const struct kw_authority *authority, struct kw_node_route route, kw_control_link_reply_fn *fn,
                      void *ctx, int argc, const char **argv, const size_t *argv_len) {
    if (!kw_authority_is_held(authority)) return KW_ENOTLEADER;
    if (route.link) kw_control_link_set_gate(route.link, kw_authority_gate(authority));
    if (route.deadline_us) return send_tagged(route, fn, ctx, argc, argv, argv_len);
    return send_on(route, fn, ctx, argc, argv, argv_len);
}

static bool is_query(int argc, const char **argv) {
    static const char *const queries[][2] = {{"INFO"},
                                             {"CLUSTER", "NODES"},
                                             {"CLUSTER", "GETKEYSINSLOT"},
                                             {"CLUSTER", "COUNTKEYSINSLOT"},
                                             {"CLIENT", "LIST"},
                                             {"SCAN"}};
    for (size_t i = 0; i < KW_ARRAY_LEN(queries); i++) {
        const char *name = queries[i][0], *subcommand = queries[i][1];
        if (strcmp(argv[0], name) != 0) continue;
        if (!subcommand) return true;
        if (argc > 1 && strcmp(argv[1], subcommand) == 0) return true;
    }
    return false;
}

int kw_authority_query(struct kw_node_route route, kw_control_link_reply_fn *fn, void *ctx, int argc,
                       const char **argv) {
    KW_ASSERT(is_query(argc, argv));
    return send_on(route, fn, ctx, argc, argv, NULL);
}

/* ---- lifecycle */

struct kw_authority *kw_authority_new(uv_loop_t *loop, const struct kw_authority_options *options) {
    KW_ASSERT(options->on_gained);
    struct kw_authority *authority = kw_calloc(1, sizeof(*authority));
    authority->options = *options;
    kw_task_init(&authority->task, loop, options->raft_node, renew, kw_free, authority);
    return authority;
}

void kw_authority_close(struct kw_authority *authority) {
    kw_task_close(&authority->task);
}
