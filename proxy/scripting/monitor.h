/*
 * MONITOR lines for the calls that scripts make, which only the node sees. While the proxy has monitors, each worker
 * that runs scripts keeps a feed (a connection in MONITOR mode) to every node that can run them. It forwards the calls
 * that follow its own markers (upstream/script_load.h) and drops everything else.
 *
 * A client synchronizes with the feeds before a script, so that they are listening, and before its next command, so
 * that the lines stay in order. The wait for a feed times out after one second.
 *
 * Worker thread only.
 */
#ifndef KW_PROXY_SCRIPTING_MONITOR_H
#define KW_PROXY_SCRIPTING_MONITOR_H

#include <stdbool.h>

struct kw_command;
struct kw_session;
struct kw_worker;

/* Call before running a command. Returns true if the command must be retried when the pipeline is idle. */
bool kw_monitor_scripts_defer(struct kw_session *session, const struct kw_command *cmd);

/* Call about ten times per second. Closes the feeds once there are no monitors. */
void kw_monitor_scripts_tick(struct kw_worker *worker);

/* Closes the feeds and frees their state. */
void kw_monitor_scripts_stop(struct kw_worker *worker);

#endif
