/* The settings that determine stored key names (cluster/keyspace/namespace.h), as a proxy reports them. Main thread. */
#ifndef KW_CLI_FAMILIES_NAMING_H
#define KW_CLI_FAMILIES_NAMING_H

#include <hiredis/hiredis.h>

#include "base/arg.h"
#include "cluster/keyspace/family.h"

struct kw_cli_naming {
    unsigned databases;           /* the 'databases' directive */
    unsigned spread;              /* bit mask of 'databases-spread' */
    struct kw_families *families; /* owned */
};

/*
 * Reads the settings, and applies `spread` to this process. Returns false after reporting an error. Call
 * kw_cli_naming_deinit either way.
 */
bool kw_cli_naming_read(struct kw_cli_naming *naming, redisContext *proxy);
void kw_cli_naming_deinit(struct kw_cli_naming *naming);

/* Returns the database of a stored key, or -1 for one of Keyway's internal keys. */
int kw_cli_naming_database(const struct kw_cli_naming *naming, struct kw_arg stored);

/* Appends the application's name for a stored key of database 0. Returns false if clients cannot reach the key. */
bool kw_cli_naming_restore(const struct kw_families *families, struct kw_arg stored, struct kw_str *out);
/* Appends the stored name for a key of database 0. Returns false if the families reject the name. */
bool kw_cli_naming_store(const struct kw_families *families, struct kw_arg name, struct kw_str *out);

#endif
