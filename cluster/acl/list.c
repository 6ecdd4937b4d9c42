/* The lists of rules, patterns and passwords. Each lookup scans the list. */
#include "cluster/acl/list.h"

#include <string.h>

#include "base/alloc.h"

struct kw_acl_item *kw_acl_list_find(const struct kw_acl_list *list, const char *text, size_t len) {
    for (size_t i = 0; i < list->count; i++) {
        if (list->items[i].len == len && memcmp(list->items[i].text, text, len) == 0) return &list->items[i];
    }
    return NULL;
}

struct kw_acl_item *kw_acl_list_add(struct kw_acl_list *list, const char *text, size_t len) {
    struct kw_acl_item *item = kw_acl_list_find(list, text, len);
    if (item) return item;
    list->items = kw_realloc(list->items, (list->count + 1) * sizeof(*list->items));
    list->items[list->count] = (struct kw_acl_item){kw_strndup(text, len), len, 0};
    return &list->items[list->count++];
}

void kw_acl_list_remove(struct kw_acl_list *list, struct kw_acl_item *item) {
    KW_ASSERT(item >= list->items && item < list->items + list->count);
    kw_free(item->text);
    list->count--;
    memmove(item, item + 1, (size_t)(list->items + list->count - item) * sizeof(*item));
}

void kw_acl_list_clear(struct kw_acl_list *list) {
    for (size_t i = 0; i < list->count; i++) kw_free(list->items[i].text);
    kw_free(list->items);
    *list = (struct kw_acl_list){0};
}
