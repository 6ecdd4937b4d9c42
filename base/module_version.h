/* The version of the interface between keyway.so and the other programs. */
#pragma once

/*
 * Shown by MODULE LIST. Increase it only if the commands or the rules of the filter change incompatibly. For a rolling
 * upgrade, the programs of that release and of the one before it must accept both versions (see CONTRIBUTING.md).
 *
 * Failover works with every version. KW.LEASE, the fields of INFO that it reads, the lease's messages on the cluster
 * bus and KW.HANDOVER's YIELD and NOYIELD may therefore only be extended.
 */
#define KW_MODULE_VERSION 17

#define KW_MODULE_QUOTE(number) #number
#define KW_MODULE_TEXT(number)  KW_MODULE_QUOTE(number)

/* The module registers a command with this name, so that a user who may not run INFO finds it with COMMAND INFO. */
#define KW_MODULE_VERSION_COMMAND "kw.version." KW_MODULE_TEXT(KW_MODULE_VERSION)

/* The words by which proxies and tools recognize the rejections of a fenced primary. */
#define KW_NO_LEASE "this primary has no lease"

/* Precedes a command, with the last Unix time in microseconds at which it may start. */
#define KW_DEADLINE_TAG "KW.UNTIL:"
/* The error of a command that has missed its deadline. lua/scripts/deadline.lua has the same. */
#define KW_TOO_LATE "ERR too late"
