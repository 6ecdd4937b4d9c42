/*
 * Makes the reply to a change of the ACL users mean that every connected proxy enforces it.
 *
 * Each proxy keeps reporting which version of the users its workers enforce. The leader replies with the lowest version
 * of all proxies that still report, and a change is complete once that has reached its own. A frozen proxy stops
 * reporting, so it is skipped. cluster/acl/freshness.h keeps it from serving until it has caught up.
 *
 * It exists only with a metadata service. Call on the main thread, unless noted.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

struct kw_enforcement;
struct kw_server;
struct kw_users_change;
struct kw_worker;

/* `server` is borrowed. Call it before the workers start. */
struct kw_enforcement *kw_enforcement_new(uv_loop_t *loop, struct kw_server *server);
/* Close it after the workers have stopped, and free it with kw_free() after the loop has exited. */
void kw_enforcement_close(struct kw_enforcement *enforcement);

/* Call before a linearizable read of the users is sent, and after its result has been published. */
void kw_enforcement_begin_read(struct kw_enforcement *enforcement);
void kw_enforcement_end_read(struct kw_enforcement *enforcement);

/* Call after the users with this version have been sent to the workers. */
void kw_enforcement_on_published(struct kw_enforcement *enforcement, uint64_t version);

/* Calls change->done once all proxies enforce `version`. After a timeout, replaces the reply with an error first. */
void kw_enforcement_await(struct kw_enforcement *enforcement, struct kw_users_change *change, uint64_t version);

/* Blocks until the proxy's users can be trusted, and gives the worker the newest. May close sessions. Worker thread. */
void kw_enforcement_renew(struct kw_worker *worker);
