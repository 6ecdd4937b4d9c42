/*
 * Sends the commands of one step to the Redis nodes, and collects their replies. A reply handler may send further
 * commands. The step ends with its last reply, in one of three ways:
 *
 *   - It has achieved its goal, and the planner chooses the next one.
 *   - A handler has cleared `step_achieved`. The nodes are in a known state, so the planner usually repeats the step.
 *   - A handler has returned false, which clears `step_ok`. The state is unknown, so the window restarts.
 */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "base/secret.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"
#include "meta/migration/internal.h"

enum {
    COMMAND_SIZE = 128,
    TRANSFER_BYTES_PER_MS = 4096, /* the slowest rate at which a large command meets its deadline */
    ERROR_LEN_MAX = 200,          /* bytes of an error reply */
};

/* ---- the start and the end of a step */

void kw_migration_step_run(struct kw_migration *mig, kw_migration_step_fn *send, kw_migration_step_fn *on_end) {
    KW_ASSERT(mig->busy && mig->waiting == 0);
    mig->step_ok = true;
    mig->step_achieved = true;
    mig->step_rejected = false;
    mig->step_halted = false;
    mig->on_step_end = on_end;

    /* The sending counts as one reply, so that a step without commands ends too. */
    mig->waiting = 1;
    mig->task.refs++;

    kw_control_link_cork(mig->from.link, true);
    kw_control_link_cork(mig->to.link, true);
    send(mig);
    kw_control_link_cork(mig->from.link, false);
    kw_control_link_cork(mig->to.link, false);
    kw_migration_step_reply_done(mig, true);
}

bool kw_migration_step_can_continue(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return !mig->task.closing && peer->link && kw_migration_probe(mig, peer);
}

bool kw_migration_step_can_continue_both(const struct kw_migration *mig) {
    return kw_migration_step_can_continue(mig, &mig->from) && kw_migration_step_can_continue(mig, &mig->to);
}

bool kw_migration_step_require_peer(struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (kw_migration_step_can_continue(mig, peer)) return true;
    mig->step_ok = false;
    return false;
}

void kw_migration_step_expect_reply(struct kw_migration *mig) {
    KW_ASSERT(mig->waiting > 0);
    mig->task.refs++;
    mig->waiting++;
}

static void run_after_replies(struct kw_migration *mig) {
    kw_migration_step_fn *next = mig->after_replies;
    if (!next) return;
    mig->after_replies = NULL;

    if (!kw_migration_step_can_continue_both(mig)) mig->step_ok = false;
    if (mig->step_ok) next(mig);
}

void kw_migration_step_reply_done(struct kw_migration *mig, bool ok) {
    KW_ASSERT(mig->waiting > 0);
    if (!ok) mig->step_ok = false;
    if (mig->waiting == 1) run_after_replies(mig); /* it may send more commands */

    mig->waiting--;
    if (mig->waiting == 0 && !mig->task.closing) mig->on_step_end(mig);
    kw_task_unref(&mig->task);
}

void kw_migration_step_record_work(struct kw_migration *mig, unsigned keys) {
    if (kw_migration_window_must_hurry(mig)) kw_pace_hurry(&mig->pace);
    kw_pace_record_batch(&mig->pace, &mig->options.settings->migration, keys, mig->step_started_us, kw_clock_us());
}

/* ---- errors */

void kw_migration_step_record_stall(struct kw_migration *mig, bool rejected, const char *reason) {
    struct kw_migration_stall *stall = &mig->stall;
    stall->last_ms = kw_clock_ms();
    if (!stall->first_ms) stall->first_ms = stall->last_ms;
    stall->rejected = rejected;
    snprintf(stall->reason, sizeof(stall->reason), "%s", reason);
}

/* Keeps the first error of a step, because later ones are usually its consequence. */
static void record_rejection(struct kw_migration *mig, const redisReply *error, bool is_transient) {
    if (mig->step_rejected || mig->task.closing) return;

    /* The source reports a timeout of MIGRATE, but the slow node is the target. */
    bool timed_out = strstr(error->str, "timeout reading");
    const struct kw_migration_peer *peer = timed_out ? &mig->to : mig->replying;
    if (!peer) return;
    const struct kw_probe *probe = kw_migration_probe(mig, peer);
    if (!probe) return;

    bool is_slow = timed_out || mig->is_late;
    int error_len = (int)kw_secret_error_len(error->str, strnlen(error->str, ERROR_LEN_MAX));
    char reason[sizeof(mig->stall.reason)];
    snprintf(reason, sizeof(reason), "node %s:%u %s (%.*s)", probe->host, probe->port,
             is_slow ? "responds too slowly" : "rejected a step", error_len, error->str);

    bool needs_operator = !is_transient && !is_slow;
    mig->step_rejected = true;
    kw_migration_step_record_stall(mig, needs_operator, reason);
}

