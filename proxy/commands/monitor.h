/*
 * MONITOR streams every command that the proxy receives to the monitoring clients. The sender's worker formats the
 * line. Lines are batched per loop iteration and sent as one message to each worker that has monitors. The calls
 * that a script makes are not shown, because only its node sees them.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

struct kw_big;
struct kw_call;
struct kw_request_parser;
struct kw_session;
struct kw_worker;

/* Per-worker MONITOR state. Zero-initialize before use. */
struct kw_monitor_state {
    struct kw_session *sessions; /* the monitors, linked through monitor_next */
    _Atomic unsigned count;      /* length of that list; every worker reads it */
    struct kw_str lines;         /* owned; not sent to the monitors yet */
};

/* Puts a session that is not a monitor into MONITOR mode. */
void kw_monitor_start(struct kw_session *session);
/* Takes the session out of MONITOR mode. Does nothing if it is not a monitor. */
void kw_monitor_stop(struct kw_session *session);

/* Returns true if the command must be rejected because a monitor may not read or write keys. */
bool kw_monitor_rejects(const struct kw_session *session, const struct kw_command *cmd);

/*
 * Formats the line for a command that is about to run. `bigs` holds the large arguments that `argv` lacks. Arguments
 * that have not arrived are only counted. Leaves `line` empty if the command is not shown.
 */
void kw_monitor_format_line(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                            const struct kw_request_parser *parse, const struct kw_big *bigs, struct kw_str *line);
/* Sends a line for each queued command of the session's transaction, as the client sent it. */
void kw_monitor_show_queued(struct kw_session *session);

/* Sends the batched lines. Call at the end of a loop iteration, before replies are sent. */
void kw_monitor_flush(struct kw_worker *worker);

/* A stage (core/features.h) that runs a command and shows it. */
bool kw_monitor_run(struct kw_call *call);
/* Shows the command in worker->argv, whose large value is being uploaded. Monitors see only the size of that. */
void kw_monitor_show_streamed(struct kw_session *session, const struct kw_command *cmd,
                              const struct kw_request_parser *parse);
