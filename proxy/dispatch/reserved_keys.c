/* Checks a command's keys and SORT patterns for reserved prefixes, and writes the error. */
#include "proxy/dispatch/reserved_keys.h"

#include "cluster/keyspace/name_rule.h"

bool kw_reserved_keys_reject_name(const struct kw_session *session, const struct kw_arg *name, struct kw_str *error) {
    const struct kw_limits *limits = kw_server_limits(session->worker->server);
    unsigned database = limits->databases > 1 ? kw_namespace_database_of(name->data, name->len) : 0;
    if (database) {
        kw_str_resp_error(
            error,
            "ERR Key names that begin with '%s' are reserved for database %u. Use SELECT to access that database.",
            kw_namespace_get(database)->tag, database);
    } else if (kw_namespace_is_reserved(*name)) {
        kw_str_resp_error(error, KW_RESERVED_NAME_ERROR);
    }
    return error->len > 0;
}

/* Only database 0 needs the check. Keys in a numbered database are mapped, so they cannot reach another database. */
static bool is_reserved(const struct kw_session *session, const struct kw_arg *name, struct kw_str *error) {
    return name->data && !session->pipeline.database && kw_reserved_keys_reject_name(session, name, error);
}

/* The patterns of SORT are not keys, but they read keys, so every argument is checked. */
static bool has_reserved_option(const struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_arg *argv, size_t argc, struct kw_str *error) {
    if (kw_name_rule(cmd) != KW_NAMES_SORT) return false;
    for (size_t i = 2; i < argc; i++) {
        if (is_reserved(session, &argv[i], error)) return true;
        /* Unlike the destination, a pattern has not been mapped. */
        if (session->pipeline.database || !argv[i].data || !kw_family_patterns_has_learned_prefix(argv[i]) ||
            kw_arg_is(&argv[i - 1], "store"))
            continue;
        kw_str_resp_error(error, KW_RESERVED_NAME_ERROR);
        return true;
    }
    return false;
}

bool kw_reserved_keys_reject_slow(const struct kw_session *session, const struct kw_command *cmd,
                                  const struct kw_arg *argv, size_t argc, const struct kw_plan *plan,
                                  struct kw_str *error) {
    if (plan->slot < 0 || plan->serve == KW_SERVE_PUBLISH || plan->serve == KW_SERVE_SLOT) return false;
    if (!plan->keys) return is_reserved(session, &argv[1], error);
    for (unsigned i = 0; i < plan->key_count; i++) {
        if (is_reserved(session, &argv[plan->keys[i]], error)) return true;
    }
    return has_reserved_option(session, cmd, argv, argc, error);
}

bool kw_reserved_keys_reject_unplanned(const struct kw_session *session, const struct kw_command *cmd,
                                       const struct kw_arg *argv, size_t argc, struct kw_str *error) {
    struct kw_key_positions keys;
    bool found = false;
    kw_command_keys_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* the planner has already rejected invalid keys */
    for (unsigned i = 0; i < keys.count && !found; i++) found = is_reserved(session, &argv[keys.pos[i]], error);
    kw_command_keys_deinit(&keys);
    return found || has_reserved_option(session, cmd, argv, argc, error);
}
