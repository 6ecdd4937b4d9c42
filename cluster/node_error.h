/*
 * What a node's errors mean: whether the command has run, and whether a retry can help. node_error.c has the one table
 * of them, for the proxy, the metadata service and the tools. No I/O. Thread-safe.
 *
 * A script can return any text, also after it has written. Before a caller trusts the table for a script, it must rule
 * that out: see proxy/request/scripts/script_error.h.
 */
#pragma once

#include "base/base.h"

enum kw_node_error_kind {
    KW_NODE_ERROR_OTHER, /* not in the table: the command's own error, which may follow a write */
    KW_NODE_ERROR_MOVED,
    KW_NODE_ERROR_ASK,
    KW_NODE_ERROR_SPLIT,    /* the slot is migrating, and the keys are on both nodes */
    KW_NODE_ERROR_TRYAGAIN, /* for any other reason */
    KW_NODE_ERROR_UNSERVED, /* CLUSTERDOWN for one slot */
    KW_NODE_ERROR_CLUSTERDOWN,
    KW_NODE_ERROR_LOADING, /* or the primary has no lease */
    KW_NODE_ERROR_MASTERDOWN,
    KW_NODE_ERROR_READONLY,
    KW_NODE_ERROR_DEMOTED, /* a command that waits has met a new replica */
    KW_NODE_ERROR_BUSY,
    KW_NODE_ERROR_OOM,
    KW_NODE_ERROR_MISCONF,
    KW_NODE_ERROR_NOREPLICAS,
    KW_NODE_ERROR_NOAUTH,
    KW_NODE_ERROR_WRONGPASS,
    KW_NODE_ERROR_NOPERM,
    KW_NODE_ERROR_MAXCLIENTS,
    KW_NODE_ERROR_NOSCRIPT,
    KW_NODE_ERROR_EXECABORT,
    KW_NODE_ERROR_UNBLOCKED,
    KW_NODE_ERROR_MODULE, /* the module's filter has rejected it: proxy/upstream/key_locks.h reads the details */
    KW_NODE_ERROR_KINDS,
};

enum kw_node_error_flag {
    KW_NODE_ERROR_NOT_RUN = 1 << 0,    /* the node sends it instead of running the command */
    KW_NODE_ERROR_RETRY = 1 << 1,      /* it ends by itself, or another node can serve the command */
    KW_NODE_ERROR_REDIRECT = 1 << 2,   /* it names that node */
    KW_NODE_ERROR_STALLED = 1 << 3,    /* the node rejects administrative commands too, so it says nothing about them */
    KW_NODE_ERROR_READS_ONLY = 1 << 4, /* the primary rejects writes until its memory, disk or replicas recover */
    KW_NODE_ERROR_VERBATIM = 1 << 5,   /* the row has the server's own words, which a client's command is resent for */
};

struct kw_node_error {
    const char *text; /* how the error starts. A single word must be the entire code. */
    enum kw_node_error_kind kind;
    unsigned flags; /* enum kw_node_error_flag */
};

/* Ends with a row without text. */
extern const struct kw_node_error kw_node_error_table[];

/* Returns the row for a RESP reply. For any reply that is not in the table, that is the last row, which has no flags.
 */
const struct kw_node_error *kw_node_error_find(const char *reply, size_t len);
/* Does the same for the text of an error without the leading '-', as hiredis has it. */
const struct kw_node_error *kw_node_error_find_text(const char *text);

/* These return true if the row has one of `flags`. */
static inline bool kw_node_error_has(const char *reply, size_t len, unsigned flags) {
    return kw_node_error_find(reply, len)->flags & flags;
}

static inline bool kw_node_error_text_has(const char *text, unsigned flags) {
    return kw_node_error_find_text(text)->flags & flags;
}

/* Returns true if the server has marked the error as one from inside a script, which may have written before. */
bool kw_node_error_is_from_script(const char *reply, size_t len);
