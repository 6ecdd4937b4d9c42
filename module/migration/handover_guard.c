/*
 * Guards the handover of an atomic slot migration that the metadata leader runs. See decision 21.
 *
 * The servers' own handover can lose data in two ways:
 *
 * - The target takes the slots, and the source deletes their keys. The target fails before its replicas have the keys.
 * - The target freezes before it reads the source's last message. The source gives up, and acknowledges more writes.
 *   The target resumes, and takes the slots without them.
 *
 * The module turns the handover into a two-phase commit, in which the source decides. The leader renews a short permit
 * on both nodes while the target's replicas keep up.
 *
 *   1. The source hides the target's request for the handover until it has a permit. Then it pauses its writes.
 *   2. The target, if it has a permit too, holds back its takeover until its replicas have all of the keys.
 *   3. The target sends PREPARED over the cluster bus. The source replies COMMIT if its writes are still paused.
 *   4. The target takes the slots.
 *   5. Both nodes replicate KW.TAKEN, before the target accepts a write and before the source deletes a key. A replica
 *      that has either change therefore knows of the takeover, even if it has missed it on the cluster bus.
 *
 * Either node gives up after a timeout. A source that has committed resumes its writes without the migrating slots,
 * and keeps their keys until the leader has found out whether the target took them.
 *
 * Valkey has a switch that holds back the takeover. Redis takes over as soon as it reads the end of the stream, so the
 * source puts a barrier just before it, at which the target blocks the connection.
 *
 * Both servers leave certain writes out of the stream (filter/omitted_writes.c). After such a write, the target's copy
 * is incomplete, so the source neither pauses nor commits. The leader then cancels the job and starts with a new
 * snapshot.
 *
 * That switch and the messages are private to the servers, so server/atomic_migration.c handles them.
 */
#include "module/migration/handover_guard.h"

#include <string.h>

#include "base/safety_times.h"
#include "module/lease/fence.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/replication.h"
#include "module/server/script_access.h"
#include "module/server/settings.h"

enum { ID_LEN = RM_NODE_ID_LEN };
enum { MESSAGE_PREPARED = 190, MESSAGE_COMMIT, MESSAGE_CONTINUE };
#define BARRIER_KEY "keyway:{...}handover" /* the dots stand for a hash tag */

enum handover_stage {
    IDLE,

    /* On the source. */
    EXPORTING,
    PAUSED,    /* the source has paused its writes, and may still commit */
    COMMITTED, /* the target may have the slots */
    RELEASED,  /* the same, and the source has unassigned them */

    /* On the target. end_hold() relies on this order. */
    IMPORTING,
    HOLDING,  /* the target's replicas have yet to acknowledge the keys */
    PREPARED, /* they have, and the target waits for COMMIT */
    TAKING,   /* the source has committed, so the server may take the slots */
    ABORTING, /* the target's job must fail */
};

struct bus_message {
    char job[ID_LEN];
    uint64_t barrier; /* identifies the latest one; 0 on Valkey */
};

static struct {
    bool guarded; /* the leader runs the job that starts at `first_slot` */
    int first_slot;
    char peer[ID_LEN + 1];
    uint64_t permit_end_ms, replicas, window_id;
    enum handover_stage stage;
    uint64_t deadline_ms;  /* of the stage, from PAUSED or HOLDING on */
    bool owes_pause;       /* a Valkey target has made its only request for the handover */
    bool requested;        /* the source has let a request pass */
    bool is_incomplete;    /* the source's stream may lack a write */
    long long held_client; /* the target's connection to the source */
    rm_blocked *blocked;   /* that connection, while it waits at a barrier */
    long long offset;      /* that the target's replicas must acknowledge; -1 until it is known */
    struct bus_message message;
} state;

bool kw_handover_guard_is_unreplicated, kw_handover_guard_is_source;

