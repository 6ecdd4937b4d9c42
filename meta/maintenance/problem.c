/* Records, logs and describes the steps that Redis nodes keep rejecting. */

#include "base/log.h"
#include "cluster/nodes/write_probe.h"
#include "meta/maintenance/internal.h"

static const struct {
    const char *what, *remedy;
} problem_texts[KW_PROBLEM_KINDS] = {
    [KW_PROBLEM_MANAGED_SETTINGS] = {"rejects a change to its failover settings",
                                     "Failover may not work correctly for its shard. Allow the 'cluster-username' "
                                     "user to run CONFIG, and check the node's log."},
    [KW_PROBLEM_STORED_SETTINGS] = {"rejects a stored setting",
                                    "Its configuration differs from that of the other nodes. Fix the error, or run "
                                    "`KEYWAY NODECONFIG DEL name` on a proxy to forget the setting."},
    [KW_PROBLEM_SCRIPTS] = {"cannot run scripts",
                            "Scripts, slot migration and cross-slot operations fail on its shard. If an ACL denies "
                            "the script, grant the permission. Otherwise, run `keyway-cli failover` for the shard, "
                            "then restart the node."},
    [KW_PROBLEM_LEASE] =
        {"rejects its lease",
         "A replaced or restarted primary could overwrite its shard's data. Allow the "
         "'cluster-username' user to run KW.LEASE, and check that the node can write to its data directory."},
    [KW_PROBLEM_REJOIN] = {"cannot rejoin its shard as a replica",
                           "The shard has one less replica. Fix the error, or replace the node."},
    [KW_PROBLEM_SLOTS] =
        {"cannot take back slots that a former primary has claimed",
         "They are unavailable. See 'A former primary has claimed slots' in docs/operate/troubleshooting.md."},
    [KW_PROBLEM_OPEN_SLOT] = {"has a migrating slot that Keyway is not moving",
                              "Multi-key commands and scripts in that slot can wait or fail. Unless another tool is "
                              "still migrating it, run `keyway-cli doctor` for the fix."},
    [KW_PROBLEM_ABANDONED_MARK] = {"has a slot that is still marked for an abandoned migration",
                                   "Commands on that slot's missing keys and its cross-slot transactions can fail. "
                                   "Keyway clears the mark within seconds, unless another shard may have some of the "
                                   "keys. If this persists, run `keyway-cli doctor` for the fix."},
    [KW_PROBLEM_WRITES] = {"rejects writes", NULL},
};

static const char *remedy_for(enum kw_node_problem kind, const char *error) {
    return kind == KW_PROBLEM_WRITES ? kw_write_probe_explain(error) : problem_texts[kind].remedy;
}

void kw_maintenance_problem_set(struct kw_maintained_node *node, enum kw_node_problem kind, const char *error) {
    struct kw_str *problem = &node->problems[kind];
    if (error && !problem->len) {
        kw_log(KW_LOG_WARNING, "maintenance: Redis node %s %s (%s). %s", node->address, problem_texts[kind].what, error,
               remedy_for(kind, error));
    } else if (!error && problem->len) {
        kw_log(KW_LOG_NOTICE, "maintenance: Resolved: Redis node %s %s.", node->address, problem_texts[kind].what);
    }
    kw_str_clear(problem);
    if (error) kw_str_printf(problem, "%.*s", KW_MAINTENANCE_ERROR_SIZE, error);
}

void kw_maintenance_problem_report(struct kw_maintenance *maint, const char *id, enum kw_node_problem kind,
                                   const char *error) {
    struct kw_maintained_node *node = kw_maintenance_find_node(maint, id);
    if (node) kw_maintenance_problem_set(node, kind, error);
}

unsigned kw_maintenance_problem_count(const struct kw_maintenance *maint, enum kw_node_problem kind,
                                      struct kw_str *message) {
    const struct kw_maintained_node *first = NULL;
    unsigned count = 0;
    for (const struct kw_maintained_node *node = maint ? kw_maintenance_next_node(maint, NULL) : NULL; node;
         node = kw_maintenance_next_node(maint, node)) {
        if (node->problems[kind].len && count++ == 0) first = node;
    }
    if (!first || !message) return count;
    kw_str_printf(message, "Redis node %s %s (%s). %s", first->address, problem_texts[kind].what,
                  first->problems[kind].data, remedy_for(kind, first->problems[kind].data));
    if (count > 1) kw_str_printf(message, " %u nodes have this problem.", count);
    return count;
}

bool kw_maintenance_problem_exists(const struct kw_maintenance *maint, const char *id, enum kw_node_problem kind) {
    const struct kw_maintained_node *node = kw_maintenance_find_node(maint, id);
    return node && node->problems[kind].len > 0;
}

bool kw_maintenance_problem_is_misconf(const struct kw_maintenance *maint, const char *id) {
    const struct kw_maintained_node *node = kw_maintenance_find_node(maint, id);
    if (!node) return false;

    const struct kw_str *error = &node->problems[KW_PROBLEM_WRITES];
    return kw_starts_with(error->data, error->len, "MISCONF ");
}
