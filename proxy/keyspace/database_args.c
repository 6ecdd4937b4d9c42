/* Maps arguments that specify a database or a key prefix: COPY ... DB and CLIENT TRACKING ... PREFIX (mapping.h). */
#include "cluster/keyspace/namespace.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/session/session.h"

/* Maps COPY source destination [DB number] [REPLACE]. Drops a DB option that specifies the current database. */
bool kw_map_copy(struct kw_mapping *mapping) {
    size_t db = 0, options = 0;
    long long database;
    for (size_t i = 3; i + 1 < mapping->argc; i++) {
        if (!kw_arg_is(&mapping->argv[i], "db")) continue;
        db = i++;
        options++;
    }
    if (!db || !kw_arg_int(&mapping->argv[db + 1], &database)) return kw_map_keys(mapping);
    if (database != (long long)mapping->ns->database) {
        return kw_mapping_fail(mapping, "ERR COPY to another database is not supported through Keyway with FENCED");
    }
    struct kw_str text = {0};
    kw_str_resp_array(&text, mapping->argc - 2 * options);
    kw_mapping_put_arg(mapping, 0, &text);
    for (size_t i = 1; i < 3; i++) kw_namespace_append_bulk(mapping->ns, &mapping->argv[i], &text);
    for (size_t i = 3; i < mapping->argc; i++) {
        if (i <= db && kw_arg_is(&mapping->argv[i], "db")) {
            i++;
        } else {
            kw_mapping_put_arg(mapping, i, &text);
        }
    }
    return kw_mapping_replace(mapping, mapping->cmd, &text);
}

/* Maps the prefixes of CLIENT TRACKING. Without a prefix, the client is notified for all databases, as in Redis. */
bool kw_map_prefixes(struct kw_mapping *mapping) {
    if (mapping->session->transaction) return true; /* it is mapped when EXEC runs it */
    struct kw_str text = {0};
    kw_str_resp_array(&text, mapping->argc);
    for (size_t i = 0; i < mapping->argc; i++) {
        kw_mapping_put_arg(mapping, i, &text);
        if (i < 3 || i + 1 == mapping->argc) continue;
        if (kw_arg_is(&mapping->argv[i], "redirect")) {
            kw_mapping_put_arg(mapping, ++i, &text);
        } else if (kw_arg_is(&mapping->argv[i], "prefix")) {
            kw_namespace_append_bulk(mapping->ns, &mapping->argv[++i], &text);
        }
    }
    return kw_mapping_replace(mapping, mapping->cmd, &text);
}
