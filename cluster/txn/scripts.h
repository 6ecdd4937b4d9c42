/*
 * The Lua scripts of a transaction's steps, from lua/scripts/txn/. The results are computed on first use, which must
 * follow the configuration of the databases, and are then constant. Thread-safe.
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

/* Returns the script that runs the client's scripts in any hop. It compiles them on every call. */
const struct kw_txn_script *kw_txn_hop_script(void);
/* Returns the script that runs a read-only command across slots on nodes without the module. */
const struct kw_txn_script *kw_txn_read_script(void);
/* Returns the prefixes of the stored key names in databases 1 to 15, one after the other. */
const char *kw_txn_database_prefixes(void);

/* Returns the text of the hop script without its definition of the local EMBEDDED, which lua/script/script.c supplies.
 */
struct kw_arg kw_txn_runtime(void);

#endif
