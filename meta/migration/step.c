/*
 * Executes migration steps on the Redis nodes. A step fans out one or more commands, and its progress is recorded once
 * all of them have succeeded. A failure restarts the window, unless a script was merely late.
 */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/secret.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"
#include "meta/failover/policy.h"
#include "meta/migration/internal.h"

enum {
    COMMAND_SIZE = 128,
    WAIT_MS = 500,
    RETRY_MS = 20,
    SETTLE_POLL_MS = 5,
    LOCKED_MS = 2,           /* a transaction holds its locks for about this long */
    UNMARK_MS = 500,         /* of waiting for locks, before the rest of the window is unmarked */
    SILENT_MS = 1500,        /* a healthy replica reports its offset every second */
    ERROR_LEN_MAX = 200,     /* bytes of an error reply */
    SETTLE_TIMEOUT_MS = 5000 /* after this, stop waiting for replicas to learn the new owner */
};

static const char locked_reason[] =
    "a cross-slot operation holds a lock in one of the slots (see `keyway-cli transactions list`)";

/* ---- lost replicas */

static bool is_replica_of(const struct kw_map *map, unsigned node, const struct kw_migration_peer *peer) {
    int primary = map->nodes[node].primary_index;
    return !map->nodes[node].primary && primary >= 0 && strcmp(map->nodes[primary].id, peer->id) == 0;
}

long long kw_migration_step_count_replicas(const struct kw_migration *mig, const struct kw_migration_peer *peer,
                                           bool only_members) {
    const struct kw_map *map = kw_migration_map(mig);
    long long count = 0;
    for (unsigned i = 0; i < map->node_count; i++)
        count += is_replica_of(map, i, peer) && (!only_members || map->nodes[i].sync != KW_SYNC_OUT);
    return count;
}

/* Counts the silent replicas outside the in-sync set. One that hangs on a live host may still return. */
static long long count_lost(const struct kw_migration *mig, const struct kw_migration_peer *peer, bool with_hung) {
    const struct kw_map *map = kw_migration_map(mig);
    long long count = 0;
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        if (!is_replica_of(map, i, peer) || node->sync != KW_SYNC_OUT) continue;
        const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, node->id);
        bool is_silent = probe && (probe->health == KW_HEALTH_UNRESPONSIVE || probe->health == KW_HEALTH_GONE);
        count += is_silent && (with_hung || !probe->busy || node->failed);
    }
    return count;
}

/*
 * Returns true if a wait for a replica outside the in-sync set protects keys: those that have yet to leave the source
 * would have too few copies. Transactions and scripts wait for an open window, so automatic migrations never wait.
 */
static bool needs_laggard(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    bool has_keys_left = mig->op.step != KW_MIGRATION_CLAIM && !mig->progress.empty;
    long long members = kw_migration_step_count_replicas(mig, peer, true), lost = count_lost(mig, peer, false);
    return peer == &mig->to && mig->op.reason == KW_MIGRATION_REQUESTED && has_keys_left &&
           (members == 0 || members < kw_failover_policy_weakest_durability(kw_migration_state(mig))) &&
           (lost == 0 || members + lost < kw_migration_step_count_replicas(mig, peer, false));
}

