/* Guards slot migrations: the handover of an atomic one, and the late batches of one that moves key by key. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "module/module.h"

/* ---- atomic migrations ---- */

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
 * That switch and the messages of CLUSTER SYNCSLOTS are private to the servers. meta/migration/atomic.c lists the
 * tested releases.
 */

enum { ID_LENGTH = 40, MAX_PERMIT_MS = 5000 };
enum { MESSAGE_PREPARED = 190, MESSAGE_COMMIT, MESSAGE_CONTINUE };
#define BARRIER_KEY "keyway:{...}handover" /* the dots stand for a hash tag */
enum {
    HOLD_MS = 500,   /* the target waits this long for its replicas and COMMIT, and again for the takeover */
    PAUSE_MS = 1500, /* the source waits this long for the takeover; Valkey would resume by itself after 2 seconds */
};

typedef enum {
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
} handover_stage;

typedef struct {
    char job[ID_LENGTH];
    uint64_t barrier; /* identifies the latest one; 0 on Valkey */
} bus_message;

static struct {
    bool guarded; /* the leader runs the job that starts at `first_slot` */
    int first_slot;
    char peer[ID_LENGTH + 1];
    uint64_t permit_end_ms, replicas, window_id;
    handover_stage stage;
    uint64_t deadline_ms;  /* of the stage, from PAUSED or HOLDING on */
    bool owes_pause;       /* a Valkey target has made its only request for the handover */
    bool requested;        /* the source has let a request pass */
    long long held_client; /* the target's connection to the source */
    rm_blocked *blocked;   /* that connection, while it waits at a barrier */
    long long offset;      /* that the target's replicas must acknowledge; -1 until it is known */
    bus_message message;
} state;

uint64_t kw_taken_window;

static bool is_valkey;
static bool in_job[KW_SLOTS];

static uint64_t now_ms(void) {
    return rm.MonotonicMicroseconds() / 1000;
}

/* Frees a reply of Call(). Returns true if the command succeeded. */
static bool succeeded(rm_reply *reply) {
    size_t length = 0;
    const char *raw = reply ? rm.CallReplyProto(reply, &length) : NULL;
    bool ok = length > 0 && raw[0] != '-';
    if (reply) rm.FreeCallReply(reply);
    return ok;
}

/* Frees a reply of Call(). Returns its bytes with a terminator, which the caller frees. */
static char *to_text(rm_reply *reply) {
    size_t length = 0;
    const char *raw = reply ? rm.CallReplyProto(reply, &length) : NULL;
    char *text = rm.Calloc(length + 1, 1);
    if (length > 0) memcpy(text, raw, length);
    if (reply) rm.FreeCallReply(reply);
    return text;
}

static bool argument_is(rm_command *command, int position, const char *word) {
    return position < rm.CommandFilterArgsCount(command) &&
           kw_text_is(kw_text_of(rm.CommandFilterArgGet(command, position)), word);
}

static void replace_argument(rm_command *command, int position, const char *text) {
    rm.CommandFilterArgReplace(command, position, rm.CreateString(NULL, text, strlen(text)));
}

static void cancel_job(void) {
    (void)succeeded(is_valkey ? rm.Call(kw_context, "CLUSTER", "c", "CANCELSLOTMIGRATIONS")
                              : rm.Call(kw_context, "CLUSTER", "ccc", "MIGRATION", "CANCEL", "ALL"));
}

static bool has_permit(void) {
    return now_ms() < state.permit_end_ms && !kw_fenced && !rm.AvoidReplicaTraffic();
}

static void send_message(uint8_t type, const bus_message *message) {
    rm.SendClusterMessage(kw_context, state.peer, type, (const char *)message, sizeof *message);
}

/* ---- the source */

