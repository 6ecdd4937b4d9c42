/* Matches a node's product and version with the rows of releases.inc. */
#include "cluster/nodes/release.h"

#include <stdlib.h>
#include <string.h>

static const struct release {
    const char *product;
    long series, patch; /* the series is as in kw_node_info_release() */
    bool atomic_migration;
} releases[] = {
#define RELEASE(product, major, minor, patch, source, atomic) {product, 100L * (major) + (minor), patch, atomic},
#include "cluster/nodes/releases.inc"
#undef RELEASE
};

static const struct release *find_release(const struct kw_node_info *info) {
    const char *product = info->valkey[0] ? "valkey" : "redis";
    const char *patch = strrchr(info->valkey[0] ? info->valkey : info->redis, '.');
    for (const struct release *row = releases; patch && row < releases + KW_ARRAY_LEN(releases); row++) {
        if (strcmp(row->product, product) == 0 && row->series == kw_node_info_release(info))
            return strtol(patch + 1, NULL, 10) >= row->patch ? row : NULL;
    }
    return NULL;
}

bool kw_release_is_tested(const struct kw_node_info *info) {
    return find_release(info) != NULL;
}

bool kw_release_migrates_atomically(const struct kw_node_info *info) {
    const struct release *release = find_release(info);
    return release && release->atomic_migration;
}