/* Closes the connections that have sent nothing since the previous list. One that is syncing has not run REPLCONF. */
static void on_replica_links(void *ctx, const redisReply *reply) {
    struct kw_migration_peer *peer = ctx;
    struct kw_migration *mig = peer->migration;
    struct kw_str before = peer->traffic;
    peer->traffic = (struct kw_str){0};
    for (struct kw_arg rest = kw_arg_of(kw_redis_reply_string(reply)); rest.len > 0 && !mig->task.closing;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        const char *bytes = memmem(line.data, line.len, " tot-net-in=", strlen(" tot-net-in="));
        if (!bytes || !memmem(line.data, line.len, " cmd=replconf ", strlen(" cmd=replconf "))) continue;
        char id[24];
        snprintf(id, sizeof(id), "%lld", strtoll(line.data + strlen("id="), NULL, 10));
        size_t at = peer->traffic.len;
        kw_str_printf(&peer->traffic, "<%s %lld>", id, strtoll(strchr(bytes, '=') + 1, NULL, 10));
        const char *argv[] = {"CLIENT", "KILL", "ID", id};
        if (before.len && memmem(before.data, before.len, peer->traffic.data + at, peer->traffic.len - at))
            (void)kw_failover_node_command(mig->options.failover, peer->id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
    }
    peer->is_listing = false;
    peer->listed_ms = kw_clock_ms();
    kw_str_deinit(&before);
    kw_task_unref(&mig->task);
}

/*
 * Valkey's SETSLOT fails until every connected replica confirms it, and a dead one stays until 'repl-timeout'. The
 * connections have no node IDs, so their traffic before the command is compared with that after it has failed. This
 * uses the prober's link, because each further SETSLOT blocks the migration's own.
 */
static void list_replica_links(struct kw_migration *mig, struct kw_migration_peer *peer, bool has_failed) {
    if (mig->task.closing || peer->is_listing || !kw_migration_is_valkey(mig, peer)) return;
    if (!has_failed)
        kw_str_clear(&peer->traffic);
    else if (kw_clock_ms() - peer->listed_ms < SILENT_MS || !count_lost(mig, peer, true) || needs_laggard(mig, peer))
        return;
    const char *argv[] = {"CLIENT", "LIST", "TYPE", "replica"};
    if (kw_failover_node_read(mig->options.failover, peer->id, on_replica_links, peer, KW_ARRAY_LEN(argv), argv))
        return;
    peer->is_listing = true;
    mig->task.refs++;
}

/* ---- step completion */

void kw_migration_step_record_work(struct kw_migration *mig, unsigned keys) {
    if (kw_migration_window_must_hurry(mig)) kw_pace_hurry(&mig->pace);
    kw_pace_record_batch(&mig->pace, &mig->options.settings->migration, keys, mig->step_started_us, kw_clock_us());
}

void kw_migration_step_record_stall(struct kw_migration *mig, bool rejected, const char *reason) {
    struct kw_migration_stall *stall = &mig->stall;
    stall->last_ms = kw_clock_ms();
    if (!stall->first_ms) stall->first_ms = stall->last_ms;
    stall->rejected = rejected;
    snprintf(stall->reason, sizeof(stall->reason), "%s", reason);
}

/* Records the progress of a step whose commands all succeeded. */
static void record_progress(struct kw_migration *mig) {
    struct kw_migration_progress *progress = &mig->progress;
    enum kw_migration_action action = mig->step.action;
    unsigned pause_ms = 0;
    switch (mig->parts.is_active ? KW_MIGRATION_COPY : action) {
    case KW_MIGRATION_STAGE:
        *progress = (struct kw_migration_progress){progress->quiet_ms, .staged = true, .copy = mig->parts.outcome};
        break;
    case KW_MIGRATION_COPY:
        kw_migration_plan_advance_copy(progress, action, mig->parts.outcome);
        if (mig->stall.first_ms) pause_ms = LOCKED_MS;
        break;
    case KW_MIGRATION_UNSTAGE: progress->unstaged = true; break;
    case KW_MIGRATION_DISCARD:
        progress->discarding = true;
        progress->discarded = mig->confirmed;
        break;
    case KW_MIGRATION_MEASURE:
        if (progress->ready) break;
        kw_migration_step_record_stall(mig, false, "the target primary does not report cluster_state:ok");
        pause_ms = RETRY_MS;
        break;
    case KW_MIGRATION_BEGIN:
        kw_migration_plan_advance(progress, action);
        if (mig->has_failed_batch) progress->batch = KW_BATCH_SENT;
        if (mig->parts.slot >= 0 && !mig->parts.has_failed &&
            kw_slot_set_has(&mig->op.window, (unsigned)mig->parts.slot))
            progress->copy = KW_COPY_RUNNING;
        progress->has_small_copies = progress->copy == KW_COPY_RUNNING;
        break;
    case KW_MIGRATION_MARK:
        if (mig->confirmed) {
            kw_migration_plan_advance(progress, action);
            break;
        }
        kw_migration_step_record_stall(mig, false, locked_reason);
        pause_ms = LOCKED_MS;
        break;
    case KW_MIGRATION_ACCEPT:
    case KW_MIGRATION_LOCK:
    case KW_MIGRATION_INSTALL:
    case KW_MIGRATION_SEND:
    case KW_MIGRATION_FORGET:
    case KW_MIGRATION_UNLOCK:
    case KW_MIGRATION_CONFIRM:
        if (!mig->confirmed) break;
        kw_migration_plan_advance(progress, action);
        if (action == KW_MIGRATION_ACCEPT) kw_node_command_deinit(&mig->repairs);
        if (action == KW_MIGRATION_UNLOCK) progress->unconfirmed |= mig->to.lagging_ms != 0;
        break;
    case KW_MIGRATION_POLL: pause_ms = kw_migration_atomic_poll_delay_ms(mig); break;
    case KW_MIGRATION_TAKE: progress->claimed = true; break;
    case KW_MIGRATION_NOTIFY: progress->notified = true; break;
    case KW_MIGRATION_SETTLE:
        progress->settled = mig->confirmed;
        if (mig->confirmed) break;
        kw_migration_step_record_stall(mig, false, "the nodes do not agree on the new owner of some slots");
        pause_ms = SETTLE_POLL_MS;
        break;
    default: break; /* the other steps record their own progress */
    }
    kw_migration_finish_step(mig, pause_ms);
}

static void reply_done(struct kw_migration *mig, bool ok) {
    KW_ASSERT(mig->waiting > 0);
    mig->step_ok = mig->step_ok && ok;
    void (*next)(struct kw_migration *) = mig->waiting == 1 ? mig->after_replies : NULL;
    if (next) {
        mig->after_replies = NULL;
        mig->step_ok = mig->step_ok && kw_migration_step_can_continue(mig, &mig->from) &&
                       kw_migration_step_can_continue(mig, &mig->to);
        if (mig->step_ok) next(mig);
    }
    bool finished = --mig->waiting == 0 && !mig->task.closing;
    if (finished && mig->step_ok) {
        record_progress(mig);
    } else if (finished) {
        const char *reason = mig->step_halted ? KW_MIGRATION_QUORUM_REASON : "a primary did not respond as expected";
        if (!mig->step_rejected) kw_migration_step_record_stall(mig, false, reason);
        kw_migration_reset_progress(mig);
        kw_migration_finish_step(mig, RETRY_MS);
    }
    kw_task_unref(&mig->task);
}

/* Keeps the first error of a step, because later ones are usually its consequence. */
static void record_rejection(struct kw_migration *mig, const redisReply *error, bool is_transient) {
    bool timed_out = strstr(error->str, "timeout reading"), is_slow = timed_out || mig->is_late;
    const struct kw_migration_peer *peer = timed_out ? &mig->to : mig->replying; /* MIGRATE waits for the target */
    const struct kw_probe *probe = mig->task.closing || !peer ? NULL : kw_migration_probe(mig, peer);
    char reason[sizeof(mig->stall.reason)];
    if (!probe || mig->step_rejected) return;
    snprintf(reason, sizeof(reason), "node %s:%u %s (%.*s)", probe->host, probe->port,
             is_slow ? "responds too slowly" : "rejected a step",
             (int)kw_secret_error_len(error->str, strnlen(error->str, ERROR_LEN_MAX)), error->str);
    mig->step_rejected = true;
    kw_migration_step_record_stall(mig, !is_transient && !is_slow, reason);
}

/* A node that is always busy would otherwise miss every deadline, and the keys of a locked batch would stay locked. */
static void extend_expiry(struct kw_migration *mig) {
    if (mig->expire_ms < KW_MIGRATION_EXPIRE_MAX_MS) mig->expire_ms *= 2;
}

bool kw_migration_step_check_reply(struct kw_migration *mig, const redisReply *reply) {
    static struct kw_log_limit limit;
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ERROR)) return reply != NULL;
    if (strstr(reply->str, "already the owner")) return true; /* the change was already made */
    bool lacks_lease = kw_module_lacks_lease(reply->str, reply->len);
    bool is_locked = !lacks_lease && kw_module_is_rejection(reply->str);
    if (is_locked || kw_redis_reply_is_error(reply, "NOREPLICAS")) {
        if (!is_locked) list_replica_links(mig, mig->replying, true);
        mig->step_rejected = true;
        kw_migration_step_record_stall(mig, false, is_locked ? locked_reason : KW_MIGRATION_REPLICA_REASON);
        return false;
    }
    mig->is_late = kw_redis_reply_is_error(reply, "ERR too late");
    if (mig->is_late || kw_redis_reply_is_error(reply, "IOERR")) extend_expiry(mig);
    kw_log_limited(&limit, KW_LOG_NOTICE, "migration: A Redis node rejected a step: %.150s", reply->str);
    record_rejection(mig, reply, lacks_lease);
    return false;
}

