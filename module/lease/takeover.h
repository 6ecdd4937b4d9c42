/* Promotes the primary of an order again after a stale claim has demoted it. */
#pragma once

#include "module/lease/rule.h"

/* The caller must run kw_lease_takeover_run() before a script's next call. Only takeover.c changes it. */
extern bool kw_lease_takeover_is_due;

/* Returns how often this process has taken over again. */
long long kw_lease_takeover_count(void);
/* Call it from the server's role event, if gossip has demoted the primary of the order. */
void kw_lease_takeover_on_demotion(uint64_t now_ms);
/* Runs the takeover that is due, if any. Never call it during a command of a replica. */
void kw_lease_takeover_run(void);
/* The same, from the event loop or a load. No script is running then. */
void kw_lease_takeover_between_scripts(void);

/* These tell a former primary from a possible successor. Call them after the rule has accepted the message. */
void kw_lease_takeover_on_report(const struct kw_node_id *sender);
void kw_lease_takeover_on_prepare(void);
void kw_lease_takeover_on_grant(void);
