/*
 * Turns a client's commands into cross-slot transactions, which then wait in its pipeline (proxy/txn/pipeline.c).
 * Call these functions on the worker's thread.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"
#include "cluster/durability.h"

struct kw_call;
struct kw_plan;
struct kw_request;
struct kw_session;

/*
 * Call before planning a script that may use undeclared keys. Its plan depends on the topology, and on whether the
 * nodes have the module. Returns true if those are not known yet, and the command must be retried when the pipeline is
 * idle.
 */
bool kw_cross_slot_awaits_probe(struct kw_session *session);

/*
 * Returns true if the current command's declared keys are in at most one slot, but it may use
 * others: SORT with patterns, or a script whose plan says so.
 */
bool kw_cross_slot_may_leave_slot(const struct kw_call *call);
/* Runs such a command. `slot` is that of its declared keys, or -1. Returns false if it must wait. */
bool kw_cross_slot_run_leaving(const struct kw_call *call, int slot);

/* Runs a command that the planner rejected or that must not be split, or sends its error. Returns false to wait. */
bool kw_cross_slot_run_or_reject(const struct kw_call *call, const struct kw_plan *plan);

/*
 * Handles a node's error reply to a wrapped script. If the script needs another shard, starts a transaction that
 * completes `req` and returns true.
 */
bool kw_cross_slot_resume_script(struct kw_request *req, const char *error, size_t len);

/* Returns true if the command can be part of a transaction. Otherwise, writes the error. */
bool kw_cross_slot_accepts(const struct kw_command *cmd, struct kw_str *error);

/* Starts MOVE or COPY as the script call from kw_keyspace_copy_as_script(). */
void kw_cross_slot_run_copy(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                            size_t argc, const struct kw_str *call, struct kw_durability durability);

/*
 * Remembers the keys of a WATCH, which a cross-slot EXEC has to lock. Returns true if the client now watches several
 * slots, in which case kw_cross_slot_run_watch() must run the command.
 */
bool kw_cross_slot_record_watch(struct kw_session *session, const struct kw_arg *argv, size_t argc,
                                const struct kw_plan *plan);
bool kw_cross_slot_run_watch(struct kw_call *call);

/*
 * Call this before forwarding a single-slot EXEC that follows WATCH. It makes EXEC wait while a watched key is locked.
 * `frames` has MULTI and the queued commands in RESP.
 */
void kw_cross_slot_await_watched(struct kw_session *session, const struct kw_str *frames);

/* Starts EXEC and takes over the client's watches. `frames` has MULTI and the `count` queued commands in RESP. */
void kw_cross_slot_exec(struct kw_session *session, const struct kw_command *cmd, const struct kw_str *frames,
                        unsigned count, struct kw_durability durability);