bool kw_migration_step_ignore_error(struct kw_migration *mig KW_UNUSED, const redisReply *reply) {
    return reply != NULL;
}

static void expect_reply(struct kw_migration *mig) {
    KW_ASSERT(mig->waiting > 0);
    mig->task.refs++;
    mig->waiting++;
}

/* Remembers the recipient of a command, so that an error can name the node. */
struct sent_command {
    struct kw_migration_peer *peer;
    kw_migration_reply_fn *on_reply;
};

/*
 * A late script has done nothing, so only its step is repeated. After a restart of the window, a busy node would have
 * to meet many deadlines in a row.
 */
static void on_command_reply(void *ctx, const redisReply *reply) {
    struct sent_command sent = *(struct sent_command *)ctx;
    kw_free(ctx);
    struct kw_migration *mig = sent.peer->migration;
    mig->replying = sent.peer;
    mig->is_late = false;
    bool ok = sent.on_reply(mig, reply);
    bool repeats = !ok && mig->is_late && !mig->parts.is_active && mig->step.action >= KW_MIGRATION_ACCEPT &&
                   mig->step.action <= KW_MIGRATION_CLEAR;
    if (repeats) mig->confirmed = false;
    reply_done(mig, ok || repeats);
}

static void send_on(struct kw_control_link *link, struct kw_migration_peer *peer, struct kw_node_command *call,
                    kw_migration_reply_fn *fn) {
    struct kw_migration *mig = peer->migration;
    if (mig->step_halted) {
        kw_node_command_deinit(call);
        return;
    }
    struct sent_command *sent = kw_calloc(1, sizeof(*sent));
    *sent = (struct sent_command){peer, fn};
    int err = kw_node_command_send(call, kw_migration_authority(mig), link, on_command_reply, sent);
    if (err == 0) {
        expect_reply(mig);
        return;
    }
    kw_free(sent);
    mig->step_ok = false;
    mig->step_halted = err == KW_ENOTLEADER;
}

