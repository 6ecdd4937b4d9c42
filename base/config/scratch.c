/* Scratch engines evaluate a file or string without changing the live settings. */
#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"

int kw_config_scratch_init(struct kw_config_scratch *scratch, const struct kw_config *like) {
    size_t size = 0;
    for (size_t i = 0; i < like->row_count; i++) {
        size_t end = like->rows[i].offset + kw_config_field_size(&like->rows[i]);
        if (end > size) size = end;
    }
    *scratch = (struct kw_config_scratch){.settings = kw_calloc_try(1, size)};
    if (!scratch->settings) return KW_ENOMEM;
    scratch->cfg = kw_config_new_try(like->rows, like->row_count, scratch->settings, true);
    if (scratch->cfg) return 0;
    kw_free(scratch->settings);
    scratch->settings = NULL;
    return KW_ENOMEM;
}

void kw_config_scratch_deinit(struct kw_config_scratch *scratch) {
    kw_config_free(scratch->cfg);
    kw_free(scratch->settings);
    *scratch = (struct kw_config_scratch){0};
}
