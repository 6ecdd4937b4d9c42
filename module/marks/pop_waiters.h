/*
 * A primary's side of blocking pops. The server runs them itself, in a batch of their own:
 *
 *   KW.MARK n opening, KW.AWAIT ..., BLPOP ..., KW.ENDMARK
 *
 * The seal runs right after the pop, so a node with the mark n + 1 has that pop. The mark n alone says nothing, because
 * the pop can run hours later. This file gives the replicas the missing proof (pop_proof.h). A node that has it reports
 * n - 1 as the connection's last mark, so a proxy can treat a pop like any other write.
 *
 * The primary announces each waiter. Whenever it knows that all remaining waiters of a key are still blocked, it tells
 * the replicas that the key is settled. That is part of the last seal among the waiters that were served together. A
 * waiter thus stays in doubt only if the replication stream ends between a pop and that seal.
 *
 * A blocked waiter does not keep its keys dirty. Each write to one of them touches it instead, which also covers the
 * pop that it causes, because the server serves blocked clients before it runs the next command.
 *
 * Main thread only.
 */
#pragma once

#include "module/marks/seal_stream.h"
#include "module/server/api.h"

#define KW_AWAIT_COMMAND "kw.await"

/*
 * KW.AWAIT class sources key [key ...] declares that the open batch is one blocking command. It pops from the first
 * `sources` keys, and may push to the others. The server must serve the waiters of a key that have the same class in
 * the order in which they have blocked. Class 0 promises nothing, not even that only a write can wake the command.
 */
rm_command_fn kw_pop_waiters_await_command;

/* Call it when a connection opens another batch. */
void kw_pop_waiters_on_opening(uint64_t client_id);
/* Call it for each seal. Ends the connection's wait, if any, and sets the seal's keys until the next call. */
void kw_pop_waiters_on_seal(uint64_t client_id, struct kw_streamed *seal);

/* The server's events. The first one must precede that of marks.h. */
void kw_pop_waiters_on_disconnect(const rm_client_info *client);
void kw_pop_waiters_on_loop(bool after_sleep);
void kw_pop_waiters_on_replica_online(void);