void kw_migration_step_send(struct kw_migration *mig, struct kw_migration_peer *peer, struct kw_node_command *call,
                            kw_migration_reply_fn *fn) {
    KW_ASSERT(peer->migration == mig && fn);
    send_on(peer->link, peer, call, fn);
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

/* ---- helpers for all steps */

static void set_slots(struct kw_migration *mig, struct kw_migration_peer *peer, const struct kw_slot_set *slots,
                      const char *state, const char *id, kw_migration_reply_fn *fn) {
    bool is_parallel = peer->setslot_connections[0] && mig->op.step != KW_MIGRATION_ATOMIC;
    unsigned count = 0;
    if (kw_slot_set_count(slots) > 0) list_replica_links(mig, peer, false);
    for (unsigned i = 0; is_parallel && i < KW_MIGRATION_SETSLOT_CONNECTIONS; i++)
        kw_control_link_cork(peer->setslot_connections[i], true);
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) {
        struct kw_control_link *connection = peer->setslot_connections[count++ % KW_MIGRATION_SETSLOT_CONNECTIONS];
        struct kw_node_command call = {0};
        kw_node_command_words(&call, "CLUSTER SETSLOT %u %s %s", slot, state, id);
        send_on(is_parallel && kw_control_link_is_up(connection) ? connection : peer->link, peer, &call, fn);
    }
    for (unsigned i = 0; is_parallel && i < KW_MIGRATION_SETSLOT_CONNECTIONS; i++)
        kw_control_link_cork(peer->setslot_connections[i], false);
}

void kw_migration_step_set_slots(struct kw_migration *mig, struct kw_migration_peer *peer,
                                 const struct kw_slot_set *slots, const char *state, const char *id) {
    set_slots(mig, peer, slots, state, id, kw_migration_step_check_reply);
}

struct kw_topology_view *kw_migration_step_parse_view(const redisReply *reply) {
    struct kw_topology_view *view = NULL;
    bool text = reply && reply->type == REDIS_REPLY_STRING;
    return text && kw_topology_view_parse(&view, reply->str, reply->len, "127.0.0.1") == 0 ? view : NULL;
}

struct kw_node_command kw_migration_step_script(struct kw_migration *mig, struct kw_migration_peer *peer,
                                                const char *script, unsigned extra_ms) {
    const struct kw_probe *node = kw_migration_probe(mig, peer);
    struct kw_node_command call = {0};
    struct kw_str text = {0};
    KW_ASSERT(node);
    /* A node that has paused writes postpones EVAL. */
    kw_node_command_text(&call, script == kw_lua_migration_atomic ? "EVAL_RO" : "EVAL");
    if (node->info.has_module && script != kw_lua_migration_atomic) kw_str_append_text(&text, kw_lua_migration_enter);
    kw_str_append_text(&text, script);
    kw_node_command_arg(&call, text.data, text.len);
    kw_str_deinit(&text);
    kw_node_command_words(&call, "0 %lld",
                          kw_authority_deadline_us(kw_migration_authority(mig), node, mig->expire_ms + extra_ms));
    return call;
}

