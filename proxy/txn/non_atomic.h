/*
 * Commands inside MULTI that no single node can run: those that the proxy answers, or that go to all shards (INFO,
 * CLIENT SETNAME, DBSIZE, FLUSHDB). They run one after the other at EXEC, beside the atomic step of the commands with
 * keys: before it where they were queued first and nothing is watched, else behind it. All replies are gathered, and
 * leave as one list in the order of the queue. Worker's thread.
 */
#ifndef KW_PROXY_TXN_NON_ATOMIC_H
#define KW_PROXY_TXN_NON_ATOMIC_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_asides;
struct kw_command;
struct kw_frame_source;
struct kw_session;

/* Whether the command can be served like this. It must have exactly one reply, and must not block. */
bool kw_aside_fits(const struct kw_command *cmd);

/* Queues a copy, behind `queued` commands of the atomic step. `*asides` is own, and NULL at first. */
void kw_asides_add(struct kw_asides **asides, struct kw_session *session, unsigned queued, const struct kw_arg *argv,
                   size_t argc);
void kw_asides_free(struct kw_asides *asides);
size_t kw_asides_bytes(const struct kw_asides *asides);

/* Whether the command may still join the atomic step: it would run before some that were queued earlier. */
bool kw_asides_allow(const struct kw_asides *asides, const struct kw_command *cmd, struct kw_str *error);

enum kw_asides_turn {
    KW_ASIDES_WAIT,    /* EXEC is to be given again */
    KW_ASIDES_KEYS,    /* the caller begins the atomic step, and calls again */
    KW_ASIDES_OVER,    /* the client has its reply */
    KW_ASIDES_ABORTED, /* likewise, but the atomic step did not run */
};

/* Runs one command outside the transaction. Returns false if it must wait. */
typedef bool kw_aside_run_fn(struct kw_session *session, const struct kw_frame_source *frame);
enum kw_asides_turn kw_asides_go_on(struct kw_asides *asides, kw_aside_run_fn *run);

#endif
