/* Analyzes the script that the current command calls (worker->scripts.use). Worker thread only. */
#ifndef KW_PROXY_REQUEST_CURRENT_SCRIPT_H
#define KW_PROXY_REQUEST_CURRENT_SCRIPT_H

#include "base/arg.h"
#include "cluster/catalog/command.h"

struct kw_worker;

/* Returns flags for the keys that the current command's script may touch; see lua/rewrite/analysis.h. */
unsigned kw_current_script_analyze(struct kw_worker *worker);

/* The same, but also inside MULTI. Returns 0 if the command calls no script. */
unsigned kw_current_script_effects(struct kw_worker *worker, const struct kw_command *cmd, const struct kw_arg *argv);

#endif