void kw_migration_step_append_slots(struct kw_node_command *call, const struct kw_slot_set *slots) {
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1))
        kw_node_command_number(call, slot);
}

struct kw_node_command kw_migration_step_spare_script(struct kw_migration *mig, struct kw_migration_peer *peer,
                                                      const char *script) {
    struct kw_node_command call = kw_migration_step_script(mig, peer, script, 0);
    if (!mig->spare[0]) kw_migration_op_backup_key(mig->spare, kw_slot_set_next(&mig->op.window, 0));
    kw_node_command_text(&call, mig->spare);
    return call;
}

void kw_migration_step_send_asking(struct kw_migration *mig, struct kw_node_command *call, kw_migration_reply_fn *fn) {
    kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "ASKING");
    kw_migration_step_send(mig, &mig->to, call, fn);
}

/* ---- marking the window on the source */

/* Sends mark.lua. With `target` NULL, the script only reserves the window and looks for locks. */
static void send_mark_script(struct kw_migration *mig, const char *target, kw_migration_reply_fn *fn) {
    const struct kw_slot_set *window = &mig->op.window;
    struct kw_node_command call = kw_migration_step_script(mig, &mig->from, kw_lua_migration_mark, 0);
    kw_node_command_text(&call, target ? target : "");
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        kw_node_command_number(&call, slot);
        kw_node_command_arg(&call, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
    }
    kw_migration_step_send(mig, &mig->from, &call, fn);
}

/* The reply of mark.lua has three lists of slots: with locks, with locks and marked, and only marked. */
enum { MARK_LOCKED, MARK_STUCK, MARK_MARKED, MARK_FIELDS };

bool kw_migration_step_can_continue(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return !mig->task.closing && peer->link && kw_migration_probe(mig, peer);
}

static void unmark(struct kw_migration *mig, const redisReply *slots) {
    for (size_t i = 0; i < slots->elements; i++)
        kw_migration_step_command(mig, &mig->from, kw_migration_step_check_reply, "CLUSTER SETSLOT %u STABLE",
                                  (unsigned)slots->element[i]->integer);
}

static bool on_empty_slots(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && reply->type == REDIS_REPLY_ARRAY &&
              kw_migration_step_can_continue(mig, &mig->from);
    if (ok) unmark(mig, reply);
    return ok;
}

/* Another tool may have left keys on the target. Unmarking would hide them, so their slots stay marked. */
static void unmark_if_empty(struct kw_migration *mig, const redisReply *slots) {
    if (slots->elements == 0 || !kw_migration_step_can_continue(mig, &mig->to)) return;
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_empty, 0);
    for (size_t i = 0; i < slots->elements; i++) kw_node_command_number(&call, slots->element[i]->integer);
    kw_migration_step_send(mig, &mig->to, &call, on_empty_slots);
}

/*
 * Returns false if the script failed. Clears `confirmed`, so that the step is repeated, if it found locks.
 *
 * A transaction can run only in stable slots, so a marked slot with locks is unmarked. If the locks stay, their holder
 * may be waiting for another slot of the window. No client has reached the target, because ACCEPT requires a window
 * without locks.
 */
static bool read_locked_slots(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && reply->type == REDIS_REPLY_ARRAY &&
              reply->elements == MARK_FIELDS && kw_migration_step_can_continue(mig, &mig->from);
    if (!ok || reply->element[MARK_LOCKED]->elements == 0) return ok;
    mig->confirmed = false;
    unmark(mig, reply->element[MARK_STUCK]);
    if (mig->stall.first_ms && mig->stall.last_ms - mig->stall.first_ms >= UNMARK_MS)
        unmark_if_empty(mig, reply->element[MARK_MARKED]);
    return true;
}

/* The script follows the last reply, because it expires and each SETSLOT may have waited for the replicas. */
static void check_marks(struct kw_migration *mig) {
    send_mark_script(mig, NULL, read_locked_slots);
}

static bool on_slot_set(struct kw_migration *mig, const redisReply *reply) {
    bool locked = reply && reply->type == REDIS_REPLY_ERROR && kw_module_is_rejection(reply->str);
    if (locked) mig->confirmed = false;
    return locked || kw_migration_step_check_reply(mig, reply);
}

