/* The part of `keyway-cli proxy` that other commands use. Main thread. */
#pragma once

#include "cli/command/command.h"

/*
 * Drains the proxy at `address` over `link` (borrowed) and waits for the result, or cancels its drain. Prints the
 * progress and any error. Returns an enum kw_exit.
 */
int kw_cli_proxy_drain(redisContext *link, const char *address, bool cancel);
