/* Finds the common prefix of a transaction's keys, for its token. */
#include "cluster/txn/state/prefix.h"

#include <string.h>

#include "cluster/keyspace/namespace.h"
#include "cluster/txn/state/state.h"

enum { MAX_PREFIX_BYTES = 128 };

static void shorten(struct kw_arg *prefix) {
    KW_ASSERT(prefix->len > 0);
    const char *colon = memrchr(prefix->data, ':', prefix->len);
    prefix->len = colon ? (size_t)(colon - prefix->data) : 0;
}

static bool covers(struct kw_arg prefix, struct kw_arg key) {
    if (prefix.len == 0) return true;
    return key.len >= prefix.len && memcmp(key.data, prefix.data, prefix.len) == 0 &&
           (key.len == prefix.len || key.data[prefix.len] == ':');
}

void kw_txn_prefix_cover_key(struct kw_txn *txn, struct kw_arg key) {
    for (; !covers(txn->prefix, key); txn->summary.levels++) shorten(&txn->prefix);
}

void kw_txn_prefix_find(struct kw_txn *txn) {
    txn->prefix = (struct kw_arg){"", 0};
    for (size_t i = 0; i < txn->program.key_count; i++) {
        struct kw_arg key = txn->program.keys[i]->name;
        if (i == 0) txn->prefix = (struct kw_arg){key.data, key.len < MAX_PREFIX_BYTES ? key.len : MAX_PREFIX_BYTES};
        kw_txn_prefix_cover_key(txn, key);
    }
    txn->summary.levels = 0;
}

struct kw_arg kw_txn_prefix_of_token(const struct kw_txn *txn) {
    struct kw_arg prefix = txn->prefix;
    for (unsigned level = txn->summary.levels; level < txn->options.token_levels && prefix.len; level++)
        shorten(&prefix);
    return prefix;
}
