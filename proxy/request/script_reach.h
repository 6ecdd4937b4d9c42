/* Analyzes the script that the current command calls (worker->scripts.use). Worker's thread. */
#ifndef KW_PROXY_REQUEST_SCRIPT_REACH_H
#define KW_PROXY_REQUEST_SCRIPT_REACH_H

#include "base/arg.h"
#include "cluster/catalog/command.h"

struct kw_worker;

/* Which keys the script of the command that is being handled may touch: see lua/rewrite/analysis.h. */
unsigned kw_script_texts_reach(struct kw_worker *worker);

/* Returns kw_script_side_effects() for the script that the current command calls, also inside MULTI. 0 if it calls
 * none. */
unsigned kw_script_texts_effects(struct kw_worker *worker, const struct kw_command *cmd, const struct kw_arg *argv);

#endif
