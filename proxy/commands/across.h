/*
 * Commands whose keys lie in several slots, done in one atomic step (the setting cross-slot): makes the job for
 * across/engine.h from what the client has sent. Worker's thread.
 */
#ifndef KW_PROXY_COMMANDS_ACROSS_H
#define KW_PROXY_COMMANDS_ACROSS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

struct kw_plan;
struct kw_session;

/* Whether the setting is on. */
bool kw_across_is_on(const struct kw_session *session);

/*
 * Whether the command has keys in one slot at most, and yet needs a step over several, since it finds further keys
 * while it runs: SORT by other keys, or such a script. Where a key has a hash tag the others are taken to have it, too.
 */
bool kw_across_roams(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                     const struct kw_plan *plan);

/* Counts a command that was refused for the slots of its keys, for KEYWAY ADVICE. */
void kw_across_note_refused(const struct kw_session *session, const struct kw_arg *argv, const struct kw_plan *plan);

/* Whether one step over several slots can have the command. If not, `error` is the reply. `argv` NULL: it is queued. */
bool kw_across_serves(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                      size_t argc, struct kw_str *error);

/* Begins a command that kw_across_serves(). Its reply comes later, and whatever the client sends next waits for it. */
void kw_across_command(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                       size_t argc);

/* The same for a command that blocks, and kw_across_blocks(). */
bool kw_across_blocks(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);
void kw_across_block(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/*
 * WATCH over several slots: no node can tell whether keys of another one were changed. So WATCH reads a digest of each
 * value, and the transaction compares. Keys of one slot are watched by their node as always, until EXEC turns out to
 * need digests of them. False: it is such a WATCH, and its keys are noted.
 */
bool kw_across_watches(struct kw_session *session, const struct kw_arg *argv, size_t argc, const struct kw_plan *plan);
void kw_across_watch(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* The same for a transaction: `frames` has MULTI and the `count` queued commands in RESP. */
void kw_across_transaction(struct kw_session *session, const struct kw_command *cmd, const struct kw_str *frames,
                           unsigned count, uint8_t replicas);

#endif