static uint64_t taken_window; /* the ID of the last window whose takeover this shard has seen, or 0 */
static bool is_valkey;
static struct kw_slot_set job_slots;

static uint64_t now_ms(void) {
    return kw_server_clock_us() / 1000;
}

/* Returns true while the server's writes are paused, by the job or by a client. It must not replicate anything then. */
static bool is_server_paused(void) {
    return rm.AvoidReplicaTraffic();
}

static bool is_overdue(void) {
    return now_ms() >= state.deadline_ms;
}

static bool has_permit(void) {
    if (now_ms() >= state.permit_end_ms) return false;
    if (kw_fence_is_rejecting) return false;
    return !is_server_paused();
}

/* A node without a lease may have been replaced. It must neither hand over its stale keys nor take any slots. */
static bool may_continue_handover(void) {
    return !kw_fence_is_rejecting && !is_overdue();
}

static void send_message(uint8_t type, const struct bus_message *message) {
    rm.SendClusterMessage(kw_context, state.peer, type, (const char *)message, sizeof(*message));
}

/* ---- The source */

/* Runs CLUSTER ADDSLOTSRANGE or DELSLOTSRANGE for the job's slots. Neither changes any key. */
static void change_slots(const char *subcommand) {
    (void)kw_node_table_change(subcommand, &job_slots, &(struct kw_slot_set){0});
}

static bool owns_slots(void) {
    struct kw_node_table table;
    if (!kw_node_table_read(&table, 0, NULL)) return false;
    return kw_slot_set_has(&table.own, (unsigned)state.first_slot);
}

static bool has_committed(void) {
    return state.stage == COMMITTED || state.stage == RELEASED;
}

static bool may_still_commit(void) {
    return state.stage == EXPORTING || state.stage == PAUSED;
}

void kw_handover_guard_note_omitted_write(int slot) {
    if (!may_still_commit()) return;

    bool may_affect_job = slot == KW_NO_SLOT || kw_slot_set_has(&job_slots, (unsigned)slot);
    if (may_affect_job) state.is_incomplete = true;
}

/* The server has no event for its pause, so this looks for one after a request has passed. */
static void detect_pause(void) {
    KW_MODULE_ASSERT(state.stage == EXPORTING);
    if (!state.requested || !is_server_paused()) return;

    state.stage = PAUSED;
    state.deadline_ms = now_ms() + KW_HANDOVER_PAUSE_MS;
}

/*
 * Ends the pause by canceling the job. After a commit, the target may have taken the slots without this node hearing of
 * it, and a write to them here would be lost. The node therefore unassigns them first, so that the server does not run
 * the writes that the pause has postponed.
 */
static void resume_writes(void) {
    KW_MODULE_ASSERT(state.stage == PAUSED || state.stage == COMMITTED);
    rm.Log(kw_context, "warning", "Node %s has not taken over the migrating slots in time. Resuming writes%s.",
           state.peer, has_committed() ? " for all other slots" : "");

    if (has_committed()) {
        state.stage = RELEASED;
        if (owns_slots()) change_slots("DELSLOTSRANGE");
    } else {
        state.stage = IDLE;
    }
    kw_atomic_migration_cancel_job();
}

/*
 * The barrier is "SORT_RO key LIMIT id 0". The job's stream carries only commands with a key in its slots, so this
 * tries hash tags until the key is in the first one. The command is a read, because this node's replicas run it too.
 */
static void send_barrier(void) {
    char key[] = BARRIER_KEY;
    char *tag = key + strlen("keyway:{");
    struct kw_text text = {key, sizeof(key) - 1};
    for (uint32_t attempt = 0; kw_key_slot(text) != state.first_slot; attempt++) {
        tag[0] = (char)attempt;
        tag[1] = (char)(attempt >> 8);
        tag[2] = (char)(attempt >> 16);
    }

    state.message.barrier = kw_server_clock_us();
    rm.Replicate(kw_context, "SORT_RO", "Abcll", key, text.len, "LIMIT", (long long)state.message.barrier, 0LL);
    kw_replication_flush(); /* before the pause begins */
}