/* Runs CLUSTER ADDSLOTSRANGE or DELSLOTSRANGE for the job's slots. Neither changes any key. */
static void change_slots(const char *subcommand) {
    for (long long first = 0, last = 0; first < KW_SLOTS; first = ++last) {
        if (!in_job[first]) continue;
        while (last + 1 < KW_SLOTS && in_job[last + 1]) last++;
        (void)succeeded(rm.Call(kw_context, "CLUSTER", "cll", subcommand, first, last));
    }
}

static bool owns_slots(void) {
    char *nodes = to_text(rm.Call(kw_context, "CLUSTER", "c", "NODES"));
    char *at = strstr(nodes, "myself");
    bool owns = false;
    if (at) at = strstr(at, "connected");
    if (at) at += strlen("connected");
    while (at && !owns && at[0] == ' ' && at[1] != '[') {
        long first = strtol(at + 1, &at, 10), last = *at == '-' ? strtol(at + 1, &at, 10) : first;
        owns = first <= state.first_slot && state.first_slot <= last;
    }
    rm.Free(nodes);
    return owns;
}

/* Ends the pause. The writes that it postponed are redirected if this node has unassigned their slot. */
static void resume_writes(void) {
    bool committed = state.stage == COMMITTED;
    state.stage = committed ? RELEASED : IDLE;
    rm.Log(kw_context, "warning", "Node %s has not taken over the migrating slots in time. Resuming writes%s.",
           state.peer, committed ? " for all other slots" : "");
    if (committed && owns_slots()) change_slots("DELSLOTSRANGE");
    cancel_job();
}

/* The stream carries only commands with a key in its slots. This node's replicas run it too, so it is a read. */
static void send_barrier(void) {
    char key[] = BARRIER_KEY;
    kw_text text = {key, sizeof key - 1};
    for (uint32_t tag = 0; kw_text_slot(text) != state.first_slot; tag++)
        for (int i = 0; i < 3; i++) key[sizeof "keyway:{" - 1 + (size_t)i] = (char)(tag >> 8 * i);
    state.message.barrier = rm.MonotonicMicroseconds();
    rm.Replicate(kw_context, "SORT_RO", "Abcll", key, text.length, "LIMIT", (long long)state.message.barrier, 0LL);
    (void)succeeded(rm.Call(kw_context, "PING", "!")); /* sends what Replicate() has queued, before the pause */
}

/* Redis pauses on an acknowledgment if the target is close enough, and ignores one with an unknown state. */
static void gate_redis_request(rm_command *command) {
    if (has_permit() && argument_is(command, 3, "wait-stream-eof")) {
        state.requested = true;
        send_barrier();
    } else if (rm.CommandFilterArgsCount(command) > 3) {
        replace_argument(command, 3, "held");
    }
}

/* Valkey asks only once, so a hidden request later takes the place of a keep-alive. */
static void gate_valkey_request(rm_command *command, bool is_request) {
    if (!is_request && !state.owes_pause) return;
    state.requested = has_permit();
    state.owes_pause = !state.requested;
    replace_argument(command, 2, state.requested ? "REQUEST-PAUSE" : "ACK");
}

/* Writes may have followed a barrier at which Redis did not pause. */
static void on_prepared(const bus_message *message) {
    bool commits = state.stage == PAUSED && message->barrier == state.message.barrier && now_ms() < state.deadline_ms &&
                   !kw_fenced && rm.AvoidReplicaTraffic();
    if (commits) state.stage = COMMITTED;
    send_message(commits ? MESSAGE_COMMIT : MESSAGE_CONTINUE, message);
}

/* ---- the target */

/* A timer. The server has replicated the previous timer's command by now. */
static void request_acknowledgments(rm_context *context, void *data) {
    (void)data;
    if (state.stage != HOLDING || rm.AvoidReplicaTraffic()) return;
    char *info = to_text(rm.Call(context, "INFO", "c", "replication"));
    const char *field = strstr(info, "master_repl_offset:");
    if (field) state.offset = strtoll(field + strlen("master_repl_offset:"), NULL, 10);
    rm.Free(info);
    rm.Replicate(context, "REPLCONF", "Acc", "GETACK", "*");
}

