/*
 * Tells the service manager (systemd, Type=notify) how the process is. Does nothing where none has asked for it. The
 * protocol is that of sd_notify(3): a datagram to the socket that $NOTIFY_SOCKET names.
 */
#ifndef KW_BASE_SYSTEMD_H
#define KW_BASE_SYSTEMD_H

/* `state` is one or several lines such as "READY=1" or "STOPPING=1". Any thread; never blocks. */
void kw_notify(const char *state);

#endif
