/*
 * MONITOR: clients that see every command that the proxy receives. The worker of the client that sent a command formats
 * the line. Lines are collected during a loop turn, and sent as one message to each worker that has monitors.
 */
#ifndef KW_PROXY_COMMANDS_MONITOR_H
#define KW_PROXY_COMMANDS_MONITOR_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

struct kw_big;
struct kw_request_parse;
struct kw_session;
struct kw_worker;

/* A worker's share of MONITOR. Starts as all zeros. */
struct kw_monitor_state {
    struct kw_session *sessions;          /* the monitors; list by rare->monitor_next */
    _Atomic unsigned count;               /* length of that list; every worker reads it */
    struct kw_str lines;                  /* owned; not sent to the monitors yet */
    struct kw_script_feeds *script_feeds; /* owned; NULL if none are open; see monitor_scripts.h */
};

/* Ends MONITOR. Does nothing if the session is not a monitor. */
void kw_monitor_end(struct kw_session *session);

/* Whether the command is refused because a monitor may not read or write keys. */
bool kw_monitor_refuses(const struct kw_session *session, const struct kw_command *cmd);

/*
 * Formats the line for a command that is about to run. Large arguments that `argv` does not have are in `bigs`. Of
 * arguments that have not arrived, only the number is shown. `line` stays empty when the command is not shown.
 */
void kw_monitor_line(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                     const struct kw_request_parse *parse, const struct kw_big *bigs, struct kw_str *line);
/* Sends the line to the monitors. Call it when `session` has started the command. */
void kw_monitor_show(struct kw_session *session, const struct kw_str *line);
/* Does the same for the queued commands of a transaction. `frames` starts with MULTI. */
void kw_monitor_show_queued(struct kw_session *session, const struct kw_str *frames);
/* Does the same for a call that a script has made. */
void kw_monitor_show_script_call(struct kw_worker *worker, unsigned database, const struct kw_arg *argv, size_t argc);

/* Sends the collected lines. Call it at the end of a loop turn, before replies are sent. */
void kw_monitor_flush(struct kw_worker *worker);

#endif