static bool on_reserved(struct kw_migration *mig, const redisReply *reply) {
    bool ok = read_locked_slots(mig, reply);
    if (ok && mig->confirmed) {
        kw_control_link_cork(mig->from.link, true);
        set_slots(mig, &mig->from, &mig->op.window, "MIGRATING", mig->to.id, on_slot_set);
        mig->after_replies = check_marks;
        kw_control_link_cork(mig->from.link, false);
    }
    return ok;
}

/*
 * A slot with locks must not be marked. One script marks the whole window or none of it, because a transaction that
 * holds a lock in one slot may still need another. Valkey forbids SETSLOT in scripts, so there the script runs before
 * and after the commands.
 */
static void mark(struct kw_migration *mig) {
    if (!kw_migration_probe(mig, &mig->from)->info.has_module) {
        kw_migration_step_set_slots(mig, &mig->from, &mig->op.window, "MIGRATING", mig->to.id);
    } else if (kw_migration_is_valkey(mig, &mig->from)) {
        send_mark_script(mig, NULL, on_reserved);
    } else {
        send_mark_script(mig, mig->to.id, read_locked_slots);
    }
}

/* ---- confirming and clearing */

/* On the target, replicas outside the set count too, because the migrated keys would be the first to be lost. */
static long long wanted_replicas(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (peer == &mig->from) return 0;
    long long durable = kw_failover_policy_weakest_durability(kw_migration_state(mig));
    long long wanted = durable > 1 ? durable : 1;
    return wanted < peer->replicas ? wanted : peer->replicas;
}

static bool parse_info(struct kw_node_info *info, const redisReply *reply) {
    return reply && reply->type == REDIS_REPLY_STRING && kw_node_info_parse(info, reply->str, reply->len);
}

static void on_member_offset(void *ctx, const redisReply *reply) {
    struct kw_migration_peer *peer = ctx;
    struct kw_node_info info;
    if (!parse_info(&info, reply) || strcmp(info.replid, peer->replid) != 0 || info.offset < peer->offset)
        peer->migration->confirmed = false;
    reply_done(peer->migration, true);
}

/* WAIT does not tell which replicas have confirmed. */
static void query_members(struct kw_migration *mig, struct kw_migration_peer *peer) {
    const struct kw_map *map = kw_migration_map(mig);
    const char *argv[] = {"INFO", "replication"};
    for (unsigned i = 0; i < map->node_count; i++) {
        if (!is_replica_of(map, i, peer) || map->nodes[i].sync == KW_SYNC_OUT) continue;
        if (kw_failover_node_read(mig->options.failover, map->nodes[i].id, on_member_offset, peer, 2, argv))
            mig->confirmed = false;
        else
            expect_reply(mig);
    }
}

/*
 * Returns true if the next batch waits for a replica outside the in-sync set. Clients wait for a locked batch, so that
 * needs only the set. A replica that lags for longer than 'busy-timeout' counts as down.
 */
static bool awaits_laggard(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return peer->lagging_ms && mig->progress.batch == KW_BATCH_NONE && needs_laggard(mig, peer) &&
           kw_clock_ms() - peer->lagging_ms < (uint64_t)mig->options.settings->busy_timeout_ms;
}

static bool on_waited(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_peer *peer = mig->replying;
    if (!kw_migration_step_check_reply(mig, reply) || reply->type != REDIS_REPLY_INTEGER || mig->task.closing)
        return false;
    long long members = kw_migration_step_count_replicas(mig, peer, true);
    if (peer == &mig->to) mig->sending.keeps_values = peer->replicas > 0 || members > 0;
    if (reply->integer >= wanted_replicas(mig, peer))
        peer->lagging_ms = 0;
    else if (!peer->lagging_ms)
        peer->lagging_ms = kw_clock_ms();
    if (reply->integer < members || awaits_laggard(mig, peer))
        mig->confirmed = false;
    else if (reply->integer < peer->replicas || reply->integer < kw_migration_step_count_replicas(mig, peer, false))
        query_members(mig, peer);
    return true;
}

static bool on_touched(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_peer *peer = mig->replying;
    struct kw_node_info info;
    if (!kw_migration_step_check_reply(mig, reply) || !parse_info(&info, reply)) return false;
    if (!peer->offset || strcmp(peer->replid, info.replid) != 0) peer->offset = info.offset;
    memcpy(peer->replid, info.replid, sizeof(peer->replid));
    peer->replicas = info.replicas;
    return true;
}

