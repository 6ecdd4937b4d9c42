/* KEYWAY FAMILY STATS: what the workers of all proxies have counted about families. Worker's thread. */
#ifndef KW_PROXY_KEYSPACE_FAMILY_STATS_H
#define KW_PROXY_KEYSPACE_FAMILY_STATS_H

struct kw_worker;

/* Tells the metadata service what is new, every two seconds. To be called about ten times a second. */
void kw_family_stats_tick(struct kw_worker *worker);

#endif
