/* Ends scripts and functions that run for longer than script-kill-after, if they have not written. Worker's thread. */
#ifndef KW_PROXY_UPSTREAM_SCRIPT_KILL_H
#define KW_PROXY_UPSTREAM_SCRIPT_KILL_H

#include <stdint.h>

struct kw_link;

/* To be called now and then for each link. */
void kw_script_kill_late(struct kw_link *link, uint64_t now_us);

#endif