/* Since Redis 7.2, WAIT covers only the writes of its own connection, so a write precedes it. */
static void confirm(struct kw_migration *mig, struct kw_migration_peer *peer) {
    if (peer == &mig->from && kw_migration_step_count_replicas(mig, peer, true) == 0) return;
    if (peer == &mig->to) kw_migration_atomic_keep_imports(mig);
    if (peer == &mig->to && mig->sending.expiries.count > 0) kw_migration_batch_fix_expiries(mig);
    if (peer == &mig->to && mig->progress.empty && mig->progress.batch == KW_BATCH_NONE)
        kw_migration_parts_delete_copies(mig);
    struct kw_node_command call = kw_migration_step_spare_script(mig, peer, kw_lua_migration_touch);
    kw_node_command_text(&call, peer == &mig->to ? "target" : "source");
    if (peer == &mig->to) kw_migration_step_command(mig, peer, kw_migration_step_check_reply, "ASKING");
    kw_migration_step_send(mig, peer, &call, on_touched);
    long long members = kw_migration_step_count_replicas(mig, peer, true), wanted = wanted_replicas(mig, peer);
    if (wanted < members || (peer->lagging_ms && !awaits_laggard(mig, peer))) wanted = members;
    kw_migration_step_command(mig, peer, on_waited, "WAIT %lld %d", wanted, WAIT_MS);
}

static void forget(struct kw_migration *mig) {
    struct kw_node_command call = kw_migration_step_spare_script(mig, &mig->from, kw_lua_migration_forget);
    kw_migration_step_send(mig, &mig->from, &call, kw_migration_step_check_reply);
}

static bool on_cleared(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_reply(mig, reply) || reply->type != REDIS_REPLY_INTEGER) return false;
    mig->progress.cleared = reply->integer == 0;
    if (!mig->progress.cleared) mig->progress.empty = false;
    mig->sending.next_slot = 0;
    return true;
}

static void clear(struct kw_migration *mig) {
    struct kw_node_command call = kw_migration_step_spare_script(mig, &mig->from, kw_lua_migration_clear);
    kw_migration_step_append_slots(&call, &mig->op.window);
    kw_migration_step_send(mig, &mig->from, &call, on_cleared);
}

/* ---- transferring ownership */

/* A target that was frozen during this step may have been replaced, and must not outbid its successor. */
static bool is_prompt(struct kw_migration *mig) {
    bool prompt = kw_clock_us() - mig->step_started_us < mig->expire_ms * 1000ULL;
    if (!prompt) extend_expiry(mig);
    return prompt;
}

static bool on_ping(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && mig->to.link && is_prompt(mig);
    if (ok) kw_migration_step_set_slots(mig, &mig->to, &mig->op.window, "NODE", mig->to.id);
    return ok;
}

static bool on_taken(struct kw_migration *mig, const redisReply *reply) {
    long long took_us = kw_redis_reply_int(reply, -1), slots = kw_slot_set_count(&mig->op.window);
    if (took_us >= 0 && slots > 1) {
        unsigned slot_us = (unsigned)(took_us / slots) + 1;
        mig->slot_us = mig->slot_us ? (mig->slot_us + slot_us) / 2 : slot_us;
    }
    return kw_migration_step_check_reply(mig, reply);
}

/* This raises the target's epoch, so it needs a deadline. On Valkey, a prompt PING reply has to suffice. */
void kw_migration_step_claim_slots(struct kw_migration *mig) {
    if (kw_migration_is_valkey(mig, &mig->to)) {
        kw_migration_step_command(mig, &mig->to, on_ping, "PING");
        return;
    }
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_take, 0);
    kw_node_command_text(&call, mig->to.id);
    kw_migration_step_append_slots(&call, &mig->op.window);
    kw_migration_step_send(mig, &mig->to, &call, on_taken);
}

/* Bumps the target's epoch if needed, because the higher epoch wins when two nodes claim a slot. */
static bool on_epoch(struct kw_migration *mig, const redisReply *reply) {
    struct kw_topology_view *view = kw_migration_probe(mig, &mig->to) ? kw_migration_step_parse_view(reply) : NULL;
    unsigned slots;
    if (!view) return false;
    kw_topology_view_self_claims(view, &slots, &mig->epoch);
    if (mig->epoch < kw_topology_view_highest_epoch(view)) {
        struct kw_node_command bump = kw_migration_step_script(mig, &mig->to, kw_lua_failover_bump_epoch, 0);
        kw_migration_step_send(mig, &mig->to, &bump, kw_migration_step_check_reply);
        mig->confirmed = false;
    }
    kw_topology_view_free(view);
    return true;
}

