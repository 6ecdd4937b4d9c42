/* A node whose replication offset no longer describes its data. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* The filter must call kw_divergence_between_scripts() once the script has ended. Only divergence.c changes it. */
extern bool kw_divergence_script_is_demoted;

/* Call it from the server's role event. `was_primary` is true if the node was the primary of an order until then. */
void kw_divergence_on_role_change(bool was_primary);
/* Call it after the fence has been updated, and before the first command that follows a demoted script. */
void kw_divergence_between_scripts(void);
/* Looks for new rejections. Returns true if the node is a replica that has diverged. */
bool kw_divergence_check(void);
/* Does the same for a caller that checks each batch. It is cheaper while the server has sent no error to anyone. */
bool kw_divergence_check_often(void);
/* Keeps a diverged replica from replying to its primary's request for an acknowledgment. */
void kw_divergence_on_replconf(rm_command *replconf);
/* Call it from the server's timer, after that has queued its own acknowledgment and before it is sent. */
void kw_divergence_tick(void);
void kw_divergence_on_loading(uint64_t phase);
/* Returns the newest release that a diverged replica may copy now, or 0. The primary checks it with the next one. */
int kw_divergence_newest_source(void);
bool kw_divergence_may_copy(struct kw_text newest_source);
