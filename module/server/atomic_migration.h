/*
 * The servers' own atomic slot migration: its events, and the private messages of CLUSTER SYNCSLOTS. Redis and Valkey
 * have different protocols. meta/migration/server_atomic_migration.c lists the tested releases.
 */
#pragma once

#include "module/lib/slots.h"
#include "module/server/api.h"

typedef enum { KW_JOB_EXPORTING, KW_JOB_IMPORTING, KW_JOB_COMPLETED, KW_JOB_FAILED } kw_job_event;

typedef void kw_job_fn(kw_job_event event, const char *name, int first_slot, const kw_slot_set *slots);

/* Subscribes to the events of the server's jobs. Returns true if it has Valkey's protocol. */
bool kw_atomic_init(rm_context *context, kw_job_fn *on_job);
/* Returns false if the node only stores the slot, as during an import. */
bool kw_atomic_slot_is_served(int slot);
/* Returns true if the stream of a job lacks the writes that follow a script in the same MULTI. */
bool kw_atomic_omits_writes_after_script(void);
/* Returns true while Valkey runs an import. */
bool kw_atomic_is_importing(void);
/* Forgets the imports, which a promoted replica does not resume. */
void kw_atomic_on_role_change(void);

typedef enum {
    KW_SYNC_OTHER,         /* any other command */
    KW_SYNC_PAUSE_REQUEST, /* from a Valkey target */
    KW_SYNC_ACK,           /* from the target; on Redis, it can start the pause */
    KW_SYNC_LAST,          /* from the source; the target takes the slots when it reads this */
} kw_sync_message;

/* These inspect or rewrite a command in the filter. */
kw_sync_message kw_atomic_read_message(rm_command *command);
/* Takes a target's message. Returns true if it may make the source pause, which it does only if `allows_pause`. */
bool kw_atomic_gate_pause(rm_command *command, bool allows_pause);
/* Replaces the source's last message, so that the target does not take the slots. */
void kw_atomic_void_last_message(rm_command *command);

void kw_atomic_cancel_job(void);
/*
 * Makes a Valkey target's job fail by closing its connection. It would wait for a lost source until 'repl-timeout'.
 * Does nothing while the node must not replicate, so repeat it until the job has ended.
 */
void kw_atomic_cancel_import(void);
/* Holds back the takeover of a Valkey target, or stops doing so. Returns false on failure. */
bool kw_atomic_prevent_takeover(bool on);
/* Tells the replicas that an import is complete. Returns false on failure. `job` has 40 bytes, or is shorter. */
bool kw_atomic_complete_on_replicas(rm_context *context, const char *job, const char *source, int first_slot);
/* Keeps a promoted Redis replica from deleting keys because of an earlier job. */
void kw_atomic_replace_last_job(rm_context *context);