static bool may_start_handover(void) {
    return has_permit() && !state.is_incomplete;
}

/* A Valkey target requests the pause only once. If that request is hidden, a later keep-alive is rewritten into it. */
static void gate_valkey_request(rm_command *command, enum kw_atomic_migration_message message) {
    if (message == KW_SYNC_ACK && !state.owes_pause) return;

    bool may_pause = kw_atomic_migration_gate_pause(command, may_start_handover());
    state.requested = may_pause;
    state.owes_pause = !may_pause;
}

/* Redis may pause at any acknowledgment that passes, so each of them gets a barrier. */
static void gate_redis_request(rm_command *command) {
    bool may_pause = kw_atomic_migration_gate_pause(command, may_start_handover());
    if (!may_pause) return;

    state.requested = true;
    send_barrier();
}

static bool may_commit(const struct bus_message *prepared) {
    if (state.stage != PAUSED) return false;

    /* Writes may have followed an earlier barrier, at which Redis did not pause. The target's replicas lack those. */
    if (prepared->barrier != state.message.barrier) return false;
    if (!may_continue_handover()) return false;

    /* A pause is still that of the job, because CLIENT PAUSE would have canceled the job. */
    if (!is_server_paused()) return false;
    return !state.is_incomplete;
}

static void on_prepared(const struct bus_message *message) {
    if (!may_commit(message)) {
        send_message(MESSAGE_CONTINUE, message);
        return;
    }

    state.stage = COMMITTED;
    send_message(MESSAGE_COMMIT, message);
}

/* ---- The target */

/* A timer. The server has replicated the previous timer's command by now. */
static void request_acknowledgments(rm_context *context, void *data KW_UNUSED) {
    if (state.stage != HOLDING || is_server_paused()) return;

    state.offset = kw_server_info_replication(false).offset;
    kw_replication_request_acks(context);
}

/*
 * Tells the replicas that the import is complete. A promoted replica would otherwise delete the imported keys, which
 * the source may no longer have. If the job fails after all, this node or the leader deletes them.
 *
 * This is a timer, because Valkey replicates nothing but the stream itself while it runs a command of the stream.
 */
static void complete_on_replicas(rm_context *context, void *data KW_UNUSED) {
    if (state.stage != HOLDING || is_server_paused()) return;

    bool is_queued = kw_atomic_migration_complete_on_replicas(context, state.message.job, state.peer, state.first_slot);
    if (is_queued) rm.CreateTimer(context, 0, request_acknowledgments, NULL);
}

static void begin_hold(rm_command *command) {
    KW_MODULE_ASSERT(state.guarded);
    KW_MODULE_ASSERT(state.stage == IMPORTING);
    KW_MODULE_ASSERT(!state.blocked);

    state.stage = HOLDING;
    state.held_client = (long long)rm.CommandFilterGetClientId(command);
    state.deadline_ms = now_ms() + KW_HANDOVER_HOLD_MS;
    state.offset = -1;
    rm.CreateTimer(kw_context, 0, complete_on_replicas, NULL);
}

static bool may_begin_hold(void) {
    return state.stage == IMPORTING && has_permit();
}

static void prepare_if_replicated(void) {
    KW_MODULE_ASSERT(state.stage == HOLDING);
    if (state.offset < 0) return;
    if (!kw_server_info_replicas_have(state.offset, state.replicas)) return;

    state.stage = PREPARED;
    send_message(MESSAGE_PREPARED, &state.message);
}

/* Releases Valkey's switch or Redis's blocked connection, if there is a hold, and enters the next stage. */
static void end_hold(enum handover_stage next) {
    if (is_valkey && state.stage >= HOLDING) (void)kw_atomic_migration_prevent_takeover(false);
    if (state.blocked) rm.UnblockClient(state.blocked, NULL);
    state.blocked = NULL;
    state.stage = next;
}

