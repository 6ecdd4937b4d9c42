/*
 * A server replays its append-only file as the default user, even if that user is disabled. It checks the permissions
 * of each command inside MULTI, and skips those that are denied. A script with several writes is stored as MULTI too.
 */
#include "cluster/nodes/restart_risk.h"

#include "cluster/acl/selector.h"
#include "cluster/redis_reply.h"

/* The first release that was seen to replay without a user. Valkey always reports the Redis version 7.2.4. */
#define REDIS_WITHOUT_CHECK "8.6.2"

/* Applies the rules in one field of ACL GETUSER. Returns false if one may deny a command that Keyway does not know. */
static bool apply_rules(struct kw_selector *selector, const redisReply *fields, const char *name) {
    for (struct kw_arg rest = kw_arg_of(kw_redis_reply_map_string(fields, name)); rest.len > 0;) {
        struct kw_arg rule = kw_arg_cut(&rest, ' ');
        if (rule.len > 0 && kw_selector_apply(selector, &rule, rule.data[0] != '-') != NULL) return false;
    }
    return true;
}

static bool allows_all_writes(const redisReply *fields) {
    struct kw_selector selector = {.limits_databases = kw_redis_reply_map_get(fields, "databases") != NULL};
    bool allows = apply_rules(&selector, fields, "commands") && apply_rules(&selector, fields, "keys") &&
                  apply_rules(&selector, fields, "databases");
    kw_selector_seal(&selector);
    allows =
        allows && kw_selector_allows_key(&selector, NULL, KW_ACCESS_BOTH) && kw_selector_allows_database(&selector, 0);
    for (unsigned id = 0; allows && id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        bool is_replayed =
            (cmd->flags & (KW_CMD_WRITE | KW_CMD_ADMIN)) == KW_CMD_WRITE && cmd->origin != KW_COMMAND_OWN;
        allows = !is_replayed || kw_selector_allows_command(&selector, cmd, NULL);
    }
    kw_selector_deinit(&selector);
    return allows;
}

static bool skips_transactions(const char *info, const redisReply *user) {
    char version[32];
    if (kw_redis_reply_len(user) == 0 || !kw_redis_reply_info_is(info, "aof_enabled", "1")) return false;
    if (strverscmp(kw_redis_reply_info_text(info, "redis_version", version, sizeof(version)), REDIS_WITHOUT_CHECK) >= 0)
        return false;
    KW_REDIS_REPLY_FOREACH (selector, kw_redis_reply_map_get(user, "selectors")) {
        if (allows_all_writes(selector)) return false;
    }
    return !allows_all_writes(user);
}

const char *kw_restart_risk(const char *info, const redisReply *default_user) {
    /* A server reports its append-only file as disabled while it loads that file. */
    if (kw_redis_reply_info_is(info, "loading", "1")) return NULL;
    if (kw_redis_reply_info_is(info, "keyway_appendonly_unsaved", "1"))
        return "Its 'appendonly' setting was changed only at runtime, so it would load outdated data or none. Make "
               "the same change in its configuration file, or undo it.";
    if (skips_transactions(info, default_user))
        return "Its default user lacks permissions, so it would skip transactions and scripts in its append-only "
               "file. Allow that user all keys and all write commands, on the running node and in its configuration "
               "or ACL file. If nothing logs in as that user, use `ACL SETUSER default off ~* &* +@all`.";
    return NULL;
}