/*
 * Tells the replicas that the import is complete. A promoted replica would otherwise delete the imported keys, which
 * the source may no longer have. If the job fails after all, this node or the leader deletes them.
 *
 * This is a timer, because Valkey replicates nothing but the stream itself while it runs a command of the stream.
 */
static void complete_on_replicas(rm_context *context, void *data) {
    (void)data;
    char text[192];
    int result;
    if (state.stage != HOLDING || rm.AvoidReplicaTraffic()) return;
    if (is_valkey) {
        snprintf(text, sizeof text, "%.40s", state.message.job);
        result = rm.Replicate(context, "CLUSTER", "Acccccc", "SYNCSLOTS", "FINISH", "STATE", "success", "NAME", text);
    } else {
        snprintf(text, sizeof text, "%.40s:%s:%.40s:import:completed:%d-%d", state.message.job, state.peer,
                 rm.GetMyClusterID(), state.first_slot, state.first_slot);
        result = rm.Replicate(context, "CLUSTER", "Acccc", "SYNCSLOTS", "CONF", "ASM-TASK", text);
    }
    if (result == RM_OK) rm.CreateTimer(context, 0, request_acknowledgments, NULL);
}

/* INFO does not identify replicas, so all that are online must acknowledge. One without a port is a tool. */
static bool replicas_have_acknowledged(void) {
    char *info = to_text(rm.Call(kw_context, "INFO", "c", "replication"));
    uint64_t acknowledged = 0, behind = 0;
    for (char *rest = info, *line; (line = strsep(&rest, "\n"));) {
        const char *offset = strstr(line, ",state=online,offset=");
        if (!offset || strstr(line, ",port=0,")) continue;
        bool has_all = strtoll(offset + strlen(",state=online,offset="), NULL, 10) >= state.offset;
        acknowledged += has_all;
        behind += !has_all;
    }
    rm.Free(info);
    return behind == 0 && acknowledged >= state.replicas;
}

static bool prevent_valkey_takeover(bool on) {
    return succeeded(rm.Call(kw_context, "DEBUG", "ccl", "SLOTMIGRATION", "PREVENT-FAILOVER", (long long)on));
}

static void begin_hold(rm_command *command) {
    state.stage = HOLDING;
    state.held_client = (long long)rm.CommandFilterGetClientId(command);
    state.deadline_ms = now_ms() + HOLD_MS;
    state.offset = -1;
    rm.CreateTimer(kw_context, 0, complete_on_replicas, NULL);
}

static bool is_holding(void) {
    return state.stage == HOLDING || state.stage == PREPARED;
}

static void end_hold(handover_stage next) {
    if (is_valkey && state.stage >= HOLDING) (void)prevent_valkey_takeover(false);
    if (state.blocked) rm.UnblockClient(state.blocked, NULL);
    state.blocked = NULL;
    state.stage = next;
}

/* Redis continues with the stream, whose end is then dropped. Valkey has read the end already, so its job must fail. */
static void abort_hold(void) {
    if (!is_valkey) {
        end_hold(IMPORTING);
    } else if (prevent_valkey_takeover(true)) {
        state.stage = ABORTING;
        (void)succeeded(rm.Call(kw_context, "CLIENT", "ccl", "KILL", "ID", state.held_client));
    }
}

static void on_barrier(rm_command *command) {
    if (!kw_string_to_number(rm.CommandFilterArgGet(command, 3), UINT64_MAX, &state.message.barrier)) return;
    begin_hold(command);
    for (int i = 4; i > 1; i--) rm.CommandFilterArgDelete(command, i);
    replace_argument(command, 0, "KW.HANDOVER");
    replace_argument(command, 1, "HOLD");
}