/* Redis continues with the stream, whose end is then dropped. Valkey has read the end already, so its job must fail. */
static void abort_hold(void) {
    if (!is_valkey) {
        end_hold(IMPORTING);
        return;
    }

    bool is_prevented = kw_atomic_migration_prevent_takeover(true);
    if (!is_prevented) return; /* each tick after the deadline tries again */

    state.stage = ABORTING;
    kw_atomic_migration_cancel_import();
}

static void abort_overdue_hold(const char *reason) {
    rm.Log(kw_context, "notice", "Not taking over the migrating slots, because %s in time.", reason);
    abort_hold();
}

static void continue_abort(bool is_timer) {
    KW_MODULE_ASSERT(state.stage == ABORTING);
    if (!is_valkey) {
        state.stage = IDLE;
        kw_atomic_migration_cancel_job(); /* it would wait for the dropped message until 'repl-timeout' */
    } else if (is_timer) {
        kw_atomic_migration_cancel_import();
    }
}

/* A filter cannot block a connection, so this rewrites the barrier into KW.HANDOVER HOLD, which does. */
static void on_barrier(rm_command *command) {
    if (!kw_string_to_number(rm.CommandFilterArgGet(command, 3), UINT64_MAX, &state.message.barrier)) return;
    begin_hold(command);
    for (int i = 4; i > 1; i--) rm.CommandFilterArgDelete(command, i);
    kw_argument_replace(command, 0, KW_TEXT("KW.HANDOVER"));
    kw_argument_replace(command, 1, KW_TEXT("HOLD"));
}

/*
 * The source's last message makes the server take the slots. On Valkey, it passes once the switch holds back that
 * takeover. On Redis, it waits behind the barrier, and passes after the commit. Otherwise, it is replaced with a
 * message that has no effect.
 */
static void on_last_message(rm_command *command) {
    if (is_valkey && may_begin_hold()) {
        bool is_prevented = kw_atomic_migration_prevent_takeover(true);
        if (is_prevented) {
            begin_hold(command);
            return;
        }
    }

    bool may_take_slots = state.stage == TAKING && may_continue_handover();
    if (may_take_slots) return;

    rm.Log(kw_context, "notice", "Not taking over the migrating slots without a permit and a commit.");
    kw_atomic_migration_void_last_message(command);
    if (!is_valkey) end_hold(ABORTING);
}

static void on_decision(const struct bus_message *message, bool committed) {
    if (state.stage != PREPARED) return;
    if (message->barrier != state.message.barrier) return; /* the decision is about an earlier hold */

    if (committed && may_continue_handover()) {
        state.deadline_ms = now_ms() + KW_HANDOVER_HOLD_MS;
        end_hold(TAKING);
    } else {
        abort_hold();
    }
}

/* ---- Events */

/*
 * Replicates KW.TAKEN, and only then lets Redis delete the exported keys. A Redis source is still paused when its job
 * completes, and would crash if it replicated a command, so this repeats itself as a timer until the pause has ended.
 */
static void replicate_takeover(rm_context *context, void *data) {
    if (is_server_paused()) {
        rm.CreateTimer(context, 1, replicate_takeover, data);
        return;
    }
    KW_REPLICATE_KEYLESS(context, "KW.TAKEN", "Al", (long long)taken_window);
    if (rm.ClusterEnableTrim) rm.ClusterEnableTrim(context);
}

void kw_handover_guard_replicate(void) {
    kw_handover_guard_is_unreplicated = false;
    replicate_takeover(kw_context, NULL);
    kw_replication_flush();
}

