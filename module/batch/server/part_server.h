/* The commands of queued batches (base/batch_wire.h), and the server's events for them. Main thread only. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

#define KW_AGE_COMMAND "kw.age"

/* Call it while the module loads. Returns false if the server has rejected a command. */
bool kw_part_server_init(rm_context *context);
rm_command_fn kw_part_server_prepare_command; /* KW.PREPARE and KW.PREPARE_RO */
rm_command_fn kw_part_server_step_command;    /* KW.PART and KW.PART_RO */
rm_command_fn kw_part_server_age_command;

/* A stage may have woken a client that the server has yet to serve. Only part_server.c changes it. */
extern bool kw_part_server_may_have_woken;
/* Call it from the filter for every command while that flag is set. */
void kw_part_server_before_command(rm_command *command);

/* Each `context` is that of the event. */
void kw_part_server_on_loop(rm_context *context);
void kw_part_server_before_sleep(rm_context *context); /* after everything that can begin a pause */
void kw_part_server_on_cron(rm_context *context);
void kw_part_server_on_key_event(rm_context *context, int type, const char *event, struct kw_text key);
void kw_part_server_on_new_key(rm_context *context, struct kw_text key);
void kw_part_server_on_flush(void);
/* Call it when the role changes, and when data is loaded. */
void kw_part_server_on_new_term(void);
