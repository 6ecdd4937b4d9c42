/*
 * Shares the texts of scripts among the proxies, by way of the metadata service. So a script that was loaded at one
 * proxy can be called at any other, also after that one has been restarted and the nodes have lost it:
 *
 *   SCRIPT LOAD   is sent to the nodes once the service has the text
 *   EVAL          is sent at once, and its text goes to the service beside it
 *   EVALSHA       waits for the text if this process does not have it
 *   SCRIPT FLUSH  waits until no proxy has any text
 *
 * A command that waits stays in its session's input. Without a metadata service nothing waits, and the texts that this
 * process has seen must do. Worker's thread.
 */
#ifndef KW_PROXY_SCRIPTING_REGISTRY_H
#define KW_PROXY_SCRIPTING_REGISTRY_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "cluster/catalog/command.h"

struct kw_session;
struct kw_worker;

enum kw_script_turn {
    KW_TURN_RUNS,
    KW_TURN_WAITS,   /* the command is to be given again; the session is marked, and resumed in time */
    KW_TURN_REFUSED, /* the client has got the error */
};

/*
 * To be called for a command flagged KW_CMD_NOSCRIPT, with the client's own words, before it runs. If it calls a script
 * or function, worker->scripts.use refers to the row that counts it.
 */
enum kw_script_turn kw_script_texts_turn(struct kw_session *session, const struct kw_command *cmd,
                                         const struct kw_arg *argv, size_t argc);
/* The command was run, or refused: what it had waited for does not count for the next one. */
void kw_script_texts_taken(struct kw_session *session);

/* The client is being closed. */
void kw_script_texts_leave(struct kw_session *session);
/* About ten times a second: now and then tells the service which scripts are in use, so that it keeps them. */
void kw_script_texts_tick(struct kw_worker *worker);
/* Create and free the worker's state, before its loop starts and after it has ended. */
void kw_script_texts_init(struct kw_worker *worker);
void kw_script_texts_free(struct kw_worker *worker);

#endif
