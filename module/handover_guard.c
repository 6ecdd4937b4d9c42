/*
 * Guards the handover of an atomic slot migration that the metadata leader runs. See decision 21.
 *
 * The servers hand slots over without waiting for replicas, and each of the two can decide the outcome alone. The
 * module turns their handover into a two-phase commit, in which the source decides:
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
#include "module/handover_guard.h"

#include <string.h>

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

enum { ID_LEN = RM_NODE_ID_LEN, MAX_PERMIT_MS = 5000 };
enum { MESSAGE_PREPARED = 190, MESSAGE_COMMIT, MESSAGE_CONTINUE };
#define BARRIER_KEY "keyway:{...}handover" /* the dots stand for a hash tag */
enum {
    HOLD_MS = 500,   /* the target waits this long for its replicas and COMMIT, and again for the takeover */
    PAUSE_MS = 1500, /* the source waits this long for the takeover; Valkey would resume by itself after 2 seconds */
};

enum handover_stage {
    IDLE,
    EXPORTING,
    PAUSED,    /* the source has paused its writes, and may still commit */
    COMMITTED, /* the target may have the slots */
    RELEASED,  /* the same, and the source has unassigned them */
    IMPORTING,
    HOLDING,  /* the target's replicas have yet to acknowledge the keys */
    PREPARED, /* they have, and the target waits for COMMIT */
    TAKING,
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

static bool has_permit(void) {
    return now_ms() < state.permit_end_ms && !kw_fence_is_rejecting && !rm.AvoidReplicaTraffic();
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
    return kw_node_table_read(&table, 0, NULL) && kw_slot_set_has(&table.own, (unsigned)state.first_slot);
}

static bool may_still_commit(void) {
    return state.stage == EXPORTING || state.stage == PAUSED;
}

void kw_handover_guard_note_omitted_write(int slot) {
    if (may_still_commit() && (slot == KW_NO_SLOT || kw_slot_set_has(&job_slots, (unsigned)slot)))
        state.is_incomplete = true;
}

/* Ends the pause. The writes that it postponed are redirected if this node has unassigned their slot. */
static void resume_writes(void) {
    KW_MODULE_ASSERT(state.stage == PAUSED || state.stage == COMMITTED);
    bool committed = state.stage == COMMITTED;
    state.stage = committed ? RELEASED : IDLE;
    rm.Log(kw_context, "warning", "Node %s has not taken over the migrating slots in time. Resuming writes%s.",
           state.peer, committed ? " for all other slots" : "");
    if (committed && owns_slots()) change_slots("DELSLOTSRANGE");
    kw_atomic_migration_cancel_job();
}

/* The stream carries only commands with a key in its slots. This node's replicas run it too, so it is a read. */
static void send_barrier(void) {
    char key[] = BARRIER_KEY;
    struct kw_text text = {key, sizeof(key) - 1};
    for (uint32_t tag = 0; kw_key_slot(text) != state.first_slot; tag++)
        for (int i = 0; i < 3; i++) key[sizeof("keyway:{") - 1 + (size_t)i] = (char)(tag >> 8 * i);
    state.message.barrier = kw_server_clock_us();
    rm.Replicate(kw_context, "SORT_RO", "Abcll", key, text.len, "LIMIT", (long long)state.message.barrier, 0LL);
    (void)kw_server_call_succeeded(rm.Call(kw_context, "PING", "!"),
                                   NULL); /* sends what Replicate() has queued, before the pause */
}

/* Valkey asks only once, so a hidden request later takes the place of a keep-alive. */
static void gate_request(rm_command *command, enum kw_atomic_migration_message message) {
    if (is_valkey && message == KW_SYNC_ACK && !state.owes_pause) return;
    bool may_pause = kw_atomic_migration_gate_pause(command, has_permit() && !state.is_incomplete);
    if (is_valkey) {
        state.requested = may_pause;
        state.owes_pause = !may_pause;
    } else if (may_pause) {
        state.requested = true;
        send_barrier();
    }
}

/* Writes may have followed a barrier at which Redis did not pause. CLIENT PAUSE would have canceled the job. */
static void on_prepared(const struct bus_message *message) {
    bool commits = state.stage == PAUSED && message->barrier == state.message.barrier && now_ms() < state.deadline_ms &&
                   !kw_fence_is_rejecting && rm.AvoidReplicaTraffic() && !state.is_incomplete;
    if (commits) state.stage = COMMITTED;
    send_message(commits ? MESSAGE_COMMIT : MESSAGE_CONTINUE, message);
}

/* ---- The target */

/* A timer. The server has replicated the previous timer's command by now. */
static void request_acknowledgments(rm_context *context, void *data KW_UNUSED) {
    if (state.stage != HOLDING || rm.AvoidReplicaTraffic()) return;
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
    if (state.stage != HOLDING || rm.AvoidReplicaTraffic()) return;
    if (kw_atomic_migration_complete_on_replicas(context, state.message.job, state.peer, state.first_slot))
        rm.CreateTimer(context, 0, request_acknowledgments, NULL);
}

static void begin_hold(rm_command *command) {
    KW_MODULE_ASSERT(state.guarded && state.stage == IMPORTING && !state.blocked);
    state.stage = HOLDING;
    state.held_client = (long long)rm.CommandFilterGetClientId(command);
    state.deadline_ms = now_ms() + HOLD_MS;
    state.offset = -1;
    rm.CreateTimer(kw_context, 0, complete_on_replicas, NULL);
}

static bool is_holding(void) {
    return state.stage == HOLDING || state.stage == PREPARED;
}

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
    } else if (kw_atomic_migration_prevent_takeover(true)) {
        state.stage = ABORTING;
        kw_atomic_migration_cancel_import();
    }
}

