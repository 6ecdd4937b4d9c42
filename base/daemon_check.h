/* The parts of --check-config that keyway-proxy and keyway-meta share. Main thread only. */
#ifndef KW_BASE_DAEMON_CHECK_H
#define KW_BASE_DAEMON_CHECK_H

#include "base/daemon.h"

/* Removes --check-config from main's arguments. Returns true if it was there. */
bool kw_daemon_take_check_option(int *argc, char **argv);

/*
 * Finishes --check-config after the program's own checks have passed: checks that the log file could be opened, without
 * creating it, and prints the verdict. Returns false if it could not.
 */
bool kw_daemon_finish_check(const char *program, const struct kw_daemon_settings *settings);

#endif