/* Lets the source's last message pass, or replaces it with one that has no effect. */
static void on_last_message(rm_command *command) {
    if (is_valkey && state.stage == IMPORTING && has_permit() && prevent_valkey_takeover(true)) {
        begin_hold(command);
    } else if (state.stage != TAKING || kw_fenced || now_ms() >= state.deadline_ms) {
        rm.Log(kw_context, "notice", "Not taking over the migrating slots without a permit and a commit.");
        replace_argument(command, 2, is_valkey ? "ACK" : "FAIL");
        if (is_valkey) return;
        rm.CommandFilterArgInsert(command, 3, rm.CreateString(NULL, "late", strlen("late")));
        end_hold(ABORTING);
    }
}

static void on_decision(const bus_message *message, bool committed) {
    if (state.stage != PREPARED || message->barrier != state.message.barrier) return;
    if (committed && !kw_fenced && now_ms() < state.deadline_ms) {
        state.deadline_ms = now_ms() + HOLD_MS;
        end_hold(TAKING);
    } else {
        abort_hold();
    }
}

/* ---- events */

/* Also a timer. A Redis source is still paused when its job completes, and would crash if it replicated a command. */
static void replicate_takeover(rm_context *context, void *data) {
    if (rm.AvoidReplicaTraffic()) {
        rm.CreateTimer(context, 1, replicate_takeover, data);
        return;
    }
    rm.Replicate(context, "KW.TAKEN", "Al", (long long)kw_taken_window);
    if (rm.ClusterEnableTrim) rm.ClusterEnableTrim(context);
}

static void on_message(rm_context *context, const char *sender, uint8_t type, const unsigned char *payload,
                       uint32_t length) {
    (void)context;
    bus_message message;
    if (!state.guarded || length != sizeof message || memcmp(sender, state.peer, ID_LENGTH) != 0) return;
    memcpy(&message, payload, sizeof message);
    if (memcmp(message.job, state.message.job, ID_LENGTH) != 0) return;
    if (type == MESSAGE_PREPARED)
        on_prepared(&message);
    else
        on_decision(&message, type == MESSAGE_COMMIT);
}

/*
 * The filter runs before authentication, so any client could send these messages. A script's client is not listed. If
 * CLIENT fails, the sender may be the peer, whose messages must not pass unguarded.
 */
static bool is_from_peer(rm_command *command) {
    long long id = (long long)rm.CommandFilterGetClientId(command);
    char *client = to_text(rm.Call(kw_context, "CLIENT", "ccl", "LIST", "ID", id));
    const char *flags = strstr(client, " flags=");
    if (flags) flags += strlen(" flags=");
    bool is_peer = flags ? strcspn(flags, is_valkey ? "iE" : "og") < strcspn(flags, " ") : client[0] != '$';
    rm.Free(client);
    return is_peer;
}

static bool is_barrier(rm_command *command) {
    if (rm.CommandFilterArgsCount(command) != 5 || !argument_is(command, 0, "sort_ro")) return false;
    kw_text key = kw_text_of(rm.CommandFilterArgGet(command, 1));
    return key.length == strlen(BARRIER_KEY) && kw_text_skip(&key, "keyway:{");
}

void kw_handover_filter(rm_command *command) {
    if (!state.guarded) return;
    if (is_barrier(command) && state.stage == IMPORTING && has_permit() && is_from_peer(command)) on_barrier(command);
    if (!argument_is(command, 0, "cluster") || !argument_is(command, 1, "syncslots")) return;
    bool is_request = argument_is(command, 2, "request-pause");
    if (argument_is(command, 2, is_valkey ? "failover-granted" : "stream-eof")) {
        if (is_from_peer(command)) on_last_message(command);
    } else if (state.stage == EXPORTING && (is_request || argument_is(command, 2, "ack")) && is_from_peer(command)) {
        if (is_valkey)
            gate_valkey_request(command, is_request);
        else
            gate_redis_request(command);
    }
}

