/*
 * Several checks of the lease read INFO ten times per second, which would be a third of an idle node's CPU time. They
 * keep their intervals, but an idle node gives them all one reading of the replication offset per tick.
 *
 * Everything counts as activity unless it is known to be a health check. The filter sees a command before the server
 * runs or rejects it, so no check uses an old reading after a write.
 */
#include "module/lease/idle.h"

#include "base/batch_wire.h"
#include "base/safety_times.h"
#include "module/server/argument.h"
#include "module/server/clock.h"
#include "module/server/context.h"

enum { READING_MS = KW_LEASE_TICK_MS + 10 }; /* a tick is always a little late */

/* What an idle cluster sends to its nodes. A missing row only costs CPU time. A script's calls are inspected too. */
static const struct {
    const char *name, *subcommand;
} health_checks[] = {
    {"info", NULL},       {"auth", NULL},      {"eval_ro", NULL},  {"acl", "getuser"},  {"config", "get"},
    {"cluster", "nodes"}, {"replconf", "ack"}, {"slowlog", "get"}, {"cluster", "myid"}, {"kw.slots", NULL},
};

unsigned kw_idle_ticks_left = KW_IDLE_TICKS;

static struct {
    struct kw_replication_info info;
    bool as_replica;
    uint64_t expires_ms; /* the next tick usually comes first, unless 'hz' is low */
} reading;

void kw_idle_interrupt(void) {
    kw_idle_ticks_left = KW_IDLE_TICKS;
}

void kw_idle_on_event(uint64_t event) {
    bool is_routine = event == RM_EVENT_LOOP || event == RM_EVENT_CRON || event == RM_EVENT_CLIENT;
    if (!is_routine) kw_idle_interrupt();
}

/* The proxies look for the batches of dead proxies several times per second. The other steps are real work. */
static bool is_batch_sweep(rm_command *command) {
    if (rm.CommandFilterArgsCount(command) != 2) return false;
    struct kw_text step = kw_argument(command, 1);
    return step.len == KW_STEP_FIELDS * sizeof(uint64_t) && kw_seal_wire_get(step.data, KW_STEP_VERB) == KW_BATCH_LIST;
}

static bool is_health_check(rm_command *command) {
    struct kw_text name = kw_argument(command, 0);
    if (kw_text_is(name, "ping")) return rm.CommandFilterArgsCount(command) == 1; /* an argument may be a mark */
    if (kw_text_is(name, "kw.part_ro")) return is_batch_sweep(command);

    for (size_t i = 0; i < KW_ARRAY_LEN(health_checks); i++) {
        if (!kw_text_is(name, health_checks[i].name)) continue;
        const char *subcommand = health_checks[i].subcommand;
        if (!subcommand || kw_argument_is(command, 1, subcommand)) return true;
    }
    return false;
}

void kw_idle_inspect_command(rm_command *command) {
    if (!is_health_check(command)) kw_idle_interrupt();
}

void kw_idle_on_cron(void) {
    reading.expires_ms = 0;
    if (kw_idle_ticks_left > 0) kw_idle_ticks_left--;

    /* Both end without a command. A rewrite then replaces the append-only file, and a pause releases its writes. */
    bool may_be_rewriting = rm.GetContextFlags(kw_context) & RM_HAS_CHILD;
    bool is_paused = rm.AvoidReplicaTraffic();
    if (may_be_rewriting || is_paused) kw_idle_interrupt();
}

struct kw_replication_info kw_idle_read_replication(bool as_replica) {
    if (!kw_idle_is_reached()) return kw_server_info_replication(as_replica);

    uint64_t now_ms = kw_server_clock_with_suspend_ms();
    if (now_ms >= reading.expires_ms || as_replica != reading.as_replica) {
        reading.info = kw_server_info_replication(as_replica);
        reading.as_replica = as_replica;
        reading.expires_ms = now_ms + READING_MS;
    }
    return reading.info;
}