static void on_message(rm_context *context KW_UNUSED, const char *sender, uint8_t type, const unsigned char *payload,
                       uint32_t length) {
    struct bus_message message;
    if (!state.guarded) return;
    if (length != sizeof(message)) return;
    if (memcmp(sender, state.peer, ID_LEN) != 0) return;

    memcpy(&message, payload, sizeof(message));
    if (memcmp(message.job, state.message.job, ID_LEN) != 0) return;

    if (type == MESSAGE_PREPARED)
        on_prepared(&message);
    else
        on_decision(&message, type == MESSAGE_COMMIT);
}

/* The filter runs before authentication, so any client could send the messages of a migration. */
static bool is_from_peer(rm_command *command) {
    return kw_server_client_is_migration_peer(command, is_valkey);
}

static bool is_barrier(rm_command *command) {
    if (rm.CommandFilterArgsCount(command) != 5) return false;
    if (!kw_argument_is(command, 0, "sort_ro")) return false;

    struct kw_text key = kw_argument(command, 1);
    if (key.len != strlen(BARRIER_KEY)) return false;
    return kw_text_skip(&key, "keyway:{");
}

static void gate_request(rm_command *command, enum kw_atomic_migration_message message) {
    if (state.stage != EXPORTING) return;
    if (!is_from_peer(command)) return;

    if (is_valkey)
        gate_valkey_request(command, message);
    else
        gate_redis_request(command);
}

bool kw_handover_guard_filter(rm_command *command) {
    if (!state.guarded) return false;

    if (is_barrier(command)) {
        if (may_begin_hold() && is_from_peer(command)) on_barrier(command);
        return true;
    }

    enum kw_atomic_migration_message message = kw_atomic_migration_read_message(command);
    switch (message) {
    case KW_SYNC_LAST:
        if (is_from_peer(command)) on_last_message(command);
        break;
    case KW_SYNC_PAUSE_REQUEST:
    case KW_SYNC_ACK: gate_request(command, message); break;
    case KW_SYNC_OTHER: break;
    }
    return true;
}

static void begin_job(enum handover_stage stage, const char *name, const struct kw_slot_set *slots) {
    end_hold(stage);
    kw_handover_guard_is_source = stage == EXPORTING;
    state.owes_pause = false;
    state.requested = false;

    /* A command that a pause has postponed passed the filter before this job, and may run after its snapshot. */
    state.is_incomplete = stage == EXPORTING && is_server_paused();

    job_slots = *slots;
    state.message = (struct bus_message){0};
    memcpy(state.message.job, name, strnlen(name, ID_LEN));
}

static void end_job(void) {
    end_hold(IDLE);
    kw_handover_guard_is_source = false;
}

static void record_takeover(void) {
    taken_window = state.window_id;
    if (rm.ClusterDisableTrim) rm.ClusterDisableTrim(kw_context);

    /*
     * A Redis target is running the source's last message. If it replicated now, it would append that message to its
     * file as a write. It therefore replicates before its next command.
     */
    bool is_redis_target = !is_valkey && state.stage == TAKING;
    kw_handover_guard_is_unreplicated = is_redis_target;
    if (!is_redis_target) replicate_takeover(kw_context, NULL);
}

static void on_job(enum kw_atomic_migration_job_event event, const char *name, int first_slot,
                   const struct kw_slot_set *slots) {
    bool is_guarded_job = state.guarded && first_slot == state.first_slot;
    if (!is_guarded_job) return;
    if (state.stage == RELEASED) return; /* the leader settles the outcome */

    bool has_failed_after_commit = state.stage == COMMITTED && event != KW_ATOMIC_MIGRATION_COMPLETED;
    if (has_failed_after_commit) {
        state.deadline_ms = 0; /* the server has ended its pause, and the next tick unassigns the slots */
        return;
    }

    switch (event) {
    case KW_ATOMIC_MIGRATION_EXPORTING: begin_job(EXPORTING, name, slots); break;
    case KW_ATOMIC_MIGRATION_IMPORTING: begin_job(IMPORTING, name, slots); break;
    case KW_ATOMIC_MIGRATION_COMPLETED:
        record_takeover();
        end_job();
        break;
    case KW_ATOMIC_MIGRATION_FAILED: end_job(); break;
    }
}

