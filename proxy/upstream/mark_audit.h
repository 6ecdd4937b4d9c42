/*
 * Finds acknowledged writes that a failover has lost. After a link has closed, the owner of its last write's slot is
 * asked for the link's last mark. If that is below the mark of an acknowledged write, the write is gone.
 *
 * Clients no longer see an error in most failovers, so this is the only sign of such a loss on the proxy. It is
 * counted, logged, and reported to the metadata service as an event. Worker thread only.
 */
#pragma once

struct kw_worker;

/* Call it about ten times per second. */
void kw_mark_audit_tick(struct kw_worker *worker);
/* Frees the outstanding checks. Call it after the worker's last link has closed. */
void kw_mark_audit_drop_all(struct kw_worker *worker);
