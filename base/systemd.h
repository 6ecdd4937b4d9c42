/*
 * Reports the process state to systemd (Type=notify) with the sd_notify(3) protocol: a datagram to $NOTIFY_SOCKET. Does
 * nothing if that variable is unset.
 */
#pragma once

#include "base/base.h"

/* Sends one or more lines such as "READY=1" or "STOPPING=1". Thread-safe; never blocks. */
void kw_systemd_notify(const char *state);

/* Suppresses or resumes the notifications, while another process is the main process of the service. Main thread. */
void kw_systemd_mute(bool muted);