/* Records an error that is routine, and so is not logged. */
static void record_wait(struct kw_migration *mig, const char *reason) {
    mig->step_rejected = true;
    kw_migration_step_record_stall(mig, false, reason);
}

/* A node that is always busy would otherwise miss every deadline, and the keys of a locked batch would stay locked. */
void kw_migration_step_extend_deadlines(struct kw_migration *mig) {
    if (mig->expire_ms < KW_MIGRATION_EXPIRE_MAX_MS) mig->expire_ms *= 2;
    KW_ASSERT(mig->expire_ms <= KW_MIGRATION_EXPIRE_MAX_MS); /* a new leader waits only that long */
}

bool kw_migration_step_check_reply(struct kw_migration *mig, const redisReply *reply) {
    static struct kw_log_limit limit;
    if (!reply) return false;
    if (reply->type != REDIS_REPLY_ERROR) return true;
    if (strstr(reply->str, "already the owner")) return true; /* the change was already made */

    bool lacks_lease = kw_module_lacks_lease(reply->str, reply->len);
    if (!lacks_lease && kw_module_is_rejection(reply->str)) {
        record_wait(mig, KW_MIGRATION_LOCKED_REASON);
        return false;
    }
    if (kw_redis_reply_is_error(reply, "NOREPLICAS")) {
        kw_migration_replicas_disconnect_lost(mig, mig->replying);
        record_wait(mig, KW_MIGRATION_REPLICA_REASON);
        return false;
    }

    mig->is_late = kw_redis_reply_is_error(reply, KW_TOO_LATE);
    if (mig->is_late || kw_redis_reply_is_error(reply, "IOERR")) kw_migration_step_extend_deadlines(mig);
    kw_log_limited(&limit, KW_LOG_NOTICE, "migration: A Redis node rejected a step: %.150s", reply->str);
    record_rejection(mig, reply, lacks_lease);
    return false;
}

bool kw_migration_step_check_type(struct kw_migration *mig, const redisReply *reply, int type) {
    if (!kw_migration_step_check_reply(mig, reply)) return false;
    return reply->type == type;
}

bool kw_migration_step_check_fields(struct kw_migration *mig, const redisReply *reply, size_t count) {
    if (!kw_migration_step_check_type(mig, reply, REDIS_REPLY_ARRAY)) return false;
    return reply->elements == count;
}

bool kw_migration_step_ignore_error(struct kw_migration *mig KW_UNUSED, const redisReply *reply) {
    return reply != NULL;
}

/* ---- commands */

/* Remembers the recipient of a command, so that an error can name the node. */
struct sent_command {
    struct kw_migration_peer *peer;
    kw_migration_reply_fn *on_reply;

    /* Only for a native command, which is one that has its deadline in a tag. */
    struct kw_node_command copy;        /* owned */
    struct kw_control_link *link;       /* borrowed; valid if there is a reply */
    unsigned expire_ms, timely_replies; /* those of the migration when it was sent */
};

static void send_native_on(struct kw_control_link *link, struct kw_migration_peer *peer, struct kw_node_command *call,
                           kw_migration_reply_fn *fn);

/*
 * A late script has done nothing, so only its step is repeated. After a restart of the window, a busy node would have
 * to meet many deadlines in a row.
 */
static bool repeats_late_step(const struct kw_migration *mig) {
    if (!mig->is_late) return false;
    if (mig->parts.is_active) return false; /* the handlers in parts.c decide this themselves */

    switch (mig->step.action) {
    case KW_MIGRATION_MEASURE: return mig->progress.ready; /* its first round only chooses the method */
    case KW_MIGRATION_ACCEPT:
    case KW_MIGRATION_LOCK:
    case KW_MIGRATION_INSTALL:
    case KW_MIGRATION_SEND:
    case KW_MIGRATION_FORGET:
    case KW_MIGRATION_UNLOCK:
    case KW_MIGRATION_CONFIRM:
    case KW_MIGRATION_CLEAR: return true;
    default: return false;
    }
}

/*
 * A window's SETSLOT commands share one deadline, and each may wait for the disk or the replicas. If the step started
 * over, the same ones could be late every time. A late one is therefore sent again, as long as others succeed or the
 * deadline can grow. That must not reach a node that was late because it was frozen, and has been replaced.
 */
