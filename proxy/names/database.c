/* Commands that name a database, or what its names begin with: see mapping.h. */
#include "cluster/catalog/command.h"
#include "cluster/names/space.h"
#include "proxy/names/mapping.h"
#include "proxy/session/session.h"

/* SELECT in a transaction goes to the node, which has database 0 only. */
bool kw_map_select(struct kw_mapping *mapping) {
    long long database;
    if (!mapping->session->transaction || !kw_arg_int(&mapping->argv[1], &database)) return true;
    if (database != (long long)mapping->space->database) {
        return kw_mapping_fail(mapping, "ERR SELECT of another database is not supported through Keyway inside MULTI");
    }
    struct kw_str text = {0};
    kw_str_append_text(&text, "*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n");
    return kw_mapping_replace(mapping, mapping->cmd, &text);
}

/* COPY source destination [DB number] [REPLACE]. The database's own number is left out. */
bool kw_map_copy(struct kw_mapping *mapping) {
    size_t db = 0;
    long long database;
    for (size_t i = 3; i + 1 < mapping->argc; i++) {
        if (kw_arg_is(&mapping->argv[i], "db")) db = i++;
    }
    if (!db || !kw_arg_int(&mapping->argv[db + 1], &database)) return kw_map_keys(mapping);
    if (database != (long long)mapping->space->database) {
        return kw_mapping_fail(mapping, "ERR COPY to another database is not supported through Keyway inside MULTI");
    }
    struct kw_str text = {0};
    kw_str_resp_array(&text, mapping->argc - 2);
    kw_mapping_put_arg(mapping, 0, &text);
    for (size_t i = 1; i < 3; i++) kw_space_put_stored(mapping->space, &mapping->argv[i], &text);
    for (size_t i = 3; i < mapping->argc; i++) {
        if (i != db && i != db + 1) kw_mapping_put_arg(mapping, i, &text);
    }
    return kw_mapping_replace(mapping, mapping->cmd, &text);
}

/* CLIENT TRACKING ON ... [PREFIX prefix ...]. Without one the client hears of all databases, as from Redis. */
bool kw_map_prefixes(struct kw_mapping *mapping) {
    struct kw_str text = {0};
    kw_str_resp_array(&text, mapping->argc);
    for (size_t i = 0; i < mapping->argc; i++) {
        kw_mapping_put_arg(mapping, i, &text);
        if (i < 3 || i + 1 == mapping->argc) continue;
        if (kw_arg_is(&mapping->argv[i], "redirect")) {
            kw_mapping_put_arg(mapping, ++i, &text);
        } else if (kw_arg_is(&mapping->argv[i], "prefix")) {
            kw_space_put_stored(mapping->space, &mapping->argv[++i], &text);
        }
    }
    return kw_mapping_replace(mapping, mapping->cmd, &text);
}
