/*
 * CLIENT PAUSE: the commands of all clients wait, or only those that may write, until the time is over or CLIENT
 * UNPAUSE comes. A waiting command stays in its session's input, and the session reads no others. At the end each
 * worker goes through its sessions once.
 */
#ifndef KW_PROXY_CLIENTS_PAUSE_H
#define KW_PROXY_CLIENTS_PAUSE_H

#include "proxy/session/call.h"

struct kw_server;

kw_command_handler kw_cmd_client_pause, kw_cmd_client_unpause;

/* Has commands that wait for the end of a pause judged again. Any thread. */
void kw_pause_recheck(struct kw_server *server);

/* Whether CLIENT PAUSE WRITE delays the command. A script that declares that it only reads is not delayed. */
bool kw_pause_may_write(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                        size_t argc);
/*
 * Whether the command must wait. If so, the session is marked and continues at the end of the pause. Worker's thread.
 */
bool kw_pause_holds(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* Start and close the worker's timer for the end of the pause. */
void kw_pause_worker_init(struct kw_worker *worker);
void kw_pause_worker_close(struct kw_worker *worker);

#endif
