/* The removed settings that an older release may also have stored in the metadata service. See removed.c. */
#pragma once

#define KW_LOCK_PREFIX_SETTING "lock-prefix"

/* Ends every message that rejects the setting. It has no final period. */
#define KW_LOCK_PREFIX_ADVICE                                                                                          \
    "Lock libraries now use 'durable in-sync'. If the cluster has used the prefix, keep running Keyway 0.1 until you " \
    "have stopped the lock users, removed the prefix and taken a metadata snapshot. See 'Remove lock-prefix' in "      \
    "docs/operate/upgrades.md"