/* Checks that a replica knows the new owner. Otherwise, it would claim the slots if it were promoted. */
static void on_replica_view(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    struct kw_topology_view *view = kw_migration_step_parse_view(reply);
    bool late = kw_clock_ms() - mig->phase_started_ms >= SETTLE_TIMEOUT_MS;
    for (unsigned slot = 0; view && !late && (slot = kw_slot_set_next(&mig->op.window, slot)) < KW_SLOT_COUNT; slot++) {
        const char *owner = kw_topology_view_owner(view, slot);
        if (!owner || strcmp(owner, mig->to.id) != 0) mig->confirmed = false;
    }
    kw_topology_view_free(view);
    reply_done(mig, true);
}

static void settle(struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    int source = kw_map_find(map, mig->from.id), target = kw_map_find(map, mig->to.id);
    const char *argv[] = {"CLUSTER", "NODES"};
    kw_migration_step_command(mig, &mig->to, on_epoch, "CLUSTER NODES");
    for (unsigned i = 0; i < map->node_count; i++) {
        int primary = map->nodes[i].primary_index;
        if (map->nodes[i].primary || (primary != source && primary != target)) continue;
        int err = kw_failover_node_read(mig->options.failover, map->nodes[i].id, on_replica_view, mig, 2, argv);
        if (!err) expect_reply(mig);
    }
}

/* ---- dispatch */

void kw_migration_step_run(struct kw_migration *mig) {
    KW_ASSERT(mig->busy && mig->waiting == 0);
    mig->step_ok = mig->confirmed = true;
    if (mig->step.action != KW_MIGRATION_CONFIRM) mig->from.offset = mig->to.offset = 0;
    mig->step_rejected = mig->step_halted = false;
    mig->waiting = 1; /* until all commands are sent */
    mig->task.refs++;
    kw_control_link_cork(mig->from.link, true);
    kw_control_link_cork(mig->to.link, true);
    enum kw_migration_action action = mig->step.action;
    bool renames = mig->progress.has_small_copies;
    mig->parts.is_active = !renames && mig->progress.copy != KW_COPY_NONE &&
                           (action == KW_MIGRATION_COPY || action == KW_MIGRATION_LOCK || action == KW_MIGRATION_SEND);
    switch (mig->parts.is_active ? KW_MIGRATION_COPY : action) {
    case KW_MIGRATION_STAGE: kw_migration_parts_stage(mig); break;
    case KW_MIGRATION_COPY: kw_migration_parts_send(mig); break;
    case KW_MIGRATION_UNSTAGE: kw_migration_parts_unstage(mig); break;
    case KW_MIGRATION_DISCARD: kw_migration_parts_discard(mig); break;
    case KW_MIGRATION_MEASURE: kw_migration_window_measure(mig); break;
    case KW_MIGRATION_BEGIN: kw_migration_repair_begin_window(mig); break;
    case KW_MIGRATION_ACCEPT: kw_migration_repair_accept_window(mig); break;
    case KW_MIGRATION_MARK: mark(mig); break;
    case KW_MIGRATION_LOCK: (renames ? kw_migration_rename_batch_lock : kw_migration_batch_lock)(mig); break;
    case KW_MIGRATION_INSTALL: kw_migration_rename_batch_install(mig); break;
    case KW_MIGRATION_SEND: (renames ? kw_migration_rename_batch_commit : kw_migration_batch_send)(mig); break;
    case KW_MIGRATION_FORGET: forget(mig); break;
    case KW_MIGRATION_UNLOCK: kw_migration_batch_unlock(mig); break;
    case KW_MIGRATION_CONFIRM:
        confirm(mig, &mig->from);
        if (kw_migration_plan_confirms_target(&mig->progress)) confirm(mig, &mig->to);
        break;
    case KW_MIGRATION_CLEAR: clear(mig); break;
    case KW_MIGRATION_POLL: kw_migration_atomic_poll(mig); break;
    case KW_MIGRATION_TAKE: kw_migration_step_claim_slots(mig); break;
    case KW_MIGRATION_NOTIFY: kw_migration_step_set_slots(mig, &mig->from, &mig->op.window, "NODE", mig->to.id); break;
    case KW_MIGRATION_SETTLE: settle(mig); break;
    default: break;
    }
    kw_control_link_cork(mig->from.link, false);
    kw_control_link_cork(mig->to.link, false);
    reply_done(mig, true);
}
