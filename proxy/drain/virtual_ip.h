/* Keeps the virtual IP from refusing connections while this proxy stops. `ip` is 'virtual-ip', and may be empty. */
#pragma once

#include "base/base.h"

/* Returns true if this host has the address now. Thread-safe. */
bool kw_virtual_ip_is_local(const char *ip);

/*
 * If `listening_fd` serves the address, makes new connections to it wait, even after that socket is closed. Logs a
 * failure. Main thread only.
 */
void kw_virtual_ip_hold(const char *ip, int listening_fd);

/* If any port is held, blocks until the address has left this host, for a few seconds at most. Then frees the ports. */
void kw_virtual_ip_await_move(const char *ip);