static void advance_stage(bool is_timer) {
    switch (state.stage) {
    case IDLE:
    case IMPORTING: break;
    case EXPORTING: detect_pause(); break;
    case PAUSED:
    case COMMITTED:
        if (is_overdue()) resume_writes();
        break;
    case RELEASED:
        /* If the fence had dropped the slots, a new lease brings them back. */
        if (is_timer && owns_slots()) change_slots("DELSLOTSRANGE");
        break;
    case HOLDING:
        if (is_overdue())
            abort_overdue_hold("a replica has not acknowledged their keys");
        else
            prepare_if_replicated();
        break;
    case PREPARED:
    case TAKING:
        if (is_overdue()) abort_overdue_hold("the handover has not finished");
        break;
    case ABORTING: continue_abort(is_timer); break;
    }
}

void kw_handover_guard_tick(bool is_timer) {
    (void)kw_server_settings_prevent_yield(false); /* in case a script has ended before its YIELD */
    if (kw_handover_guard_is_unreplicated) kw_handover_guard_replicate();
    if (state.stage != IDLE) advance_stage(is_timer);
}

void kw_handover_guard_reset(void) {
    end_hold(IDLE);
    memset(&state, 0, sizeof(state));
    kw_handover_guard_is_source = false;
}

/* ---- Commands */

struct permit {
    uint64_t first_slot, duration_ms, replicas, window_id;
    struct kw_text peer;
};

static bool read_permit(struct permit *permit, rm_string **argv) {
    if (!rm.CommandFilterGetClientId) return false; /* Redis 7.0 could not recognize the peer */

    if (!kw_string_to_number(argv[0], KW_SLOT_COUNT - 1, &permit->first_slot)) return false;
    permit->peer = kw_text_of(argv[1]);
    if (permit->peer.len != ID_LEN) return false;
    if (!kw_string_to_number(argv[2], KW_HANDOVER_PERMIT_MAX_MS, &permit->duration_ms)) return false;
    if (!kw_string_to_number(argv[3], INT32_MAX, &permit->replicas)) return false;
    return kw_string_to_number(argv[4], UINT32_MAX, &permit->window_id);
}

static bool is_renewal(const struct permit *permit) {
    if (!state.guarded) return false;
    return state.first_slot == (int)permit->first_slot && memcmp(state.peer, permit->peer.data, ID_LEN) == 0;
}

static void accept_permit(const struct permit *permit) {
    if (has_committed()) return; /* the source must remember its commit until the outcome is known */

    /* A job that began before this permit may have passed steps unseen, so it gets no stage and cannot commit. */
    if (!is_renewal(permit)) kw_handover_guard_reset();

    state.guarded = true;
    state.first_slot = (int)permit->first_slot;
    memcpy(state.peer, permit->peer.data, ID_LEN);
    state.permit_end_ms = now_ms() + permit->duration_ms;
    state.replicas = permit->replicas;
    state.window_id = permit->window_id;
}

static const char *status_name(void) {
    if (may_still_commit() && state.is_incomplete) return "incomplete";
    if (has_committed()) return "committed";
    if (state.stage == IDLE) return "idle";
    return "running";
}

static int reply_status(rm_context *context) {
    return rm.ReplyWithSimpleString(context, status_name());
}

static int reply_syntax_error(rm_context *context) {
    return rm.ReplyWithError(context, "ERR syntax error");
}

static int permit_command(rm_context *context, rm_string **argv, int argc) {
    struct permit permit;
    if (argc != 7) return reply_syntax_error(context);
    if (!read_permit(&permit, argv + 2)) return reply_syntax_error(context);

    accept_permit(&permit);
    return reply_status(context);
}

