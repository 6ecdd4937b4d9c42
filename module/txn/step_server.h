/* Connects the steps (steps.h) to this server, for the duration of one of the module's commands. */
#ifndef KW_MODULE_TXN_STEP_SERVER_H
#define KW_MODULE_TXN_STEP_SERVER_H

#include "module/server/catalog.h"
#include "module/txn/steps.h"

/* What other features decide for the steps. See kw_families_block(), kw_families_update() and kw_queues_admit_call().
 */
typedef struct {
    bool (*is_blocked)(kw_text key, bool has_started);
    kw_text (*update_name)(kw_arena *arena, kw_text key);
    bool (*admit_call)(kw_list *argv);
} kw_step_features;

void kw_step_server_init(const kw_step_features *features);
/* Call it when the role changes, and when data is loaded. */
void kw_step_server_on_new_term(void);

/* Begins a command that starts or resumes a step. Until it ends, the returned functions use its context. */
const kw_step_server *kw_step_server_begin(rm_context *context, bool may_replicate);
/* Likewise for a call of the paused step's script. `argv` has the texts of `strings`, and the original name. */
void kw_step_server_begin_call(rm_context *context, const kw_command_info *info, rm_string **strings,
                               const kw_text *argv);
/* Replies to that command with well-formed RESP. */
void kw_step_server_reply(kw_text text);
void kw_step_server_end(void);

#endif
