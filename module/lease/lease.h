/* The primary's lease on this node, which rule.h defines, and the guards of replication that it relies on. */
#pragma once

#include "module/lease/divergence.h"
#include "module/lease/rule.h"
#include "module/lease/takeover.h"
#include "module/lib/text.h"
#include "module/server/call.h"
#include "module/server/context.h"

extern const struct kw_lease_rule *const kw_lease; /* this node's state; only lease.c changes it */

void kw_lease_init(rm_context *context);
rm_command_fn kw_lease_command;
/* Call it before anything else learns of the change. */
void kw_lease_on_role_change(void);
void kw_lease_on_primary_link(bool is_up);
/* Returns the ID of the only node that this one may copy, which is its own if it may copy none; or "". */
const char *kw_lease_primary_id(void);
/* Notes a WAIT. A transaction repeats it until a member that lags is covered, so the leader must then hurry. */
void kw_lease_on_wait(void);
/* Makes a replica drop its link and take a new replication ID. Never call it during a command of the primary. */
void kw_lease_leave_history(void);
/* Call it before and after each sleep of the event loop. */
void kw_lease_on_loop(void);
/* Call it from the server's periodic timer. */
void kw_lease_on_cron(void);
/* Call it from each keyspace event "del". */
void kw_lease_on_deletion(void);
void kw_lease_on_loading(uint64_t phase);
void kw_lease_on_shutdown(void);
/* Inspects a REPLCONF in the filter, and may rewrite it. */
void kw_lease_on_replconf(rm_command *replconf);
/* Returns false if the filter must replace this SYNC or PSYNC with KW.UNLEASED. */
bool kw_lease_allows_sync(rm_command *sync);
/* Call it only on a cluster node. */
void kw_lease_print_info(rm_info_context *info);

/* Call it from the filter for each command, except the module's own calls. */
static inline void kw_lease_before_command(struct kw_text name) {
    if (kw_lease_takeover_is_due) {
        /* A script's next call would fail on a replica. The takeover must not run during a replica's command. */
        bool may_be_script_call = kw_context_is_in_script() && !kw_text_is(name, "replconf");
        if (may_be_script_call) kw_lease_takeover_run();
    }

    bool demoted_script_has_ended = kw_divergence_script_is_demoted && !kw_context_is_in_script();
    if (demoted_script_has_ended) kw_divergence_between_scripts();
}
