/* The commands that run the steps of a transaction, and the calls of a hop's script. */
#pragma once

#include "module/server/api.h"
#include "module/txn/step/server_table.h"

/*
 * The running script is part of a hop, so its calls must pass kw_step_server_divert_call(). Only step_server.c changes
 * it.
 */
extern bool kw_step_server_is_in_hop;

void kw_step_server_init(const struct kw_step_features *features);
/* Call it when the role changes, and when data is loaded. */
void kw_step_server_on_new_term(void);
/* Call it from the server's periodic timer. */
void kw_step_server_on_cron(void);
rm_command_fn kw_step_server_command;          /* KW.STEP, KW.STEP_RO and KW.HOP */
rm_command_fn kw_step_server_call_command;     /* KW.CALL and KW.CALL_RO */
rm_command_fn kw_step_server_hold_command;     /* KW.HOLD */
rm_command_fn kw_step_server_new_keys_command; /* KW.NEWKEYS */
/* Returns false if a flush keeps a request that began at this time from locking the key. Call it in a command. */
bool kw_step_server_flush_admits(rm_context *context, struct kw_text key, uint64_t since_ms);
/* Call it for each key that is created, so that a running flush deletes it (flush_hold.h). */
void kw_step_server_on_new_key(const rm_string *key);
/* For the filter. Returns true if the command is a call of the hop's script, which it may have rewritten. */
bool kw_step_server_divert_call(rm_command *command);
/* Drops the hop if its script has ended without finishing it, as after SCRIPT KILL. */
void kw_step_server_check_script(void);

/* ---- The server's events for eviction_guard.h. Each `context` is that of the event. */

/* Call this when the role or the configuration has changed. */
void kw_step_server_review_guard(rm_context *context);
/* Call this between commands. Returns false while an evicted key cannot be restored yet, as during a pause. */
bool kw_step_server_run_guard(rm_context *context, bool pins_all);
/* Returns true if the key was evicted, and is going to be restored. */
bool kw_step_server_on_key_event(rm_context *context, int type, const char *event, struct kw_text key);
void kw_step_server_on_flush(void);
