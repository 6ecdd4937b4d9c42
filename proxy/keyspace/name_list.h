/* Combines the stored key names that several nodes list while slots move between them. Worker thread only. */
#pragma once

#include "base/outq.h"
#include "base/table.h"
#include "cluster/slot_set.h"

struct kw_worker;

/* The names that have passed so far. An empty list is all zeros. */
struct kw_name_list {
    struct kw_table seen;
};

/*
 * Filters `count` bulk strings, without their array header, and returns how many remain. A name stays if it is in one
 * of `slots`, which may be NULL for all, and has not passed this list before.
 */
size_t kw_name_list_filter(struct kw_name_list *list, struct kw_worker *worker, struct kw_outq *names, size_t count,
                           const struct kw_slot_set *slots);

void kw_name_list_deinit(struct kw_name_list *list);