bool kw_handover_on_job(kw_job_event event, const char *name, int first_slot) {
    if (!state.guarded || first_slot != state.first_slot || state.stage == RELEASED) return false;
    if (state.stage == COMMITTED && event != KW_JOB_COMPLETED) {
        state.deadline_ms = 0; /* the server has ended its pause, and the next tick unassigns the slots */
        return false;
    }
    if (event == KW_JOB_COMPLETED) {
        kw_taken_window = state.window_id;
        if (rm.ClusterDisableTrim) rm.ClusterDisableTrim(kw_context);
        replicate_takeover(kw_context, NULL);
    }
    end_hold(event == KW_JOB_EXPORTING ? EXPORTING : event == KW_JOB_IMPORTING ? IMPORTING : IDLE);
    if (state.stage == IDLE) return false;
    state.owes_pause = state.requested = false;
    memset(in_job, 0, sizeof in_job);
    state.message = (bus_message){0};
    memcpy(state.message.job, name, strnlen(name, ID_LENGTH));
    return true;
}

void kw_handover_add_slots(int first_slot, int last_slot) {
    for (int slot = first_slot < 0 ? 0 : first_slot; slot <= last_slot && slot < KW_SLOTS; slot++) in_job[slot] = true;
}

void kw_handover_tick(bool is_timer) {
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
        cancel_job(); /* it would wait for the dropped message until 'repl-timeout' */
    } else if (state.stage == HOLDING && state.offset >= 0 && replicas_have_acknowledged()) {
        state.stage = PREPARED;
        send_message(MESSAGE_PREPARED, &state.message);
    }
}

void kw_handover_reset(void) {
    end_hold(IDLE);
    memset(&state, 0, sizeof state);
}

/* ---- commands */

/* PERMIT first_slot peer_id ms replicas window_id */
static bool read_permit(rm_string **argv) {
    uint64_t slot, ms, replicas, window_id;
    kw_text peer = kw_text_of(argv[1]);
    if (!kw_string_to_number(argv[0], KW_SLOTS - 1, &slot) || peer.length != ID_LENGTH ||
        !kw_string_to_number(argv[2], MAX_PERMIT_MS, &ms) || !kw_string_to_number(argv[3], INT32_MAX, &replicas) ||
        !kw_string_to_number(argv[4], UINT32_MAX, &window_id))
        return false;
    if (state.stage == COMMITTED || state.stage == RELEASED) return true;
    /* A job that began before this permit may have passed steps unseen, so it gets no stage and cannot commit. */
    if (!state.guarded || state.first_slot != (int)slot || memcmp(state.peer, peer.bytes, ID_LENGTH) != 0)
        kw_handover_reset();
    state.guarded = true;
    state.first_slot = (int)slot;
    memcpy(state.peer, peer.bytes, ID_LENGTH);
    state.permit_end_ms = now_ms() + ms;
    state.replicas = replicas;
    state.window_id = window_id;
    return true;
}

static int handover_command(rm_context *context, rm_string **argv, int argc) {
    kw_text action = argc > 1 ? kw_text_of(argv[1]) : (kw_text){"", 0};
    if (argc == 2 && kw_text_is(action, "hold") && state.stage == HOLDING && !state.blocked &&
        rm.GetClientId(context) == (unsigned long long)state.held_client) {
        state.blocked = rm.BlockClient(context, NULL, NULL, NULL, 0);
        return RM_OK;
    }
    if (argc == 2 && kw_text_is(action, "revoke")) {
        if (state.stage == RELEASED && !kw_fenced) change_slots("ADDSLOTSRANGE");
        if (owns_slots()) kw_handover_reset(); /* the target's claim may have just arrived */
    } else if (argc == 2 && kw_text_is(action, "end")) {
        kw_handover_reset();
    } else if (argc != 1 && (argc != 7 || !kw_text_is(action, "permit") || !read_permit(argv + 2))) {
        return rm.ReplyWithError(context, "ERR syntax error");
    }
    bool committed = state.stage == COMMITTED || state.stage == RELEASED;
    return rm.ReplyWithSimpleString(context, committed ? "committed" : state.stage == IDLE ? "idle" : "running");
}

