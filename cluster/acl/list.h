/* A list of strings in insertion order. */
#pragma once

#include "base/base.h"

struct kw_acl_list {
    struct kw_acl_item {
        char *text; /* owned */
        size_t len;
        unsigned value;
    } * items; /* owned */
    size_t count;
};

/* Returns the item with this text, or NULL. The pointer is valid until the list changes. */
struct kw_acl_item *kw_acl_list_find(const struct kw_acl_list *list, const char *text, size_t len);
/* Like kw_acl_list_find(), but appends a missing item with the value 0. */
struct kw_acl_item *kw_acl_list_add(struct kw_acl_list *list, const char *text, size_t len);
void kw_acl_list_remove(struct kw_acl_list *list, struct kw_acl_item *item);
void kw_acl_list_clear(struct kw_acl_list *list);