static void on_barrier(rm_command *command) {
    if (!kw_string_to_number(rm.CommandFilterArgGet(command, 3), UINT64_MAX, &state.message.barrier)) return;
    begin_hold(command);
    for (int i = 4; i > 1; i--) rm.CommandFilterArgDelete(command, i);
    kw_argument_replace(command, 0, KW_TEXT("KW.HANDOVER"));
    kw_argument_replace(command, 1, KW_TEXT("HOLD"));
}

/* Lets the source's last message pass, or replaces it with one that has no effect. */
static void on_last_message(rm_command *command) {
    if (is_valkey && state.stage == IMPORTING && has_permit() && kw_atomic_migration_prevent_takeover(true)) {
        begin_hold(command);
    } else if (state.stage != TAKING || kw_fence_is_rejecting || now_ms() >= state.deadline_ms) {
        rm.Log(kw_context, "notice", "Not taking over the migrating slots without a permit and a commit.");
        kw_atomic_migration_void_last_message(command);
        if (!is_valkey) end_hold(ABORTING);
    }
}

static void on_decision(const struct bus_message *message, bool committed) {
    if (state.stage != PREPARED || message->barrier != state.message.barrier) return;
    if (committed && !kw_fence_is_rejecting && now_ms() < state.deadline_ms) {
        state.deadline_ms = now_ms() + HOLD_MS;
        end_hold(TAKING);
    } else {
        abort_hold();
    }
}

/* ---- Events */

/* Also a timer. A Redis source is still paused when its job completes, and would crash if it replicated a command. */
static void replicate_takeover(rm_context *context, void *data) {
    if (rm.AvoidReplicaTraffic()) {
        rm.CreateTimer(context, 1, replicate_takeover, data);
        return;
    }
    rm.Replicate(context, "KW.TAKEN", "Al", (long long)taken_window);
    if (rm.ClusterEnableTrim) rm.ClusterEnableTrim(context);
}

void kw_handover_guard_replicate(void) {
    kw_handover_guard_is_unreplicated = false;
    replicate_takeover(kw_context, NULL);
    (void)kw_server_call_succeeded(rm.Call(kw_context, "PING", "!"), NULL); /* sends what Replicate() has queued */
}

