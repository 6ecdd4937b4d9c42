/*
 * The Lua scripts that run on the nodes, as string constants. kw_lua_a_b is built from lua/scripts/a/b.lua, which
 * describes the script's arguments and reply. table.cmake lists the same scripts. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/dialect.h"
#include "base/lua_string.h"
#include "base/str.h"

struct kw_txn_script;

/* The first line of every script that implements a client's command. */
#define KW_DB_SCRIPT_MARK "--keyway\n"

/*
 * A runner is a library that runs the clients' code, and whose name starts with this. It is only a cache: a proxy loads
 * it where a call misses it, so any shard may lack it. Clients do not see it (proxy/scripting/hidden_libraries.c).
 */
#define KW_RUNNER_PREFIX "keyway_run_"

extern const char kw_lua_library[], kw_lua_acl_preamble[], kw_lua_acl_shadows[], kw_lua_node_guard[], kw_lua_seed[],
    kw_lua_function_runner[], kw_lua_own_error[], kw_lua_state_library[], kw_lua_subscriber_counts[],
    kw_lua_unused_keys[], kw_lua_keyspace_module[], kw_lua_keyspace_preamble[], kw_lua_keyspace_sort_command[];
extern const char kw_lua_database_claims[], kw_lua_database_copy[], kw_lua_database_dbsize[], kw_lua_database_flushdb[],
    kw_lua_database_info[], kw_lua_database_keys[], kw_lua_database_randomkey[], kw_lua_database_scan[],
    kw_lua_database_sizes[];
extern const char kw_lua_failover_bump_epoch[], kw_lua_failover_reconnect[], kw_lua_failover_rejoin[],
    kw_lua_failover_reclaim[], kw_lua_failover_takeover[], kw_lua_failover_forget[], kw_lua_failover_meet[];
extern const char kw_lua_fenced_bitfield[], kw_lua_fenced_increment[], kw_lua_fenced_check[],
    kw_lua_fenced_command_resp2[], kw_lua_fenced_command_resp3[], kw_lua_fenced_gate[];
extern const char kw_lua_restore_publish[];
extern const char kw_lua_migration_begin[], kw_lua_migration_clear[], kw_lua_migration_empty[],
    kw_lua_migration_enter[], kw_lua_migration_fix_expiry[], kw_lua_migration_mark[], kw_lua_migration_marker[],
    kw_lua_migration_measure[], kw_lua_migration_repair[], kw_lua_migration_send[], kw_lua_migration_take[],
    kw_lua_migration_touch[];
extern const char kw_lua_migration_lock[], kw_lua_migration_forget[], kw_lua_migration_unlock[];
extern const char kw_lua_migration_parts[], kw_lua_migration_send_part[], kw_lua_migration_small_keys[];
extern const char kw_lua_txn_hop[], kw_lua_txn_read[], kw_lua_txn_embedded[], kw_lua_txn_runner[];
extern const char kw_lua_wrappers_command[], kw_lua_wrappers_error[], kw_lua_wrappers_function[],
    kw_lua_wrappers_no_function[];

/* The scripts of failover/ and migration/, which never run for a client. Ends with NULL. */
extern const char *const kw_lua_maintenance_scripts[];

/* Replaces a script that the proxy does not know. */
#define KW_LUA_NO_SCRIPT KW_NOSCRIPT_BETWEEN("return { err = '", "' }")

/*
 * Appends `script` up to `placeholder`, which must occur in it, and returns the text after the placeholder. The caller
 * appends the value next, and finally the rest of the text.
 */
const char *kw_lua_embedded_append_until(struct kw_str *out, const char *script, const char *placeholder);

/* Appends a function library whose only content is an empty function with this name (see state_library.lua). */
void kw_lua_embedded_append_state_library(struct kw_str *out, const char *library, const char *function);

/* Returns the script that runs the client's scripts in any hop. It compiles them on every call. */
const struct kw_txn_script *kw_lua_embedded_hop_script(void);
/* Returns the function library that runs the hops of long scripts. */
const struct kw_txn_script *kw_lua_embedded_runner(void);
/* Returns the script that runs a read-only command across slots on nodes without the module. */
const struct kw_txn_script *kw_lua_embedded_read_script(void);

/* A script in the SECTIONS format (see lua/README.md), which expands to one line. */
struct kw_lua_template {
    const char *text; /* borrowed */
    /* Returns true to append the section `name`. "--#if" asks once, and "--#each" counts `round` up from 0 until false.
     */
    bool (*enter)(void *ctx, struct kw_arg name, size_t round);
    /* Appends the value of PROXY_`name`. */
    void (*put_value)(void *ctx, struct kw_arg name, struct kw_str *out);
};

/* Appends the script. The callbacks receive `ctx`, and are not called for the contents of a section that is left out.
 */
void kw_lua_embedded_expand(const struct kw_lua_template *template, void *ctx, struct kw_str *out);
