/*
 * The optimizations that must not change what a transaction or a pipeline does. Tests turn each of them off, and check
 * the same invariants, with KEYWAY_TEST_WITHOUT in the proxy's environment.
 */
#pragma once

enum kw_shortcut {
    KW_SHORTCUT_COPIES,          /* module/txn/hop/key_copy.c */
    KW_SHORTCUT_MERGING,         /* proxy/txn/jobs/batch.c */
    KW_SHORTCUT_BUNDLES,         /* proxy/order/bundle.c */
    KW_SHORTCUT_PREFETCHING,     /* module/txn/hop/loop_prefetch.c */
    KW_SHORTCUT_DEFERRED_WRITES, /* module/txn/hop/prediction.c */
    KW_SHORTCUT_DRAFTS,          /* module/txn/emulator/draft.c */
    KW_SHORTCUT_COUNT,
};

/*
 * Turns off the shortcuts in a comma-separated list, which may be NULL, and logs a warning for each. Logs an error and
 * returns false if a name is unknown. Call it before any thread starts.
 */
bool kw_shortcuts_disable(const char *list);

/* Thread-safe. */
bool kw_shortcuts_allow(enum kw_shortcut shortcut);
