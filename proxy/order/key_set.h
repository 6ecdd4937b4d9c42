/* The keys of a request. They are parsed only when needed: if one request has overtaken another, or a push may wait. */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

/* The keys of a command, or of all commands of a transaction. */
struct kw_order_key_set {
    struct kw_str frame; /* a copy of the request's frame, unless that is contiguous */
    struct kw_str keys;  /* a sorted array of struct kw_arg, which point into the frame */
    bool is_unknown;     /* the request may use any key of its slot */
};

/* The set borrows from req->frame. */
void kw_order_key_set_init(struct kw_order_key_set *set, const struct kw_request *req);
void kw_order_key_set_deinit(struct kw_order_key_set *set);

static inline size_t kw_order_key_set_count(const struct kw_order_key_set *set) {
    return set->keys.len / sizeof(struct kw_arg);
}

static inline struct kw_arg kw_order_key_set_at(const struct kw_order_key_set *set, size_t index) {
    return ((const struct kw_arg *)set->keys.data)[index];
}

/* Returns true if the request has one of the set's keys, or if that cannot be determined. */
bool kw_order_key_set_overlaps(const struct kw_order_key_set *set, const struct kw_request *req);
