/* Expands serve_table.inc into an array of struct kw_serving. */
#include "cluster/catalog/serving.h"

#include <string.h>

static const struct kw_serving rows[] = {
#define LOCAL(name_, id, function, when_, traits_)                                                                     \
    {.name = name_, .how = KW_SERVE_LOCAL, .traits = traits_, .handler = KW_HANDLER_##id, .when = KW_WHEN_##when_},
#define CONTAINER(name_, traits_) {.name = name_, .how = KW_SERVE_LOCAL, .traits = traits_},
#define SHARDS(name_, merge_, traits_)                                                                                 \
    {.name = name_, .how = KW_SERVE_SHARDS, .traits = traits_, .merge = KW_MERGE_##merge_},
#define SPLIT(name_, merge_) {.name = name_, .how = KW_SERVE_SPLIT_##merge_},
#define BLOCKING(name_, timeout_, popped_)                                                                             \
    {.name = name_, .how = KW_SERVE_BLOCKING, .timeout = KW_TIMEOUT_##timeout_, .popped = KW_POPPED_##popped_},
#define FORWARD(name_, to, traits_)    {.name = name_, .how = KW_SERVE_##to, .traits = traits_},
#define REJECTED(name_, traits_, why_) {.name = name_, .how = KW_SERVE_REJECTED, .traits = traits_, .why = why_},
#include "cluster/catalog/serve_table.inc"
};

const struct kw_serving kw_serving_by_keys = {.how = KW_SERVE_KEYS};

const struct kw_serving *kw_serving_row(size_t n) {
    return n < KW_ARRAY_LEN(rows) ? &rows[n] : NULL;
}

const struct kw_serving *kw_serving_find(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (strcmp(rows[i].name, name) == 0) return &rows[i];
    }
    return NULL;
}
