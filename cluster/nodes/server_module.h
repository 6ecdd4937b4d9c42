/*
 * Definitions for the server module that enforces key locks (keyway.so), shared by the metadata service, the proxies
 * and keyway-cli. See docs/deploy/module.md. No I/O.
 */
#pragma once

#include <string.h>

#include "base/arg.h"
#include "base/module_version.h"

/* A node that has loaded a compatible module has a line in INFO that starts with this text. */
#define KW_MODULE_INFO_LINE "module:name=keyway,ver=" KW_MODULE_TEXT(KW_MODULE_VERSION) ","

/* The command that controls a primary's lease. See module/lease/lease.c. */
#define KW_LEASE_COMMAND "KW.LEASE"

/* The fix for a node without the module, as a sentence. */
#define KW_MODULE_FIX                                                                                                  \
    "Install this release's keyway-module package, add 'loadmodule /usr/lib/keyway/keyway.so' to the Redis "           \
    "configuration, and restart the node (see docs/deploy/module.md)."

/* The start of a proxy's error for a command that did not run, because of a lost lease or any other outage. */
#define KW_NO_PRIMARY "CLUSTERDOWN The shard has no serving primary: "

/* The fix for a parked cross-slot transaction, as a sentence. */
#define KW_PARKED_FIX "Run `keyway-cli transactions list`, and retry or abort the parked transaction."

/* Returns true if `info`, the NUL-terminated reply to INFO, lists a compatible module. */
static inline bool kw_module_is_listed(const char *info) {
    return strstr(info, "\n" KW_MODULE_INFO_LINE) != NULL;
}

/* Returns true if it lists the module in any version. */
static inline bool kw_module_is_loaded(const char *info) {
    return strstr(info, "\nmodule:name=keyway,") != NULL;
}

/* Returns true for a key that a cross-slot transaction keeps on a node while it runs, such as a slot's lock hash. */
static inline bool kw_module_is_record(const char *key, size_t len) {
    return kw_starts_with(key, len, "keyway:{");
}

/* Returns true if the text of an error reply says that a primary without a lease has rejected the command. */
static inline bool kw_module_lacks_lease(const char *error, size_t len) {
    return memmem(error, len, KW_NO_LEASE, strlen(KW_NO_LEASE)) ||
           memmem(error, len, "'kw.locked.no-lease'", strlen("'kw.locked.no-lease'"));
}

/* Returns true if `error`, which is NUL-terminated, is a rejection for a locked key or a missing lease. */
static inline bool kw_module_is_rejection(const char *error) {
    return strncmp(error, "LOCKED ", strlen("LOCKED ")) == 0 || strstr(error, "unknown command 'KW.LOCKED") != NULL ||
           strstr(error, "arguments for 'kw.locked.multi'") != NULL || kw_module_lacks_lease(error, strlen(error));
}
