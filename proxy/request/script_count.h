/* Counts the calls of scripts and functions, for KEYWAY SCRIPTS (lua/registry/stats.h), and names slow ones in the log.
 */
#ifndef KW_PROXY_REQUEST_SCRIPT_COUNT_H
#define KW_PROXY_REQUEST_SCRIPT_COUNT_H

struct kw_request;
struct kw_worker;

/* The call of a script has been answered. Worker's thread. */
void kw_script_count(struct kw_worker *worker, const struct kw_request *req);

#endif
