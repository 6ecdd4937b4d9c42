/*
 * `keyway-proxy --upgrade PID`, which is the systemd unit's reload command. It listens on an abstract Unix socket,
 * sends SIGUSR2, and waits for the proxy to connect and write the result. The permission to send the signal is the only
 * credential, so it needs no password.
 */
#pragma once

#include "base/base.h"

/*
 * Requests a hot restart of that process, and prints the result. Blocks. Returns the exit code: 3 if the process
 * does not support it.
 */
int kw_restart_trigger_run(const char *pid_text);

/* In the proxy: returns a connection to the command that sent the signal, or -1 if none is waiting. */
int kw_restart_trigger_connect(void);
/* Writes the result to that connection, and closes it. */
void kw_restart_trigger_reply(int fd, bool ok, const char *text);
