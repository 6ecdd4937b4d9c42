/* Selects and builds calls to the database scripts in lua/scripts/database/. */
#include "lua/rewrite/db_script.h"

#include <string.h>

#include "base/resp/command.h"
#include "cluster/keyspace/namespace.h"
#include "lua/scripts/embedded.h"

static const struct {
    const char *command, *script;
} scripts[] = {
    {"dbsize", kw_lua_database_dbsize},       {"flushdb", kw_lua_database_flushdb}, {"keys", kw_lua_database_keys},
    {"randomkey", kw_lua_database_randomkey}, {"scan", kw_lua_database_scan},
};

const char *kw_db_script_find(const struct kw_command *cmd) {
    for (size_t i = 0; i < KW_ARRAY_LEN(scripts); i++) {
        if (strcmp(scripts[i].command, cmd->name) == 0) return scripts[i].script;
    }
    return NULL;
}

size_t kw_db_script_args_start(const struct kw_arg *argv, size_t argc) {
    long long number_of_keys;
    if (argc < 4 || !kw_starts_with(argv[1].data, argv[1].len, KW_DB_SCRIPT_MARK)) return 0;
    if (!kw_arg_int(&argv[2], &number_of_keys) || number_of_keys < 0) return 0;
    size_t at = 3 + (size_t)number_of_keys;
    return at < argc ? at : 0;
}

void kw_db_script_start_node_call(struct kw_str *frame, const char *script, unsigned databases, unsigned selected,
                                  size_t more) {
    struct kw_str prefixes = {0};
    for (unsigned database = 1; databases > 1 && database < KW_DATABASES_MAX; database++)
        kw_str_printf(&prefixes, "%s%u", kw_namespace_get(database)->tag, kw_namespace_get(database)->slot);
    kw_resp_command_start(frame, more, "EVAL %s 0 %s %u", script, prefixes.len ? prefixes.data : "", selected);
    kw_str_deinit(&prefixes);
}

bool kw_db_script_flush_is_valid(const struct kw_arg *argv, size_t argc) {
    return argc == 1 || (argc == 2 && (kw_arg_is(&argv[1], "async") || kw_arg_is(&argv[1], "sync")));
}
