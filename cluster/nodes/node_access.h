/*
 * Checks whether a Redis node accepts the metadata service's credentials, and which of the commands that the service
 * needs it denies, by ACL or by renaming. It also checks whether the node would keep its data at a restart.
 * The check changes nothing on the node. Its script is read-only, and calls redis.acl_check_cmd().
 *
 * Runs on the event loop's thread.
 */
#pragma once

#include "base/str.h"
#include "cluster/nodes/control_link.h"

/* Capabilities, each of which requires a set of commands. Combine with |. */
enum kw_capability {
    KW_CAN_MONITOR = 1 << 0,   /* read the role, offset and topology */
    KW_CAN_CONFIGURE = 1 << 1, /* disable Redis's elections, and make a node report long scripts */
    KW_CAN_PROMOTE = 1 << 2,
    KW_CAN_PAUSE = 1 << 3,  /* hold writes during a planned failover */
    KW_CAN_REJOIN = 1 << 4, /* turn a former primary into a replica */
    KW_CAN_MIGRATE = 1 << 5,
    KW_CAN_PROBE = 1 << 6, /* find out whether a primary accepts writes, and a node keeps them at a restart */
    KW_CAN_FAIL_OVER = KW_CAN_MONITOR | KW_CAN_CONFIGURE | KW_CAN_PROMOTE,
};

enum { KW_NODE_ACCESS_ERROR_SIZE = 128 };

/* The result of a check. All zero means full access. */
struct kw_node_access {
    char login_error[KW_NODE_ACCESS_ERROR_SIZE];  /* why the node rejects new connections; empty if it accepts them */
    char script_error[KW_NODE_ACCESS_ERROR_SIZE]; /* why scripts fail, unless they are simply denied */
    uint64_t denied;                              /* one bit per denied command; opaque */
    const char *restart_risk;                     /* static; from kw_restart_risk() */
};

/*
 * Receives the result, borrowed for the call. `access` is NULL if the check was inconclusive, because the connection
 * was lost or the node is busy or loading.
 */
typedef void kw_node_access_fn(void *ctx, const struct kw_node_access *access);

/*
 * Starts a check on a connected link, and leaves it authenticated as a new connection would be. `auth` is borrowed
 * until `fn` runs. Returns 0, and `fn` runs exactly once, later; or an error of kw_control_link_command, and it never
 * runs.
 */
int kw_node_access_check(struct kw_control_link *link, const struct kw_control_link_auth *auth, kw_node_access_fn *fn,
                         void *ctx);

/* Returns true if the node denies a command that any of `capabilities` needs. */
bool kw_node_access_denies(const struct kw_node_access *access, unsigned capabilities);

/* Appends the denied commands that `capabilities` need, separated by commas. */
void kw_node_access_print_denied(struct kw_str *out, const struct kw_node_access *access, unsigned capabilities);
