/* See family_barrier.h. Worker's thread. */
#include "proxy/keyspace/family_barrier.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/request.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/rules.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/session/session.h"

/* Whether the command may make a key. Those that only take from one do not count: it would have been found. */
static bool may_make(const struct kw_command *cmd) {
    return cmd->flags & (KW_CMD_DENYOOM | KW_CMD_MAY_REPLICATE) || strncmp(cmd->name, "rename", 6) == 0 ||
           strcmp(cmd->name, "move") == 0;
}

/* Whether the command has to do with keys of database 0. */
static bool is_concerned(const struct kw_command *cmd, bool may_use_database_0) {
    if (cmd->traits & KW_TRAIT_DATABASE) return true;
    enum kw_name_rule rule = kw_name_rule(cmd);
    return rule != KW_NAMES_NONE && rule != KW_NAMES_SELECT && may_use_database_0;
}

static void note_written(struct kw_names_change *change, const struct kw_arg *name) {
    uv_mutex_lock(&change->lock);
    snprintf(change->written, sizeof(change->written), "%.*s", name->len > 100 ? 100 : (int)name->len, name->data);
    uv_mutex_unlock(&change->lock);
}

static void watch(struct kw_names_change *change, const struct kw_command *cmd, const struct kw_arg *argv,
                  size_t argc) {
    const struct kw_families *from = atomic_load(&change->from), *to = atomic_load(&change->next);
    struct kw_key_positions keys;
    if (!may_make(cmd)) return;
    kw_key_positions_init(&keys);
    if (kw_command_keys(cmd, argv, argc, &keys) > 0) {
        for (unsigned i = 0; i < keys.count; i++) {
            const struct kw_arg *name = &argv[keys.pos[i]];
            if (name->data && !kw_families_keep_name(from, to, name->data, name->len)) note_written(change, name);
        }
    }
    kw_key_positions_deinit(&keys);
}

bool kw_names_change_holds(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                           size_t argc, bool spans_databases) {
    struct kw_names_change *change = session->worker->server->names_change;
    int phase = atomic_load(&change->phase);
    if (phase == KW_NAMES_ORDINARY || !is_concerned(cmd, !session->pipeline.database || spans_databases)) return false;
    if (phase == KW_NAMES_HELD)
        session->wait_unpause = true;
    else
        watch(change, cmd, argv, argc);
    return phase == KW_NAMES_HELD;
}

static bool names_moving_key(const struct kw_names_change *change, const struct kw_arg *argv, size_t argc) {
    const struct kw_families *from = atomic_load(&change->from), *to = atomic_load(&change->next);
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    struct kw_key_positions keys;
    bool found = false;
    kw_key_positions_init(&keys);
    if (cmd && kw_command_keys(cmd, argv, argc, &keys) > 0) {
        for (unsigned i = 0; i < keys.count && !found; i++) {
            const struct kw_arg *stored = &argv[keys.pos[i]];
            found = !kw_families_keep_key(from, to, stored->data, stored->len);
        }
    }
    kw_key_positions_deinit(&keys);
    return found;
}

bool kw_names_change_concerns(const struct kw_names_change *change, const char *frames, size_t len) {
    struct kw_arg rest = {frames, len}, *argv = NULL;
    bool found = false;
    for (size_t argc; !found && (argc = kw_next_words(&rest, &argv));) found = names_moving_key(change, argv, argc);
    kw_free(argv);
    return found;
}