static void on_message(rm_context *context KW_UNUSED, const char *sender, uint8_t type, const unsigned char *payload,
                       uint32_t length) {
    struct bus_message message;
    if (!state.guarded || length != sizeof(message) || memcmp(sender, state.peer, ID_LEN) != 0) return;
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
    if (rm.CommandFilterArgsCount(command) != 5 || !kw_argument_is(command, 0, "sort_ro")) return false;
    struct kw_text key = kw_argument(command, 1);
    return key.len == strlen(BARRIER_KEY) && kw_text_skip(&key, "keyway:{");
}

bool kw_handover_guard_filter(rm_command *command) {
    if (!state.guarded) return false;
    if (is_barrier(command) && state.stage == IMPORTING && has_permit() && is_from_peer(command)) on_barrier(command);
    enum kw_atomic_migration_message message = kw_atomic_migration_read_message(command);
    if (message == KW_SYNC_LAST) {
        if (is_from_peer(command)) on_last_message(command);
    } else if (message != KW_SYNC_OTHER && state.stage == EXPORTING && is_from_peer(command)) {
        gate_request(command, message);
    }
    return true;
}

static void on_job(enum kw_atomic_migration_job_event event, const char *name, int first_slot,
                   const struct kw_slot_set *slots) {
    if (!state.guarded || first_slot != state.first_slot || state.stage == RELEASED) return;
    if (state.stage == COMMITTED && event != KW_ATOMIC_MIGRATION_COMPLETED) {
        state.deadline_ms = 0; /* the server has ended its pause, and the next tick unassigns the slots */
        return;
    }
    if (event == KW_ATOMIC_MIGRATION_COMPLETED) {
        taken_window = state.window_id;
        if (rm.ClusterDisableTrim) rm.ClusterDisableTrim(kw_context);
        /* A Redis target is running the source's last message, and would append it to its file as a write. */
        kw_handover_guard_is_unreplicated = !is_valkey && state.stage == TAKING;
        if (!kw_handover_guard_is_unreplicated) replicate_takeover(kw_context, NULL);
    }
    end_hold(event == KW_ATOMIC_MIGRATION_EXPORTING   ? EXPORTING
             : event == KW_ATOMIC_MIGRATION_IMPORTING ? IMPORTING
                                                      : IDLE);
    kw_handover_guard_is_source = state.stage == EXPORTING;
    if (state.stage == IDLE) return;
    state.owes_pause = state.requested = false;
    /* A command that a pause has postponed passed the filter before this job, and may run after its snapshot. */
    state.is_incomplete = state.stage == EXPORTING && rm.AvoidReplicaTraffic();
    job_slots = *slots;
    state.message = (struct bus_message){0};
    memcpy(state.message.job, name, strnlen(name, ID_LEN));
}

void kw_handover_guard_tick(bool is_timer) {
    (void)kw_server_settings_prevent_yield(false); /* in case a script has ended before its YIELD */
    if (kw_handover_guard_is_unreplicated) kw_handover_guard_replicate();
    if (state.stage == IDLE) return;
    if (state.stage == EXPORTING && state.requested && rm.AvoidReplicaTraffic()) {
        state.stage = PAUSED;
        state.deadline_ms = now_ms() + PAUSE_MS;
    } else if ((state.stage == PAUSED || state.stage == COMMITTED) && now_ms() >= state.deadline_ms) {
        resume_writes();
    } else if (state.stage == RELEASED && is_timer && owns_slots()) {
        change_slots("DELSLOTSRANGE"); /* a new lease has brought them back */
    } else if ((is_holding() || state.stage == TAKING) && now_ms() >= state.deadline_ms) {
        rm.Log(kw_context, "notice", "Not taking over the migrating slots, because %s in time.",
               state.stage == HOLDING ? "a replica has not acknowledged their keys" : "the handover has not finished");
        abort_hold();
    } else if (state.stage == ABORTING && !is_valkey) {
        state.stage = IDLE;
        kw_atomic_migration_cancel_job(); /* it would wait for the dropped message until 'repl-timeout' */
    } else if (state.stage == ABORTING && is_timer) {
        kw_atomic_migration_cancel_import();
    } else if (state.stage == HOLDING && state.offset >= 0 &&
               kw_server_info_replicas_have(state.offset, state.replicas)) {
        state.stage = PREPARED;
        send_message(MESSAGE_PREPARED, &state.message);
    }
}

