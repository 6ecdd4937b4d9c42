/* Counts script and function calls for KEYWAY SCRIPTS (lua/script/stats.h), and logs slow ones. */
#ifndef KW_PROXY_SCRIPTING_COUNT_H
#define KW_PROXY_SCRIPTING_COUNT_H

struct kw_request;
struct kw_worker;

/* Records a completed call. Worker thread only. */
void kw_script_count(struct kw_worker *worker, const struct kw_request *req);

#endif
