/*
 * Decides when a client's request is sent, and whether it is sent again. This directory does no I/O, and knows links
 * and nodes only by their addresses. proxy/request/ reports events to it and carries out its answers. The simulator in
 * tests/unit/proxy/order_sim/ does the same with model nodes. All functions run on the client's worker thread.
 *
 * The problem is that a node can reject one command of a pipeline, and still run the next. A client sends SET k 1 and
 * SET k 2. The first meets a lock, which is released before the second arrives. A simple retry would leave k at 1.
 *
 * Invariants
 *
 *   1. A write runs at most once in the data that survives. It is resent only if the node has rejected it or has not
 *      received all of it, or if the next node proves that it lacks the write.
 *   2. A client's requests for one slot are sent in order, and those in flight share one link.
 *   3. Its requests for one key take effect in order, unless both are reads. If a later one has run first, the earlier
 *      one fails instead of being resent. A write that has failed with INDOUBT can take effect at any time.
 *   4. A message follows all earlier writes. A request for all slots, such as FLUSHALL, keeps its place among all
 *      other requests.
 *   5. Every request gets one reply, which is never a redirect. An error says that the command did not run only if that
 *      is certain.
 *   6. A write to a list or a stream follows the earlier writes to other types in other slots: see push.h.
 *   7. A strict request takes effect after all earlier ones, except those that have failed: see strict.h.
 *   8. No failover takes back what the reply to a durable write or a checked read has shown: see confirm.h.
 *
 * Requests for different slots are otherwise independent. Replies are put back in order in request/reply/reply_queue.c.
 *
 * A request is active from its arrival until its outcome is final. It is then in its client's queue (queue.h), and is
 * either in flight or parked. It stays in flight until its reply is confirmed (confirm.h). Only a pass sends a parked
 * request, whether for the first time or again.
 *
 *   Event                      Reported to                  Answer
 *   -------------------------  ---------------------------  -------------------------------------------------------
 *   A command is read          gate.h                       Start it, or wait for the earlier ones
 *   A request arrives          arrival.h, the fast path     Send, or hold for a pass
 *   The queue has changed      pass.h                       For each parked request: send, hold, fail or start
 *     or a retry is due          bundle.h, txn.h              What is sent or started together with it
 *                                batch.h                      What joins a queued batch
 *   A reply arrives            retry.h                      Fail the rejected requests that it has overtaken
 *   A seal has its receipt     confirm.h                    Release each reply, or wait for the replicas
 *   A timed read is confirmed  timed_read.h                 Complete it, keep it, or start over
 *   A batch commits or aborts  batch.h                      Start the next, or park its members
 *   A split read is complete   split_read.h                 Reply, or start over
 *   The proxy fails a write    push.h                       Fail the pushes that have waited for it
 *   A lock rejects a request   outcome.h, then locks.h      Resend or fail, and the delay
 *   A redirect arrives         outcome.h, then redirect.h   Resend or fail, the delay, and the node
 *   A feature returns it       retry.h, then outcome.h      Resend or fail, and the delay
 *   A link is lost             outcome.h, then loss.h       Resend, fail, or ask the next node
 *   That node reports          loss.h                       Resend or fail
 *   A timer fires              deadline.h, then outcome.h   Keep waiting, or fail
 *   Its node is down           outage.h                     Keep waiting, or fail before the timeout
 *
 * The table in gate.h says when a command waits before it starts, and `enum kw_order_hold` in state.h why an active
 * request does. The table in outcome.c says when a request is resent. Other code reports events and facts, but neither
 * parks a request nor holds a client's input: tests/tools/check_structure.py enforces that.
 *
 * docs/internals/requests.md has the node's side of the protocol, and the rejected alternatives.
 */
#pragma once

#include "proxy/order/arrival.h"
#include "proxy/order/batch.h"
#include "proxy/order/bundle.h"
#include "proxy/order/confirm.h"
#include "proxy/order/deadline.h"
#include "proxy/order/gate.h"
#include "proxy/order/locks.h"
#include "proxy/order/loss.h"
#include "proxy/order/outage.h"
#include "proxy/order/outcome.h"
#include "proxy/order/pass.h"
#include "proxy/order/push.h"
#include "proxy/order/queue.h"
#include "proxy/order/redirect.h"
#include "proxy/order/retry.h"
#include "proxy/order/split_read.h"
#include "proxy/order/strict.h"
#include "proxy/order/timed_read.h"
#include "proxy/order/txn.h"
