/*
 * Builds the commands that migrate one window of slots between two primaries.
 *
 * MIGRATE normally deletes a key once the target has it, so the key would be lost if the target died before replicating
 * it. Keys are therefore copied, and the source keeps each value in a hash, the spare, until a replica of the target
 * has it. The spare also lists the keys that are about to be sent. It is in the window's first slot, under a name that
 * SCAN hides from clients.
 *
 * No I/O.
 */
#ifndef KW_META_MIGRATION_SCRIPTS_H
#define KW_META_MIGRATION_SCRIPTS_H

#include <hiredis/hiredis.h>
#include <stdbool.h>

#include "cluster/migration/slot_set.h"
#include "cluster/nodes/failure_detector.h"
#include "meta/leader/node_command.h"

enum kw_migration_script {
    KW_SCRIPT_MEASURE,    /* key limits, slots; returns each slot's key count and largest key */
    KW_SCRIPT_BEGIN,      /* spare; returns its entries if a batch was interrupted */
    KW_SCRIPT_MARK,       /* target ID or "", then slot, tag, ...: see migration/steps.c; marks all if none has locks */
    KW_SCRIPT_EMPTY,      /* on the target: slots; returns those that have no keys there */
    KW_SCRIPT_LOCK,       /* chooses and locks a batch; see key_batches.c */
    KW_SCRIPT_SEND,       /* migrates the batch; see key_batches.c */
    KW_SCRIPT_FORGET,     /* spare; empties it */
    KW_SCRIPT_UNLOCK,     /* spare, tags; unlocks the batch in those slots */
    KW_SCRIPT_FIX_EXPIRY, /* on the target: tolerance in ms, then key, expiry, ... */
    KW_SCRIPT_TOUCH,      /* spare, role; a write with no lasting effect; returns INFO replication */
    KW_SCRIPT_CLEAR,      /* spare, slots; returns the number of remaining keys */
    KW_SCRIPT_REPAIR,     /* on the target: the spare's entries as key, value, ... */
    KW_SCRIPT_TAKE,       /* on the target: its ID, slots; claims and announces them */
    KW_SCRIPT_BUMP,       /* on the target: takes the highest epoch */
    KW_SCRIPT_MARKER, /* on the target: a marker (lua/scripts/event_markers.h); returns 1 if a proxy has received it */
    KW_SCRIPT_COUNT,  /* slots; returns each slot and its key count */
    KW_SCRIPT_ATOMIC, /* role, action, node ID, permit, slot ranges; see atomic.c */
    KW_SCRIPT_PURGE,  /* slot ranges that the node does not own; deletes their keys */
    KW_SCRIPTS,
};

/* Starts an EVAL with the script and its deadline, `expire_ms` from now. The caller appends the other arguments. */
void kw_migration_call_script(struct kw_node_command *call, enum kw_migration_script script,
                              const struct kw_probe *node, unsigned expire_ms);

void kw_migration_call_slots(struct kw_node_command *call, const struct kw_slot_set *slots);

/* Appends the credentials that SEND uses on the target, padded so that SLOWLOG truncates them. */
void kw_migration_call_login(struct kw_node_command *call, const struct kw_control_link_auth *auth);

#endif