static int hold_command(rm_context *context) {
    bool is_expected = state.stage == HOLDING && !state.blocked;
    if (!is_expected) return reply_syntax_error(context);
    if (rm.GetClientId(context) != (unsigned long long)state.held_client) return reply_syntax_error(context);

    state.blocked = rm.BlockClient(context, NULL, NULL, NULL, 0);
    return RM_OK;
}

static int revoke_command(rm_context *context) {
    if (state.stage == RELEASED && !kw_fence_is_rejecting) change_slots("ADDSLOTSRANGE");

    /* The commit stands unless the node has the slots. The target's claim may have just arrived. */
    if (owns_slots()) kw_handover_guard_reset();
    return reply_status(context);
}

static int cancel_command(rm_context *context) {
    if (!is_valkey) return reply_syntax_error(context);

    kw_atomic_migration_cancel_import();
    return reply_status(context);
}

static int end_command(rm_context *context) {
    kw_handover_guard_reset();
    return reply_status(context);
}

static int prevent_yield_command(rm_context *context, bool on) {
    bool is_set = kw_server_settings_prevent_yield(on);
    if (is_set) return reply_status(context);

    return rm.ReplyWithError(context, "ERR cannot set 'busy-reply-threshold', so a promotion is not safe. "
                                      "Do not rename the CONFIG command");
}

/*
 * KW.HANDOVER [action]. Each form except HOLD returns the status of the job.
 *
 *   PERMIT first_slot peer_id ms replicas window_id   guards a job, and permits its handover for that long
 *   HOLD             blocks the job's connection; see on_barrier()
 *   REVOKE           takes back a commit, once the leader knows that the target has not taken the slots
 *   CANCEL           makes the job of a Valkey target fail
 *   END              forgets the permit and the job
 *   NOYIELD, YIELD   enclose a promotion in lua/scripts/failover/takeover.lua, and do not affect the job
 */
static int handover_command(rm_context *context, rm_string **argv, int argc) {
    if (argc == 1) return reply_status(context);

    struct kw_text action = kw_text_of(argv[1]);
    if (kw_text_is(action, "permit")) return permit_command(context, argv, argc);
    if (argc != 2) return reply_syntax_error(context);

    if (kw_text_is(action, "hold")) return hold_command(context);
    if (kw_text_is(action, "revoke")) return revoke_command(context);
    if (kw_text_is(action, "cancel")) return cancel_command(context);
    if (kw_text_is(action, "end")) return end_command(context);
    if (kw_text_is(action, "noyield")) return prevent_yield_command(context, true);
    if (kw_text_is(action, "yield")) return prevent_yield_command(context, false);
    return reply_syntax_error(context);
}

/* KW.TAKEN window_id. It stays out of the append-only file, which must load without the module. */
static int taken_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return reply_syntax_error(context);
    if (!kw_string_to_number(argv[1], UINT32_MAX, &taken_window)) return reply_syntax_error(context);

    KW_REPLICATE_KEYLESS(context, "KW.TAKEN", "As", argv[1]);
    return rm.ReplyWithSimpleString(context, "OK");
}

void kw_handover_guard_print_info(rm_info_context *info) {
    if (taken_window) rm.InfoAddFieldLongLong(info, "taken_window", (long long)taken_window);
}

bool kw_handover_guard_init(rm_context *context, int *options) {
    is_valkey = kw_atomic_migration_init(context, on_job);
    if (is_valkey) *options |= RM_OPTION_VALKEY_MIGRATION;
    if (!(rm.GetContextFlags(context) & RM_IS_CLUSTER) || !rm.BlockClient) return true;
    for (int type = MESSAGE_PREPARED; type <= MESSAGE_CONTINUE; type++)
        rm.RegisterClusterMessageReceiver(context, (uint8_t)type, on_message);

    if (!kw_script_access_register(context, "kw.handover", handover_command, "admin")) return false;
    return kw_script_access_register(context, "kw.taken", taken_command, "admin may-replicate");
}
