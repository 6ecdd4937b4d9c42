/* Collects the items of a reply in a buffer, and writes the header once their number is known. */
#include "meta/api/list.h"

#include <stdarg.h>

void kw_api_list_add(struct kw_api_list *list, const void *bytes, size_t len) {
    kw_str_resp_bulk(&list->items, bytes, len);
    list->count++;
}

void kw_api_list_printf(struct kw_api_list *list, const char *fmt, ...) {
    struct kw_str text = {0};
    va_list args;
    va_start(args, fmt);
    kw_str_vprintf(&text, fmt, args);
    va_end(args);
    kw_api_list_add(list, text.data, text.len);
    kw_str_deinit(&text);
}

void kw_api_list_write(struct kw_api_list *list, struct kw_str *out) {
    kw_str_resp_array(out, list->count);
    kw_str_append(out, list->items.data, list->items.len);
    kw_str_deinit(&list->items);
}

void kw_api_list_write_map(struct kw_api_list *list, struct kw_str *out, int resp) {
    KW_ASSERT(list->count % 2 == 0);
    kw_str_resp_map(out, resp, list->count / 2);
    kw_str_append(out, list->items.data, list->items.len);
    kw_str_deinit(&list->items);
}

void kw_api_list_write_page(struct kw_api_list *list, struct kw_str *out, uint64_t cursor) {
    kw_str_resp_array(out, 2);
    kw_str_resp_count(out, cursor);
    kw_api_list_write(list, out);
}
