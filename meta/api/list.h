/* Builds array replies. No I/O. */
#pragma once

#include "base/str.h"

/* An array reply whose length is not known in advance. All zeros is empty. */
struct kw_api_list {
    struct kw_str items; /* RESP */
    size_t count;
};
/* These append a bulk string. */
void kw_api_list_add(struct kw_api_list *list, const void *bytes, size_t len);
void kw_api_list_printf(struct kw_api_list *list, const char *fmt, ...) KW_PRINTF(2, 3);
/* These write the list to `out` and free it: as an array, as a map of its pairs, or as a page after a scan cursor. */
void kw_api_list_write(struct kw_api_list *list, struct kw_str *out);
void kw_api_list_write_map(struct kw_api_list *list, struct kw_str *out, int resp);
void kw_api_list_write_page(struct kw_api_list *list, struct kw_str *out, uint64_t cursor);
