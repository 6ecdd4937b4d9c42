/*
 * Injects faults into the commands of control links, for tests (docs/internals/testing.md). Only the environment of
 * keyway-meta can enable it, so no setting or command does. Everything runs on the event loop's thread.
 *
 * The faults are those that TCP permits. A connection keeps its order, and a loss breaks it:
 *
 *   delay-command  The command and those behind it arrive up to 4 seconds later, even if the link gives up before.
 *   delay-reply    Likewise for the replies.
 *   late-command   The connection breaks at once, but the command still arrives, up to 4 seconds later.
 *   lose-command   The connection breaks, and the command never arrives.
 *   lose-reply     The command arrives, and the connection breaks before its reply does.
 *   pause          The process stops itself with SIGSTOP after its last check, just before it writes the command.
 *                  The test must resume it.
 *   pause-after    Likewise just after the write, so that the reply is the first thing that it reads when it resumes.
 *
 * The test writes a plan to a file, which is read before every command. An empty or missing file injects nothing:
 *
 *   seed=7 lose-reply=20 pause=5 only=KW.MOVE APPLY
 *
 * A fault's number is its probability per 1,000 commands. Faults strike the links that move keys. With `only`, which
 * comes last, they instead strike the commands of any link that contain its text.
 */
#pragma once

#include "base/net/stream.h"

/* A fault that is in progress on one connection. It frees itself. */
struct kw_link_fault;

/* The path of the plan, or NULL unless faults are enabled. */
extern const char *kw_link_faults_path;

/* Enables the faults and logs a warning, unless `path` is NULL or empty. It is borrowed forever. */
void kw_link_faults_enable(const char *path);

/*
 * May start a fault for a command that is about to be written to `stream`. Faults must be enabled. `*current` belongs
 * to the connection, and is NULL unless a fault is in progress. A broken connection is reported later, by `on_end`.
 */
void kw_link_faults_inject(struct kw_link_fault **current, struct kw_stream *stream, bool moves_keys, int argc,
                           const char **argv, const size_t *argv_len);

/* These replace kw_stream_write() and kw_stream_close() during a fault. The stream may close seconds later. */
int kw_link_faults_write(struct kw_link_fault *fault, const void *bytes, size_t len);
void kw_link_faults_close(struct kw_link_fault *fault);
