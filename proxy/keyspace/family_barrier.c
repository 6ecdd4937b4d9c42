/* Monitors or pauses commands on database 0 during a key family change. Runs on the workers' threads. */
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

/* Returns true if the command may create a key. Other commands need an existing key, which the scan would find. */
static bool may_create_key(const struct kw_command *cmd) {
    return cmd->flags & (KW_CMD_DENYOOM | KW_CMD_MAY_REPLICATE) || strncmp(cmd->name, "rename", 6) == 0 ||
           strcmp(cmd->name, "move") == 0;
}

/* Returns true if the command may access keys in database 0. */
static bool is_affected(const struct kw_command *cmd, bool may_use_database_0) {
    if (cmd->traits & KW_TRAIT_DATABASE) return true;
    enum kw_name_rule rule = kw_name_rule(cmd);
    return rule != KW_NAMES_NONE && rule != KW_NAMES_SELECT && may_use_database_0;
}

static void record_written(struct kw_family_barrier *barrier, const struct kw_arg *name) {
    uv_mutex_lock(&barrier->lock);
    snprintf(barrier->written, sizeof(barrier->written), "%.*s", name->len > 100 ? 100 : (int)name->len, name->data);
    uv_mutex_unlock(&barrier->lock);
}

static void watch(struct kw_family_barrier *barrier, const struct kw_command *cmd, const struct kw_arg *argv,
                  size_t argc) {
    const struct kw_families *from = atomic_load(&barrier->from), *to = atomic_load(&barrier->next);
    struct kw_key_positions keys;
    if (!may_create_key(cmd)) return;
    kw_key_positions_init(&keys);
    if (kw_command_keys(cmd, argv, argc, &keys) > 0) {
        for (unsigned i = 0; i < keys.count; i++) {
            const struct kw_arg *name = &argv[keys.pos[i]];
            if (name->data && !kw_families_keep_name(from, to, name->data, name->len)) record_written(barrier, name);
        }
    }
    kw_key_positions_deinit(&keys);
}

enum kw_barrier_verdict kw_family_barrier_check(struct kw_session *session, const struct kw_command *cmd,
                                                const struct kw_arg *argv, size_t argc, bool spans_databases) {
    struct kw_worker *worker = session->worker;
    struct kw_family_barrier *barrier = worker->server->family_barrier;
    /* In this order: a proxy that missed a change pauses for it before its lease is renewed. */
    bool lapsed = kw_alert_flags(worker->alert) & KW_ALERT_LEASE &&
                  kw_alert_lease_has_ended(worker->alert, kw_worker_now_us(worker));
    int phase = atomic_load(&barrier->phase);
    if ((phase == KW_BARRIER_OPEN && !lapsed) || !is_affected(cmd, !session->pipeline.database || spans_databases))
        return KW_BARRIER_PASS;
    if (lapsed && atomic_load(&barrier->lease_rejects)) return KW_BARRIER_REJECT;
    if (lapsed || phase == KW_BARRIER_PAUSED) {
        session->wait_unpause = true;
        return KW_BARRIER_WAIT;
    }
    watch(barrier, cmd, argv, argc);
    return KW_BARRIER_PASS;
}

static bool uses_renamed_key(const struct kw_family_barrier *barrier, const struct kw_arg *argv, size_t argc) {
    const struct kw_families *from = atomic_load(&barrier->from), *to = atomic_load(&barrier->next);
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    struct kw_key_positions keys;
    /* A script was mapped with the old families, and may compute the name of any key. */
    bool found = cmd && kw_name_rule_runs_script(kw_name_rule(cmd));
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

bool kw_family_barrier_affects(const struct kw_family_barrier *barrier, const char *frames, size_t len) {
    struct kw_arg rest = {frames, len}, *argv = NULL;
    bool found = false;
    for (size_t argc; !found && (argc = kw_request_next_argv(&rest, &argv));)
        found = uses_renamed_key(barrier, argv, argc);
    kw_free(argv);
    return found;
}
