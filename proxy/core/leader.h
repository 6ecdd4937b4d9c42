/*
 * A worker's connection to the leader of the metadata service, for the commands of its clients: LOCK and SESSION. All
 * of them share it. Maps and settings reach the proxy by follow.h. Worker's thread.
 */
#ifndef KW_PROXY_CORE_LEADER_H
#define KW_PROXY_CORE_LEADER_H

#include "raft/client/leader_client.h"

struct kw_worker;

/* Made when it is first needed; the worker's. NULL: no metadata service is configured. Send by kw_leader_ask(). */
struct kw_leader_client *kw_worker_leader(struct kw_worker *worker);

/* The worker ends. */
void kw_worker_leader_close(struct kw_worker *worker);

/* Sends KEYWAY `subcommand` with up to three numbers, if there is a service. It may get lost: for repeated news. */
void kw_worker_leader_tell(struct kw_worker *worker, const char *subcommand, const unsigned *numbers, size_t count);

#endif
