/* Converts between the stored names of keys and those of the applications. Main thread. */
#pragma once

#include <hiredis/hiredis.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/keyspace/families.h"

/* Appends a name. Truncates it to `max_len` bytes, and quotes it (base/printable.h). */
void kw_cli_naming_shorten(struct kw_str *out, const char *name, size_t len, size_t max_len);

/* Does the same for a stored key's name as clients see it, and appends its database unless that is 0. */
void kw_cli_naming_format(struct kw_str *out, const char *name, size_t len, size_t max_len);

/* The settings that determine stored key names (cluster/keyspace/namespace.h), as a proxy reports them. */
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

/* Appends the stored name for a key of database 0. Returns false if the families reject the name. */
bool kw_cli_naming_store(const struct kw_families *families, struct kw_arg name, struct kw_str *out);