static bool resend_late_command(struct kw_migration *mig, struct sent_command *sent) {
    if (!mig->step_ok || !kw_migration_step_can_continue(mig, sent->peer)) return false;

    bool was_reset = mig->progress.quiet_ms * 1000 > mig->step_started_us; /* as at each start and end of a failover */
    if (was_reset) return false;

    if (mig->timely_replies == sent->timely_replies) {
        if (sent->expire_ms == KW_MIGRATION_EXPIRE_MAX_MS) return false;
        if (sent->expire_ms == mig->expire_ms) kw_migration_step_extend_deadlines(mig);
    }
    send_native_on(sent->link, sent->peer, &sent->copy, sent->on_reply);
    return true;
}

static void on_command_reply(void *ctx, const redisReply *reply) {
    struct sent_command sent = *(struct sent_command *)ctx;
    kw_free(ctx);
    struct kw_migration *mig = sent.peer->migration;
    mig->replying = sent.peer;
    mig->is_late = false;

    bool is_resent = false;
    if (sent.copy.count > 0 && kw_redis_reply_is_error(reply, KW_TOO_LATE)) {
        is_resent = resend_late_command(mig, &sent);
    } else if (sent.copy.count > 0) {
        mig->timely_replies++;
    }
    kw_node_command_deinit(&sent.copy);

    bool ok = is_resent || sent.on_reply(mig, reply);
    if (!ok && repeats_late_step(mig)) {
        mig->step_achieved = false;
        ok = true;
    }
    kw_migration_step_reply_done(mig, ok);
}

/*
 * Once the leader has lacked its authority, the step sends nothing more. Otherwise:
 *
 *   1. The leader reads that a batch is unsent, and is paused before it repairs the target.
 *   2. Its successor moves that batch, so only the target has the keys.
 *   3. The first leader resumes, and its reply handler sends the repair, which deletes them.
 */
static void send_on(struct kw_control_link *link, struct kw_migration_peer *peer, struct kw_node_command *call,
                    kw_migration_reply_fn *fn) {
    struct kw_migration *mig = peer->migration;
    if (mig->step_halted) {
        kw_node_command_deinit(call);
        return;
    }
    struct sent_command *sent = kw_calloc(1, sizeof(*sent));
    *sent = (struct sent_command){
        .peer = peer, .on_reply = fn, .link = link, .expire_ms = mig->expire_ms, .timely_replies = mig->timely_replies};
    if (call->deadline_us) kw_node_command_append(&sent->copy, call);
    int err = kw_node_command_send(call, kw_migration_authority(mig), link, on_command_reply, sent);
    if (err == 0) {
        kw_migration_step_expect_reply(mig);
        return;
    }
    kw_node_command_deinit(&sent->copy);
    kw_free(sent);
    mig->step_ok = false;
    mig->step_halted = err == KW_ENOTLEADER;
}

void kw_migration_step_send(struct kw_migration *mig, struct kw_migration_peer *peer, struct kw_node_command *call,
                            kw_migration_reply_fn *fn) {
    KW_ASSERT(peer->migration == mig && fn);
    send_on(peer->link, peer, call, fn);
}

static void send_native_on(struct kw_control_link *link, struct kw_migration_peer *peer, struct kw_node_command *call,
                           kw_migration_reply_fn *fn) {
    const struct kw_migration *mig = peer->migration;
    unsigned expire_ms = mig->expire_ms + (unsigned)(call->bytes.len / TRANSFER_BYTES_PER_MS);

    /*
     * Clients wait for ACCEPT, so its last attempt gets nearly all of the command's timeout. No leader waits out that
     * extra time. The window must be completed anyway, and the target then rejects an import of its own slots.
     */
    bool is_last_accept = mig->step.action == KW_MIGRATION_ACCEPT && mig->expire_ms == KW_MIGRATION_EXPIRE_MAX_MS;
    if (is_last_accept) expire_ms += KW_MIGRATION_EXPIRE_MAX_MS;

    call->deadline_us =
        kw_authority_tag_deadline_us(kw_migration_authority(mig), kw_migration_probe(mig, peer), expire_ms);
    send_on(link, peer, call, fn);
}

void kw_migration_step_send_native(struct kw_migration *mig, struct kw_migration_peer *peer,
                                   struct kw_node_command *call, kw_migration_reply_fn *fn) {
    KW_ASSERT(peer->migration == mig && fn);
    send_native_on(peer->link, peer, call, fn);
}

