/* Matches a node's product and version with the rows of releases.inc. */
#include "cluster/nodes/release.h"

#include <stdlib.h>
#include <string.h>

static const struct release {
    const char *product;
    long series, patch; /* the series is as in kw_node_info_release() */
} releases[] = {
#define RELEASE(product, major, minor, patch, source) {product, 100L * (major) + (minor), patch},
#include "cluster/nodes/releases.inc"
#undef RELEASE
};

bool kw_release_is_tested(const struct kw_node_info *info) {
    const char *product = info->valkey[0] ? "valkey" : "redis";
    const char *patch = strrchr(info->valkey[0] ? info->valkey : info->redis, '.');
    for (const struct release *row = releases; patch && row < releases + KW_ARRAY_LEN(releases); row++) {
        if (strcmp(row->product, product) == 0 && row->series == kw_node_info_release(info))
            return strtol(patch + 1, NULL, 10) >= row->patch;
    }
    return false;
}
