/* Failback keeps the primaries spread over hosts and zones. Loop thread only. */
#pragma once

struct kw_failover;

/* Starts a failback if one is due. Call it several times per second, on every metadata node. */
void kw_failback_tick(struct kw_failover *failover);
