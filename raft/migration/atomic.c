/*
 * POLL: drives the atomic slot migration of Valkey 9 (CLUSTER MIGRATESLOTS). The source forks, sends a snapshot and
 * the later changes, then transfers ownership atomically. Clients are not redirected, and large keys do not block.
 *
 * This step is stateless. It polls the nodes for a running job and for the window's owner, and starts a job if the
 * source still owns the window. A new leader or primary therefore resumes in the same way.
 */
#include <hiredis/hiredis.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "cluster/redis_reply.h"
#include "raft/migration/internal.h"

enum { FIRST_VERSION = 9, ATTEMPTS_MAX = 5 };

static bool supports_atomic(const struct kw_probe *probe) {
    return probe && strtol(probe->info.valkey, NULL, 10) >= FIRST_VERSION;
}

bool kw_migration_can_be_atomic(const struct kw_migration *mig) {
    return mig->atomic_state.attempts < ATTEMPTS_MAX && supports_atomic(kw_migration_probe(mig, &mig->from)) &&
           supports_atomic(kw_migration_probe(mig, &mig->to));
}

static void start_job(struct kw_migration *mig) {
    const struct kw_slot_set *window = &mig->op.window;
    struct kw_migration_call call = {0};
    if (!kw_migration_can_be_atomic(mig)) {
        kw_log(KW_LOG_NOTICE, "migration: Atomic slot migration failed, so keys are migrated individually instead. "
                              "Check `CLUSTER GETSLOTMIGRATIONS` and 'primaryauth' on the nodes.");
        mig->progress.atomic_failed = true;
        return;
    }
    mig->atomic_state.attempts++;
    kw_migration_call_text(&call, "CLUSTER");
    kw_migration_call_text(&call, "MIGRATESLOTS");
    kw_migration_call_text(&call, "SLOTSRANGE");
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        kw_migration_call_number(&call, slot);
        while (slot + 1 < KW_SLOT_COUNT && kw_slot_set_has(window, slot + 1)) slot++;
        kw_migration_call_number(&call, slot);
    }
    kw_migration_call_text(&call, "NODE");
    kw_migration_call_text(&call, mig->to.id);
    kw_migration_send_call(mig, &mig->from, &call, kw_migration_expect_success);
}

/* Sets `owns` if the node claims the window. Returns false if the reply is invalid or not from a primary. */
static bool read_owner(const struct kw_migration_peer *peer, const redisReply *reply, bool *owns) {
    struct kw_topo_view *view = kw_migration_parse_view(reply);
    if (!view) return false;
    const char *owner = kw_topo_view_owner(view, kw_slot_set_last(&peer->migration->op.window));
    bool primary = kw_topo_view_self_primary(view);
    *owns = owner && strcmp(owner, peer->id) == 0;
    kw_topo_view_free(view);
    return primary;
}

static void on_target(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool taken = false, ok = mig->op.step == KW_MIGRATION_ATOMIC && read_owner(&mig->to, reply, &taken);
    if (ok && !mig->atomic_state.source_owns) {
        mig->atomic_state.attempts = 0;
        mig->progress.empty = true;
        mig->progress.claimed = mig->progress.notified = taken;
    } else if (ok && !taken) {
        start_job(mig);
    }
    kw_migration_reply_done(mig, ok);
}

static void on_source(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = mig->op.step == KW_MIGRATION_ATOMIC && read_owner(&mig->from, reply, &mig->atomic_state.source_owns);
    if (ok) kw_migration_command(mig, &mig->to, on_target, "CLUSTER NODES");
    kw_migration_reply_done(mig, ok);
}

static bool is_job_running(const redisReply *job) {
    const redisReply *state = kw_redis_map_get(job, "state");
    return !kw_redis_text_is(state, "success") && !kw_redis_text_is(state, "failed") &&
           !kw_redis_text_is(state, "cancelled");
}

/* An error means that an older server was promoted, so no job is running there. */
static void on_jobs(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool running = false;
    for (size_t i = 0; reply && i < reply->elements; i++) running |= is_job_running(reply->element[i]);
    if (reply && !running) kw_migration_command(mig, &mig->from, on_source, "CLUSTER NODES");
    kw_migration_reply_done(mig, reply != NULL);
}

void kw_migration_poll_atomic(struct kw_migration *mig) {
    kw_migration_command(mig, &mig->from, on_jobs, "CLUSTER GETSLOTMIGRATIONS");
}
