/* The private protocol between a primary and its replicas. A `command` is one that the filter is inspecting. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* Returns true for PSYNC as a replica sends it. The server itself denies a script's own call. */
bool kw_replication_is_psync(rm_command *command);
/* Makes a replica drop its link and take a new replication ID. Never call it during a command of the primary. */
void kw_replication_leave_history(void);
/* Takes a new replication ID, so that no node continues from the current one. A failure is a failed safety step. */
void kw_replication_change_history(void);
/* After such a failure, returns true while the server would still let a replica continue from that ID. */
bool kw_replication_has_abandoned_history(void);
/* Rewrites a PSYNC from that ID into a request for a full synchronization. */
void kw_replication_guard_psync(rm_command *command);

/*
 * Use this instead of rm.Replicate() for a command without keys. Valkey 9.1 tests an uninitialized local variable for
 * such a command, and fails its slot exports if a certain bit is set
 * (tests/assumptions/valkey-keyless-replication.sh). So this first zeroes the part of the stack that the call will use.
 */
#define KW_REPLICATE_KEYLESS(...) (kw_replication_zero_stack(), rm.Replicate(__VA_ARGS__))
void kw_replication_zero_stack(void);

/* Sends the commands that rm.Replicate() has queued outside of a command or a timer. */
void kw_replication_flush(void);

/* Returns true if the REPLCONF asks for an acknowledgment. The second function makes the replica ignore it. */
bool kw_replication_is_ack_request(rm_command *replconf);
void kw_replication_ignore_ack_request(rm_command *replconf);
/* Returns true if the REPLCONF acknowledges an offset. The second function makes it acknowledge nothing. */
bool kw_replication_read_ack(rm_command *replconf, uint64_t *offset);
void kw_replication_void_ack(rm_command *replconf);

/* Sets the note in this replica's handshakes, which is empty or starts with a node ID. */
void kw_replication_set_note(const char *note);
/* Removes the notes from a REPLCONF. Closes the connection instead if `accepts` returns false for one. */
void kw_replication_take_notes(rm_command *replconf, bool (*accepts)(struct kw_text note));
