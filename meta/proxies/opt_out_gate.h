/*
 * Keeps the values `auto` and `off` of 'durable', and `per-slot` of 'consistency', out of the stored users and key
 * families while Keyway 0.2 may still read them. It would reject all users or all families, and stay with an outdated
 * set. A cluster-wide setting needs no gate, because such a proxy skips only that one. Runs on the loop's thread.
 */
#pragma once

#include "cluster/keyspace/families.h"
#include "meta/api/api.h"

/* These return NULL if the values may be stored. Otherwise, they return the static reason, with the fix. */

/* `lines` is an aclfile, or a change of one (cluster/acl/user_change.h). */
const char *kw_opt_out_gate_check_users(const struct kw_api *api, struct kw_arg lines);
const char *kw_opt_out_gate_check_families(const struct kw_api *api, const struct kw_families *families);