/* KW.TAKEN window_id. It stays out of the append-only file, which must load without the module. */
static int taken_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2 || !kw_string_to_number(argv[1], UINT32_MAX, &kw_taken_window))
        return rm.ReplyWithError(context, "ERR syntax error");
    rm.Replicate(context, "KW.TAKEN", "As", argv[1]);
    return rm.ReplyWithSimpleString(context, "OK");
}

bool kw_handover_init(rm_context *context, bool valkey) {
    is_valkey = valkey;
    if (!(rm.GetContextFlags(context) & RM_IS_CLUSTER) || !rm.CommandFilterGetClientId || !rm.BlockClient) return true;
    for (int type = MESSAGE_PREPARED; type <= MESSAGE_CONTINUE; type++)
        rm.RegisterClusterMessageReceiver(context, (uint8_t)type, on_message);
    return kw_commands_register_internal(context, "kw.handover", handover_command, "admin") &&
           kw_commands_register_internal(context, "kw.taken", taken_command, "admin may-replicate");
}

/* ---- migrations key by key ---- */

/*
 * Keeps a late MIGRATE from overwriting keys on the target of a slot migration. A source that was paused in the middle
 * of a batch can send it long after its successor has finished the migration.
 *
 * MIGRATE selects its destination database before it sends any key, so Keyway passes a ticket as the database number.
 * The metadata leader issues a new ticket whenever it opens a window. Tickets are neither saved nor replicated.
 */

static uint64_t tickets[KW_SLOTS]; /* by the first slot of the window, which is the ticket modulo KW_SLOTS */

/* A ticket is at least 2^61 and less than 2^62. */
static bool parse_ticket(const rm_string *string, uint64_t *ticket) {
    return kw_string_to_number(string, INT64_MAX, ticket) && *ticket >> 61 == 1;
}

/*
 * A Redis replica remembers its primary's last atomic migration. When it is promoted, it deletes the keys in that job's
 * slots unless it owns them, even if they have since been imported again. A failed export is a job that deletes
 * nothing.
 */
static void replace_last_job(rm_context *context) {
    char text[192];
    const char *id = rm.GetMyClusterID();
    if (!id || rm.AvoidReplicaTraffic()) return;
    snprintf(text, sizeof text, "%.40s:%.40s:%.40s:migrate:failed:0-0", id, id, id);
    rm.Replicate(context, "CLUSTER", "Acccc", "SYNCSLOTS", "CONF", "ASM-TASK", text);
}

int kw_import_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t ticket;
    if (argc != 2) return rm.WrongArity(context);
    if (kw_text_is(kw_text_of(argv[1]), "keep")) {
        if (rm.ClusterEnableTrim) replace_last_job(context);
    } else if (parse_ticket(argv[1], &ticket)) {
        tickets[ticket % KW_SLOTS] = ticket;
    } else {
        return rm.ReplyWithError(context, "ERR invalid ticket");
    }
    return rm.ReplyWithSimpleString(context, "OK");
}

void kw_imports_revoke(void) {
    memset(tickets, 0, sizeof tickets);
}

void kw_imports_filter_select(rm_command *command) {
    uint64_t ticket;
    if (rm.CommandFilterArgsCount(command) != 2 || !parse_ticket(rm.CommandFilterArgGet(command, 1), &ticket)) return;
    /* After an error, the server would still run the commands that follow. */
    if (tickets[ticket % KW_SLOTS] == ticket)
        rm.CommandFilterArgReplace(command, 1, rm.CreateString(NULL, "0", 1));
    else
        rm.CommandFilterArgReplace(command, 0, rm.CreateString(NULL, "QUIT", strlen("QUIT")));
}
