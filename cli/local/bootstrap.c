/*
 * Forms a cluster from empty nodes.
 *
 * Each primary gets its share of the slots and a unique epoch. Every node is sent CLUSTER MEET for every other, because
 * gossip would take seconds. The remaining nodes then become replicas. Every step is idempotent, so an interrupted run
 * can be repeated.
 *
 * Fails if a node exits or rejects a command, or if the deadline passes.
 */
#include "base/clock.h"
#include "base/error.h"
#include "cli/lib/link.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"
#include "cli/local/view.h"

enum { COMMAND_TIMEOUT_MS = 2000, MEET_RETRY_MS = 2000, POLL_MS = 50 };

static redisContext *node_open(const struct kw_cli_local_state *state, unsigned index) {
    redisContext *link = kw_cli_link_open(state->nodes[index].port, COMMAND_TIMEOUT_MS);
    if (link == NULL) kw_report_error("The Redis node on port %u is unreachable.", (unsigned)state->nodes[index].port);
    return link;
}

/* Assigns slots and a unique epoch, which avoids epoch collisions. A node that already has an epoch keeps it. */
static int slots_assign(const struct kw_cli_local_state *state, unsigned index) {
    char error[256];
    unsigned first = KW_CLI_LOCAL_SLOTS * index / state->shards;
    unsigned last = KW_CLI_LOCAL_SLOTS * (index + 1) / state->shards - 1;
    redisContext *link = node_open(state, index);
    if (link == NULL) return KW_EUNREACHABLE;
    bool good = kw_cli_link_succeeds(link, error, sizeof(error), "CLUSTER ADDSLOTSRANGE %u %u", first, last);
    if (!good)
        kw_report_error("Cannot assign slots to the Redis node on port %u: %s", (unsigned)state->nodes[index].port,
                        error);
    (void)kw_cli_link_succeeds(link, error, sizeof(error), "CLUSTER SET-CONFIG-EPOCH %u", index + 1);
    redisFree(link);
    return good ? 0 : KW_EPROTOCOL;
}

static int meet_others(const struct kw_cli_local_state *state, unsigned index) {
    char error[256];
    redisContext *link = node_open(state, index);
    if (link == NULL) return KW_EUNREACHABLE;
    bool good = true;
    for (unsigned other = index + 1; good && other < state->node_count; other++) {
        good = kw_cli_link_succeeds(link, error, sizeof(error), "CLUSTER MEET 127.0.0.1 %u",
                                    (unsigned)state->nodes[other].port);
    }
    if (!good)
        kw_report_error("CLUSTER MEET failed on the Redis node on port %u: %s", (unsigned)state->nodes[index].port,
                        error);
    redisFree(link);
    return good ? 0 : KW_EPROTOCOL;
}

static int replica_attach(const struct kw_cli_local_state *state, unsigned index, const char *primary_id) {
    char error[256];
    redisContext *link = node_open(state, index);
    if (link == NULL) return KW_EUNREACHABLE;
    bool good = kw_cli_link_succeeds(link, error, sizeof(error), "CLUSTER REPLICATE %s", primary_id);
    if (!good)
        kw_report_error("Cannot configure the Redis node on port %u as a replica: %s",
                        (unsigned)state->nodes[index].port, error);
    redisFree(link);
    return good ? 0 : KW_EPROTOCOL;
}

/* Reads the view of a node, and fails unless the node is ready. The caller deinits the view either way. */
static int require_view(struct kw_cli_local_view *view, const struct kw_cli_local_state *state, unsigned index) {
    kw_cli_local_view_read(view, state->nodes[index].port);
    if (view->reachable && !view->loading) return 0;
    kw_report_error("The Redis node on port %u is not ready%s%s", (unsigned)state->nodes[index].port,
                    view->error[0] != '\0' ? ": " : "", view->error);
    return KW_EUNREACHABLE;
}

static bool has_joined(const struct kw_cli_local_view *view, unsigned node_count) {
    return view->reachable && view->peers_settled && view->known_nodes >= node_count &&
           view->slots_ok == KW_CLI_LOCAL_SLOTS;
}

