/*
 * The Lua script that runs the hops of a transaction on the nodes, assembled from lua/scripts/. It is built on first
 * use, after the databases are configured, and is then constant. Thread-safe.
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

/* Returns the script that runs any hop. It compiles the user's scripts on every call. */
const struct kw_txn_script *kw_txn_hop_script(void);

/* Returns the text of that script without its definition of the local EMBEDDED, which lua/registry/profile.c supplies.
 */
struct kw_arg kw_txn_runtime(void);

#endif
