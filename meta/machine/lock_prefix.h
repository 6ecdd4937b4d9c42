/*
 * Handles the data of 'lock-prefix', with which Keyway 0.1 ran the commands of lock libraries in the state machine.
 *
 * This version cannot run such a command, and must not skip it: the command used up a version, so this node would then
 * issue other fencing tokens than its peers. A node therefore stops at the first command, and as soon as its state has
 * the setting. Once the setting is gone, no proxy reads the prefix's tables, so they are dropped.
 *
 * No I/O, and deterministic. See docs/internals/metadata.md.
 */
#pragma once

#include "meta/state/state.h"

#define KW_LOCK_PREFIX_SETTING "lock-prefix"

/* Returns true if the cluster-wide settings have a prefix. */
bool kw_lock_prefix_is_set(const struct kw_meta_state *state);

/*
 * Returns true if the record runs a client's command on the prefix. The other records of that type expire keys or undo
 * a grant. They change only the prefix's tables, so they can be skipped. Keyway 0.1 kept writing them after the
 * setting was removed, until the last key had expired.
 */
bool kw_lock_prefix_is_command(const struct kw_meta_record *record);

/* Returns true for the tables that stored the prefix's keys, scripts and replies. */
bool kw_lock_prefix_owns_table(unsigned table);

/* Deletes the setting and empties the tables, without using a version. Returns true if there was anything to delete. */
bool kw_lock_prefix_drop(struct kw_meta_state *state);