/* Returns the index of the first node that has not joined, or node_count. */
static unsigned find_unjoined(const struct kw_cli_local_state *state) {
    for (unsigned i = 0; i < state->node_count; i++) {
        struct kw_cli_local_view view;
        kw_cli_local_view_read(&view, state->nodes[i].port);
        bool yes = has_joined(&view, state->node_count);
        kw_cli_local_view_deinit(&view);
        if (!yes) return i;
    }
    return state->node_count;
}

/* Sleeps before the next poll. Returns an error instead if the node has exited or the deadline has passed. */
static int wait_step(const struct kw_cli_local_state *state, unsigned index, uint64_t deadline_ms, const char *what) {
    if (!kw_process_alive(&state->nodes[index].process)) {
        kw_report_error("The Redis node on port %u exited.", (unsigned)state->nodes[index].port);
        kw_report_log_tail(kw_cli_local_node_path(state, index, "node.log"));
        return KW_ECLOSED;
    }
    if (kw_clock_ms() >= deadline_ms) {
        struct kw_cli_local_view view;
        kw_cli_local_view_read(&view, state->nodes[index].port);
        kw_report_error("Timed out waiting for the Redis node on port %u to %s%s%s", (unsigned)state->nodes[index].port,
                        what, view.error[0] != '\0' ? ": " : "", view.error);
        kw_cli_local_view_deinit(&view);
        kw_report_log_tail(kw_cli_local_node_path(state, index, "node.log"));
        return KW_ETIMEOUT;
    }
    kw_process_pause_ms(POLL_MS);
    return 0;
}

/* Repeats CLUSTER MEET periodically, because a pending handshake expires after the node timeout. */
static int meet_all(const struct kw_cli_local_state *state, uint64_t deadline_ms) {
    uint64_t meet_at = 0;
    unsigned index;
    while ((index = find_unjoined(state)) < state->node_count) {
        if (kw_clock_ms() >= meet_at) {
            meet_at = kw_clock_ms() + MEET_RETRY_MS;
            for (unsigned i = 0; i + 1 < state->node_count; i++) {
                int rc = meet_others(state, i);
                if (rc != 0) return rc;
            }
        }
        int rc = wait_step(state, index, deadline_ms, "join the cluster");
        if (rc != 0) return rc;
    }
    return 0;
}

/* Assigns slots to a primary, unless it already has some. */
static int ensure_primary(const struct kw_cli_local_state *state, unsigned index) {
    struct kw_cli_local_view view;
    int rc = require_view(&view, state, index);
    if (rc == 0 && view.primary && view.slot_count == 0) rc = slots_assign(state, index);
    kw_cli_local_view_deinit(&view);
    return rc;
}

/* Turns a node into a replica, unless it already is one. */
static int ensure_replica(const struct kw_cli_local_state *state, unsigned index) {
    struct kw_cli_local_view view;
    struct kw_cli_local_view primary;
    KW_ASSERT(state->shards > 0);
    int rc = require_view(&view, state, index);
    if (rc != 0 || !view.primary) goto out_after_view;
    rc = require_view(&primary, state, index % state->shards);
    if (rc == 0) rc = replica_attach(state, index, primary.id);
    kw_cli_local_view_deinit(&primary);
out_after_view:
    kw_cli_local_view_deinit(&view);
    return rc;
}

int kw_cli_local_form(struct kw_cli_local_state *state, uint64_t deadline_ms) {
    int rc = 0;
    for (unsigned i = 0; rc == 0 && i < state->shards; i++) rc = ensure_primary(state, i);
    if (rc == 0) rc = meet_all(state, deadline_ms);
    for (unsigned i = state->shards; rc == 0 && i < state->node_count; i++) rc = ensure_replica(state, i);
    if (rc != 0) return rc;
    state->formed = true;
    return kw_cli_local_record(state);
}

int kw_cli_local_converge(const struct kw_cli_local_state *state, struct kw_cli_local_survey *survey,
                          uint64_t deadline_ms) {
    for (;;) {
        unsigned index = 0;
        kw_cli_local_survey_read(survey, state);
        while (index < survey->count && kw_cli_local_view_settled(&survey->views[index])) index++;
        if (index == survey->count) return 0;
        int rc = wait_step(state, index, deadline_ms, "report a healthy cluster");
        if (rc != 0) return rc;
    }
}
