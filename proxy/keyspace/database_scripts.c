/*
 * Rewrites commands as database scripts (lua/rewrite/database_scripts.h): SORT with patterns, and KEYS, DBSIZE,
 * RANDOMKEY and SCAN in a numbered database that is stored in one slot. scan.c handles distributed databases.
 */
#include <string.h>

#include "base/resp/command.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/database_scripts.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/keyspace/reserved.h"

static bool rewrite_as_script(struct kw_mapping *mapping, const char *script, const struct kw_key_positions *keys,
                              bool reads) {
    struct kw_str text = {0};
    const char *name = reads ? "eval_ro" : "eval";
    bool single_slot = kw_namespace_is_single_slot(mapping->ns);
    unsigned key_count = keys ? keys->count : 0;
    kw_resp_command_start(&text, key_count + single_slot + mapping->argc, "%s %s %u", name, script,
                          key_count + single_slot);
    for (unsigned i = 0; i < key_count; i++) kw_namespace_append_bulk(mapping->ns, &mapping->argv[keys->pos[i]], &text);
    if (single_slot) kw_str_resp_bulk(&text, mapping->ns->tag, mapping->ns->tag_len);
    kw_mapping_put_args(mapping, 0, &text);
    return kw_mapping_replace(mapping, kw_command_lookup(name, strlen(name)), &text);
}

bool kw_map_sort(struct kw_mapping *mapping) {
    if (!kw_command_has_sort_patterns(mapping->cmd, mapping->argv, mapping->argc)) return kw_map_keys(mapping);
    /* The later check sees only the script that replaces the command. */
    if (kw_names_reserved_unplanned(mapping->session, mapping->cmd, mapping->argv, mapping->argc, mapping->error))
        return false;
    struct kw_str script = {0};
    kw_db_script_put_sort(mapping->ns, &script);
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    bool ok = kw_command_keys(mapping->cmd, mapping->argv, mapping->argc, &keys) > 0
                  ? rewrite_as_script(mapping, script.data, &keys, !(mapping->cmd->flags & KW_CMD_WRITE))
                  : kw_mapping_fail(mapping, "ERR syntax error");
    kw_key_positions_deinit(&keys);
    kw_str_deinit(&script);
    return ok;
}

/* Inside MULTI, FLUSHDB of a database in one slot is part of the atomic step. */
bool kw_map_queued_flush(struct kw_mapping *mapping) {
    if (!kw_namespace_is_single_slot(mapping->ns) || !kw_db_script_flush_is_valid(mapping->argv, mapping->argc))
        return true;
    return rewrite_as_script(mapping, kw_db_script_find(mapping->cmd), NULL, false);
}

/*
 * Maps a database-wide command. A distributed database needs no script: like database 0, it is queried on every shard.
 */
bool kw_map_database_command(struct kw_mapping *mapping) {
    if (mapping->ns->spread) return true;
    return rewrite_as_script(mapping, kw_db_script_find(mapping->cmd), NULL, true);
}
