/* Commands that Keyway serves by a script of its own: see lua/rewrite/database_scripts.h, and mapping.h. */
#include <string.h>

#include "base/resp/command.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/database_scripts.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/keyspace/reserved.h"

static bool serve_by_script(struct kw_mapping *mapping, const char *script, const struct kw_key_positions *keys,
                            bool reads) {
    struct kw_str text = {0};
    const char *name = reads ? "eval_ro" : "eval";
    bool whole = kw_space_is_whole(mapping->space);
    unsigned key_count = keys ? keys->count : 0;
    kw_resp_command_start(&text, key_count + whole + mapping->argc, "%s %s %u", name, script, key_count + whole);
    for (unsigned i = 0; i < key_count; i++) kw_space_put_stored(mapping->space, &mapping->argv[keys->pos[i]], &text);
    if (whole) kw_str_resp_bulk(&text, mapping->space->tag, mapping->space->tag_len);
    kw_mapping_put_args(mapping, 0, &text);
    return kw_mapping_replace(mapping, kw_command_lookup(name, strlen(name)), &text);
}

bool kw_map_sort(struct kw_mapping *mapping) {
    if (!kw_command_has_sort_patterns(mapping->cmd, mapping->argv, mapping->argc)) return kw_map_keys(mapping);
    /* The later check sees only the script that replaces the command. */
    if (kw_names_reserved_anywhere(mapping->session, mapping->cmd, mapping->argv, mapping->argc, mapping->error))
        return false;
    struct kw_str script = {0};
    kw_served_put_sort(mapping->space, &script);
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    bool ok = kw_command_keys(mapping->cmd, mapping->argv, mapping->argc, &keys) > 0
                  ? serve_by_script(mapping, script.data, &keys, !(mapping->cmd->flags & KW_CMD_WRITE))
                  : kw_mapping_fail(mapping, "ERR syntax error");
    kw_key_positions_deinit(&keys);
    kw_str_deinit(&script);
    return ok;
}

/* Inside MULTI, FLUSHDB of a database in one slot is part of the atomic step. */
bool kw_map_queued_flush(struct kw_mapping *mapping) {
    if (!kw_space_is_whole(mapping->space) || !kw_served_flush_is_valid(mapping->argv, mapping->argc)) return true;
    return serve_by_script(mapping, kw_served_script(mapping->cmd), NULL, false);
}

/* A spread database is asked like database 0: at every shard. */
bool kw_map_whole(struct kw_mapping *mapping) {
    if (mapping->space->spread) return true;
    return serve_by_script(mapping, kw_served_script(mapping->cmd), NULL, true);
}
