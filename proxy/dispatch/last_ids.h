/*
 * A blocking XREAD starts only after the client's earlier commands have replied. If it resolved `$` then, it would miss
 * an entry that another client has added in response to one of them. Silent lookups of the last IDs therefore travel
 * with those commands, and request/blocking/blocking.h puts their results into the XREAD.
 */
#pragma once

struct kw_call;

/* Call it just before a blocking command is enqueued, on the worker's thread. Ignores commands other than XREAD. */
void kw_last_ids_look_up(const struct kw_call *call);
