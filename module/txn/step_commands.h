/* The commands that run the steps of a transaction, and the calls of a hop's script. */
#pragma once

#include "module/lib/arena.h"
#include "module/server/api.h"

/* What other features decide for the steps. See kw_step_server and kw_queues_admit_call().
 */
typedef struct {
    bool (*is_blocked)(kw_text key, bool has_started);
    bool (*is_hidden)(kw_text key);
    long long (*count_hidden)(void);
    kw_text (*update_name)(kw_arena *arena, kw_text key);
    bool (*admit_call)(kw_list *argv);
} kw_step_features;

/* The running script is part of a hop, so its calls must pass kw_hop_divert_call(). Only step_commands.c changes it. */
extern bool kw_script_is_hop;

void kw_step_commands_init(const kw_step_features *features);
/* Call it when the role changes, and when data is loaded. */
void kw_steps_on_new_term(void);
rm_command_fn kw_step_command; /* KW.STEP, KW.STEP_RO and KW.HOP */
rm_command_fn kw_call_command; /* KW.CALL and KW.CALL_RO */
/* For the filter. Returns true if the command is a call of the hop's script, which it may have rewritten. */
bool kw_hop_divert_call(rm_command *command);
/* Drops the hop if its script has ended without finishing it, as after SCRIPT KILL. */
void kw_hop_check_script(void);
