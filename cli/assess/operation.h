/*
 * An operation is what must run atomically: a command, a script with its calls, or a transaction with its watched keys.
 * It keeps the names of its keys, and no values. Main thread.
 */
#pragma once

#include "base/arg.h"
#include "base/table.h"

enum kw_key_use {
    KW_USE_DECLARED = 1 << 0, /* the client has named it */
    KW_USE_ACCESSED = 1 << 1, /* a command has used it as a key, so it is not just a value in a script's KEYS */
    KW_USE_WRITTEN = 1 << 2,
};

struct kw_operation_key {
    struct kw_table_node node;
    struct kw_operation_key *next; /* in order of first use */
    unsigned database;
    unsigned uses;      /* enum kw_key_use */
    struct kw_arg id;   /* the database in decimal, a space, and the name; allocated with this struct */
    struct kw_arg name; /* points into `id` */
};

/* An empty operation is all zeros. */
struct kw_operation {
    struct kw_operation_key *first, *last; /* owned */
    struct kw_table keys;                  /* the same keys, by ID */
    size_t commands;                       /* including the calls of its scripts */
    bool is_split;                         /* it is a command like MGET, which the proxy can split by slot */
};

/* Frees the keys, and leaves the operation empty. */
void kw_operation_clear(struct kw_operation *operation);

/* Adds a copy of the key unless the operation has it, and adds `uses` to those of the key. */
void kw_operation_add_key(struct kw_operation *operation, unsigned database, struct kw_arg name, unsigned uses);
