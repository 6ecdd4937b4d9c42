/*
 * The steps with which keyway.so protects a node's data, and that nothing else makes up for if they fail. The module
 * lists the failed ones in INFO (module/server/safety.h). The metadata service and keyway-cli report them in the
 * same words. No I/O; thread-safe.
 */
#pragma once

/* Each step is one bit of the INFO field, so add new ones at the end. */
enum kw_safety_step {
    KW_SAFETY_LEASE_FILE,
    KW_SAFETY_CHANGE_HISTORY,
    KW_SAFETY_LEAVE_HISTORY,
    KW_SAFETY_NODE_TABLE,
    KW_SAFETY_CLUSTER_BUS,
    KW_SAFETY_ELECTIONS,
    KW_SAFETY_IDENTITY,
    KW_SAFETY_REPLAY,
    KW_SAFETY_REWRITE,
    KW_SAFETY_ASSERTION,
    KW_SAFETY_STEPS
};

#define KW_SAFETY_INFO_FIELD "keyway_failed_safety_steps"

#define KW_SAFETY_UNDO_RENAME(command)                                                                                 \
    "Remove the 'rename-command' line for " command ", and restart the node. Fail over first if it is a primary."

/* Returns static text that follows the node's name: what has failed, the impact and the fix. */
static inline const char *kw_safety_describe(unsigned step) {
    switch (step) {
    case KW_SAFETY_LEASE_FILE:
        return "cannot update its lease file. As a primary, it confirms no writes to WAIT or to cross-slot "
               "transactions. Check its log, and that it can write to the directory of its 'cluster-config-file'.";
    case KW_SAFETY_CHANGE_HISTORY:
        return "cannot change its replication ID after it was demoted during a script. It forces full "
               "synchronizations instead, but a restart from a snapshot could leave its replicas without that "
               "script's writes. " KW_SAFETY_UNDO_RENAME("DEBUG");
    case KW_SAFETY_LEAVE_HISTORY:
        return "cannot stop replicating to start a full synchronization. Its data may differ from its primary's, so it "
               "is not promoted automatically. " KW_SAFETY_UNDO_RENAME("PSYNC");
    case KW_SAFETY_NODE_TABLE:
        return "cannot read or change its slots. It could claim slots that another node serves, and overwrite their "
               "writes. Check its log, and do not rename CLUSTER. Stop the node if it has been replaced.";
    case KW_SAFETY_CLUSTER_BUS:
        return "cannot silence its cluster bus while it has no lease. Its outdated claims could take slots from its "
               "successor. " KW_SAFETY_UNDO_RENAME("DEBUG");
    case KW_SAFETY_ELECTIONS:
        return "cannot disable Redis Cluster's own failover after its restart. It could be elected however old its "
               "data is. " KW_SAFETY_UNDO_RENAME("CONFIG");
    case KW_SAFETY_IDENTITY:
        return "cannot name its primary in 'replica-announce-ip'. As a replica, it could copy another node that takes "
               "over its primary's address. " KW_SAFETY_UNDO_RENAME("CONFIG");
    case KW_SAFETY_REPLAY:
        return "could not let its default user replay the append-only file. It may lack the writes of transactions "
               "and scripts. Set 'user default off ~* &* +@all', and restart the node before it rewrites that file.";
    case KW_SAFETY_REWRITE:
        return "cannot rewrite its append-only file after a full synchronization. It would lose its data in a restart. "
               "Check its log, its free disk space, and that it has enough memory to fork.";
    case KW_SAFETY_ASSERTION:
        return "has failed an assertion in Keyway's module. It keeps serving, but may not enforce its locks or its "
               "lease correctly. Report the CRITICAL lines of its log as a bug, and restart the node. Fail over first "
               "if it is a primary.";
    default: return "has failed a safety step of a newer module. Its data may be at risk. Check its log for the fix.";
    }
}
