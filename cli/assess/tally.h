/*
 * Counts how often names occur, in bounded memory. Once a tally is full, it forgets its rarest names, so only the
 * counts of frequent names are accurate (after Manku and Motwani's lossy counting). Main thread.
 */
#pragma once

#include "base/arg.h"
#include "base/table.h"

struct kw_tally_entry {
    struct kw_table_node node;
    struct kw_arg name; /* allocated with this struct, and NUL-terminated */
    /* The caller updates these. */
    double count;
    double marked;      /* the part of `count` that has some property */
    uint64_t operation; /* the last one that has counted the name */
};

/* An empty tally is all zeros. */
struct kw_tally {
    struct kw_table table;
    size_t bytes; /* of its entries */
};

void kw_tally_deinit(struct kw_tally *tally);

/* Returns the name's entry, which it adds if necessary. All earlier entry pointers become invalid. */
struct kw_tally_entry *kw_tally_get(struct kw_tally *tally, struct kw_arg name);
/* Returns the name's entry, borrowed, or NULL. */
struct kw_tally_entry *kw_tally_find(const struct kw_tally *tally, struct kw_arg name);

/* Stores up to `max` borrowed entries in `out`, from the highest count and then by name. Returns their number. */
size_t kw_tally_top(const struct kw_tally *tally, const struct kw_tally_entry **out, size_t max);