void kw_migration_step_send_asking(struct kw_migration *mig, struct kw_node_command *call, kw_migration_reply_fn *fn) {
    kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "ASKING");
    kw_migration_step_send(mig, &mig->to, call, fn);
}

void kw_migration_step_command(struct kw_migration *mig, struct kw_migration_peer *peer, kw_migration_reply_fn *fn,
                               const char *format, ...) {
    char text[COMMAND_SIZE];
    struct kw_node_command call = {0};
    va_list values;
    va_start(values, format);
    int len = vsnprintf(text, sizeof(text), format, values);
    va_end(values);
    KW_ASSERT(len > 0 && len < COMMAND_SIZE);
    kw_node_command_words(&call, "%s", text);
    kw_migration_step_send(mig, peer, &call, fn);
}

/* ---- slots */

static void cork_setslot_connections(struct kw_migration_peer *peer, bool is_corked) {
    for (unsigned i = 0; i < KW_MIGRATION_SETSLOT_CONNECTIONS; i++)
        kw_control_link_cork(peer->setslot_connections[i], is_corked);
}

void kw_migration_step_set_slots_with(struct kw_migration *mig, struct kw_migration_peer *peer,
                                      const struct kw_slot_set *slots, const char *state, const char *id,
                                      kw_migration_reply_fn *fn) {
    bool is_parallel = peer->setslot_connections[0] != NULL;
    unsigned count = 0;
    if (kw_slot_set_count(slots) > 0) kw_migration_replicas_sample_traffic(mig, peer);

    if (is_parallel) cork_setslot_connections(peer, true);
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) {
        struct kw_control_link *link = peer->setslot_connections[count++ % KW_MIGRATION_SETSLOT_CONNECTIONS];
        if (!is_parallel || !kw_control_link_is_up(link)) link = peer->link;

        struct kw_node_command call = {0};
        kw_node_command_words(&call, "CLUSTER SETSLOT %u %s %s", slot, state, id);
        send_native_on(link, peer, &call, fn);
    }
    if (is_parallel) cork_setslot_connections(peer, false);
}

void kw_migration_step_set_slots(struct kw_migration *mig, struct kw_migration_peer *peer,
                                 const struct kw_slot_set *slots, const char *state, const char *id) {
    kw_migration_step_set_slots_with(mig, peer, slots, state, id, kw_migration_step_check_reply);
}

void kw_migration_step_unmark(struct kw_migration *mig, struct kw_migration_peer *peer, unsigned slot) {
    struct kw_node_command call = {0};
    kw_node_command_words(&call, "CLUSTER SETSLOT %u STABLE", slot);
    kw_migration_step_send_native(mig, peer, &call, kw_migration_step_check_reply);
}

struct kw_topology_view *kw_migration_step_parse_view(const redisReply *reply) {
    if (!kw_redis_reply_is(reply, REDIS_REPLY_STRING)) return NULL;
    struct kw_topology_view *view = NULL;
    int err = kw_topology_view_parse(&view, reply->str, reply->len, "127.0.0.1");
    return err ? NULL : view;
}

/* ---- scripts */

struct kw_node_command kw_migration_step_script(struct kw_migration *mig, struct kw_migration_peer *peer,
                                                const char *script, unsigned extra_ms) {
    const struct kw_probe *node = kw_migration_probe(mig, peer);
    struct kw_node_command call = {0};
    struct kw_str text = {0};
    KW_ASSERT(node);

    kw_node_command_text(&call, "EVAL");
    kw_str_append_text(&text, kw_lua_migration_enter);
    kw_str_append_text(&text, script);
    kw_node_command_arg(&call, text.data, text.len);
    kw_str_deinit(&text);

    long long deadline_us = kw_authority_deadline_us(kw_migration_authority(mig), node, mig->expire_ms + extra_ms);
    kw_node_command_words(&call, "0 %lld", deadline_us);
    return call;
}

struct kw_node_command kw_migration_step_backup_script(struct kw_migration *mig, struct kw_migration_peer *peer,
                                                       const char *script) {
    struct kw_node_command call = kw_migration_step_script(mig, peer, script, 0);
    if (!mig->backup_key[0]) kw_migration_op_backup_key(mig->backup_key, kw_slot_set_next(&mig->op.window, 0));
    kw_node_command_text(&call, mig->backup_key);
    return call;
}

void kw_migration_step_append_slots(struct kw_node_command *call, const struct kw_slot_set *slots) {
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1))
        kw_node_command_number(call, slot);
}
