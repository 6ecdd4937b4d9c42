/*
 * The servers' own atomic slot migration: its events, and the private messages of CLUSTER SYNCSLOTS. Redis and Valkey
 * have different protocols. kw_release_migrates_atomically() knows the tested releases.
 */
#pragma once

#include "cluster/slot_set.h"
#include "module/lib/key.h"
#include "module/server/api.h"

enum kw_atomic_migration_job_event {
    KW_ATOMIC_MIGRATION_EXPORTING,
    KW_ATOMIC_MIGRATION_IMPORTING,
    KW_ATOMIC_MIGRATION_COMPLETED,
    KW_ATOMIC_MIGRATION_FAILED
};

typedef void kw_atomic_migration_job_fn(enum kw_atomic_migration_job_event event, const char *name, int first_slot,
                                        const struct kw_slot_set *slots);

/* Subscribes to the events of the server's jobs. Returns true if it has Valkey's protocol. */
bool kw_atomic_migration_init(rm_context *context, kw_atomic_migration_job_fn *on_job);
/* Returns false if the node only stores the slot, as during an import. */
bool kw_atomic_migration_slot_is_served(int slot);
/* Returns true if the stream of a job lacks the writes that follow a script in the same MULTI. */
bool kw_atomic_migration_omits_writes_after_script(void);
/* Returns true while Valkey runs an import. */
bool kw_atomic_migration_is_importing(void);
/* Forgets the imports, which a promoted replica does not resume. */
void kw_atomic_migration_on_role_change(void);

enum kw_atomic_migration_message {
    KW_SYNC_OTHER,         /* any other command */
    KW_SYNC_PAUSE_REQUEST, /* from a Valkey target */
    KW_SYNC_ACK,           /* from the target; on Redis, it can start the pause */
    KW_SYNC_LAST,          /* from the source; the target takes the slots when it reads this */
};

/* These inspect or rewrite a command in the filter. */
enum kw_atomic_migration_message kw_atomic_migration_read_message(rm_command *command);
/* Takes a target's message. Returns true if it may make the source pause, which it does only if `allows_pause`. */
bool kw_atomic_migration_gate_pause(rm_command *command, bool allows_pause);
/* Replaces the source's last message, so that the target does not take the slots. */
void kw_atomic_migration_void_last_message(rm_command *command);

void kw_atomic_migration_cancel_job(void);
/*
 * Makes a Valkey target's job fail by closing its connection. It would wait for a lost source until 'repl-timeout'.
 * Does nothing while the node must not replicate, so repeat it until the job has ended.
 */
void kw_atomic_migration_cancel_import(void);
/* Holds back the takeover of a Valkey target, or stops doing so. Returns false on failure. */
bool kw_atomic_migration_prevent_takeover(bool on);
/* Tells the replicas that an import is complete. Returns false on failure. `job` has 40 bytes, or is shorter. */
bool kw_atomic_migration_complete_on_replicas(rm_context *context, const char *job, const char *source, int first_slot);
/* Keeps a promoted Redis replica from deleting keys because of an earlier job. */
void kw_atomic_migration_replace_last_job(rm_context *context);

/* Called for each range when an import starts. Set it before the first event. */
extern void (*kw_atomic_migration_on_import)(int first_slot, int last_slot);