void kw_handover_guard_reset(void) {
    end_hold(IDLE);
    memset(&state, 0, sizeof(state));
    kw_handover_guard_is_source = false;
}

/* ---- Commands */

/* PERMIT first_slot peer_id ms replicas window_id */
static bool read_permit(rm_string **argv) {
    uint64_t slot, ms, replicas, window_id;
    struct kw_text peer = kw_text_of(argv[1]);
    if (!rm.CommandFilterGetClientId) return false; /* Redis 7.0 could not recognize the peer */
    if (!kw_string_to_number(argv[0], KW_SLOT_COUNT - 1, &slot) || peer.len != ID_LEN ||
        !kw_string_to_number(argv[2], MAX_PERMIT_MS, &ms) || !kw_string_to_number(argv[3], INT32_MAX, &replicas) ||
        !kw_string_to_number(argv[4], UINT32_MAX, &window_id))
        return false;
    if (state.stage == COMMITTED || state.stage == RELEASED) return true;
    /* A job that began before this permit may have passed steps unseen, so it gets no stage and cannot commit. */
    if (!state.guarded || state.first_slot != (int)slot || memcmp(state.peer, peer.data, ID_LEN) != 0)
        kw_handover_guard_reset();
    state.guarded = true;
    state.first_slot = (int)slot;
    memcpy(state.peer, peer.data, ID_LEN);
    state.permit_end_ms = now_ms() + ms;
    state.replicas = replicas;
    state.window_id = window_id;
    return true;
}

static int handover_command(rm_context *context, rm_string **argv, int argc) {
    struct kw_text action = argc > 1 ? kw_text_of(argv[1]) : (struct kw_text){"", 0};
    if (argc == 2 && kw_text_is(action, "hold") && state.stage == HOLDING && !state.blocked &&
        rm.GetClientId(context) == (unsigned long long)state.held_client) {
        state.blocked = rm.BlockClient(context, NULL, NULL, NULL, 0);
        return RM_OK;
    }
    if (argc == 2 && kw_text_is(action, "revoke")) {
        if (state.stage == RELEASED && !kw_fence_is_rejecting) change_slots("ADDSLOTSRANGE");
        if (owns_slots()) kw_handover_guard_reset(); /* the target's claim may have just arrived */
    } else if (argc == 2 && is_valkey && kw_text_is(action, "cancel")) {
        kw_atomic_migration_cancel_import();
    } else if (argc == 2 && (kw_text_is(action, "noyield") || kw_text_is(action, "yield"))) {
        if (!kw_server_settings_prevent_yield(kw_text_is(action, "noyield")))
            return rm.ReplyWithError(context, "ERR cannot set 'busy-reply-threshold', so a promotion is not safe. "
                                              "Do not rename the CONFIG command");
    } else if (argc == 2 && kw_text_is(action, "end")) {
        kw_handover_guard_reset();
    } else if (argc != 1 && (argc != 7 || !kw_text_is(action, "permit") || !read_permit(argv + 2))) {
        return rm.ReplyWithError(context, "ERR syntax error");
    }
    if (may_still_commit() && state.is_incomplete) return rm.ReplyWithSimpleString(context, "incomplete");
    bool committed = state.stage == COMMITTED || state.stage == RELEASED;
    return rm.ReplyWithSimpleString(context, committed ? "committed" : state.stage == IDLE ? "idle" : "running");
}

/* KW.TAKEN window_id. It stays out of the append-only file, which must load without the module. */
static int taken_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2 || !kw_string_to_number(argv[1], UINT32_MAX, &taken_window))
        return rm.ReplyWithError(context, "ERR syntax error");
    rm.Replicate(context, "KW.TAKEN", "As", argv[1]);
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
    return kw_script_access_register(context, "kw.handover", handover_command, "admin") &&
           kw_script_access_register(context, "kw.taken", taken_command, "admin may-replicate");
}
