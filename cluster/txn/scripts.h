/*
 * The Lua scripts that run transaction steps on the nodes, assembled from lua/scripts/. They are built on first use,
 * after the databases are configured, and are then constant. Thread-safe.
 */
#ifndef KW_CLUSTER_TXN_SCRIPTS_H
#define KW_CLUSTER_TXN_SCRIPTS_H

#include "base/arg.h"
#include "base/digest.h"
#include "base/str.h"

struct kw_txn_script {
    struct kw_str text;
    char sha1[KW_SHA1_HEX + 1];
    unsigned references; /* only for a script from kw_txn_script_new() */
};

/* Returns an empty script with one reference. Such a script belongs to one thread. */
struct kw_txn_script *kw_txn_script_new(void);
/* Adds a reference and returns the script, which may be NULL. */
struct kw_txn_script *kw_txn_script_retain(struct kw_txn_script *script);
/* Drops a reference, and frees the script with the last one. Accepts NULL. */
void kw_txn_script_release(struct kw_txn_script *script);

enum kw_txn_script_kind {
    KW_TXN_SCRIPT_CONTROL, /* takes and releases locks, and maintains the transaction record */
    KW_TXN_SCRIPT_BATCH,   /* runs single-slot commands */
    KW_TXN_SCRIPT_HOPS,    /* runs anything, and compiles the user's scripts on every call */
    KW_TXN_SCRIPT_COUNT,
};

const struct kw_txn_script *kw_txn_script(enum kw_txn_script_kind kind);

/* Returns KW_TXN_SCRIPT_HOPS without its definition of the local EMBEDDED, which lua/registry/profile.c supplies. */
struct kw_arg kw_txn_runtime(void);

#endif
