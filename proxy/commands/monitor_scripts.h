/*
 * MONITOR lines for the calls that scripts make. Only a node sees those calls. While the proxy has monitors, each
 * worker that runs scripts therefore keeps a feed, which is a connection in MONITOR mode, to every node that can run
 * them. It forwards the calls that follow its own markers (upstream/script_marker.h), and drops everything else.
 *
 * A client synchronizes with the feeds before a script, so that they are listening, and before its next command, so
 * that the lines keep their order. A feed that does not respond within a second is not waited for.
 *
 * Worker's thread.
 */
#ifndef KW_PROXY_COMMANDS_MONITOR_SCRIPTS_H
#define KW_PROXY_COMMANDS_MONITOR_SCRIPTS_H

#include <stdbool.h>

struct kw_command;
struct kw_session;
struct kw_worker;

/* Call before running a command. Returns true if the command must be given again when the pipeline is idle. */
bool kw_monitor_scripts_hold(struct kw_session *session, const struct kw_command *cmd);

/* Call about ten times per second. Closes the feeds once there are no monitors. */
void kw_monitor_scripts_tick(struct kw_worker *worker);

/* Closes the feeds and frees their state. */
void kw_monitor_scripts_stop(struct kw_worker *worker);

#endif
