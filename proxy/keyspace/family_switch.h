/*
 * Carries out a change of families at the workers: proxy/meta/families.h says when. Clients notice that their commands
 * wait for a moment. Those that have asked nodes for news of keys which get another name, or block on one, are
 * disconnected; their transactions fail as after a write by somebody else. Main thread.
 */
#ifndef KW_PROXY_KEYSPACE_FAMILY_SWITCH_H
#define KW_PROXY_KEYSPACE_FAMILY_SWITCH_H

#include <uv.h>

#include "proxy/meta/families.h"

struct kw_families_work;
struct kw_server;

/* Has database 0 use the families of these lines, which are valid, and sets server->names_change. Before workers start.
 */
struct kw_families_work *kw_families_work_new(uv_loop_t *loop, struct kw_server *server, const char *lines);
/* As struct kw_family_hooks has it; `work` is a struct kw_families_work. */
void kw_families_work_enter(void *work, enum kw_family_phase phase, const char *lines, kw_family_done *done, void *ctx);
/* Nothing is entered any more. The loop has to run once more. */
void kw_families_work_close(struct kw_families_work *work);
/* When workers and loop have ended. */
void kw_families_work_free(struct kw_families_work *work);

#endif
