/*
 * What is said to the two primaries while slots move between them, in terms of one window of slots.
 *
 * MIGRATE deletes a key as soon as the target has it. If the target died in the next moment, its replica would lack the
 * key. So it is told to copy, and the source keeps each value in a hash, the spare, until a replica of the target has
 * it, too. The spare lies in the window's first slot, under a name that clients do not see in SCAN (KW_MOVE_SPARE).
 *
 * Pure, but for the calls' own memory.
 */
#ifndef KW_RAFT_MIGRATION_CALLS_H
#define KW_RAFT_MIGRATION_CALLS_H

#include <hiredis/hiredis.h>
#include <stdbool.h>

#include "base/str.h"
#include "cluster/migration/slot_set.h"
#include "cluster/topology/control_link.h"
#include "cluster/topology/prober.h"

/* A command that is being written. */
struct kw_move_call {
    struct kw_str bytes; /* own; the words, one behind the other */
    size_t *lens;        /* own */
    unsigned count;
};

void kw_move_call_deinit(struct kw_move_call *call);
void kw_move_call_word(struct kw_move_call *call, const void *word, size_t len);
void kw_move_call_text(struct kw_move_call *call, const char *text);
void kw_move_call_number(struct kw_move_call *call, long long number);
void kw_move_call_slots(struct kw_move_call *call, const struct kw_slot_set *slots);
/* As kw_control_link_command; the call is freed. */
int kw_move_call_send(struct kw_move_call *call, struct kw_control_link *link, kw_control_link_reply_fn *fn, void *ctx);

enum kw_move_script {
    KW_SCRIPT_MEASURE, /* keys, of one slot, slots: slot, its keys, largest, its name, one of a database, ... */
    KW_SCRIPT_BEGIN,   /* spare, run id of the target: what of the spare it may lack */
    KW_SCRIPT_MARK,    /* target ID or "", then slot, tag, ...: see migration/steps.c; marks all if none has locks */
    KW_SCRIPT_EMPTY,   /* on the target: slots; returns those that have no keys there */
    KW_SCRIPT_SEND,    /* spare, run id, host, port, ms, keys, bytes, login, slots: see send.c */
    KW_SCRIPT_EXACT,   /* at the target: by how many ms they may be wrong, key, its expiry, ... */
    KW_SCRIPT_TOUCH,   /* at the target: spare; a write that leaves nothing behind */
    KW_SCRIPT_CLEAR,   /* spare, slots: how many keys are left */
    KW_SCRIPT_REPAIR,  /* at the target: spare, then state, key, value of the spare, ... */
    KW_SCRIPT_TAKE,    /* at the target: its id, slots; it owns them, and tells all others */
    KW_SCRIPT_BUMP,    /* at the target: it gets the highest epoch */
    KW_SCRIPT_MARKER,  /* on the target: a marker (lua/rewrite/events.h); returns 1 if a proxy has received it */
    KW_SCRIPTS,
};

/* EVAL with the script and the time after which it does nothing; its other words follow. */
void kw_move_call_script(struct kw_move_call *call, enum kw_move_script script, const struct kw_probe *node);

/* The name of the spare of a window. */
void kw_move_spare(char out[40], unsigned first_slot);

/* How a node logs in at its peer, for SEND. The words stand where SLOWLOG does not show them. */
void kw_move_call_login(struct kw_move_call *call, const struct kw_control_link_auth *auth);

/*
 * Writes REPAIR's words from the answer of BEGIN; `run`: the target's process now. Returns how many keys there are to
 * repair.
 */
unsigned kw_move_call_repairs(struct kw_move_call *call, const redisReply *spare, const char *run);

#endif
