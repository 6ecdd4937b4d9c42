/* Reads this node's own entry in the server's node table. */
#include "module/server/last_primary.h"

#include <string.h>

#include "module/lib/text.h"
#include "module/server/context.h"

static uint32_t hash;

void kw_last_primary_update(void) {
    char own[RM_NODE_ID_LEN + 1] = {0}, id[RM_NODE_ID_LEN + 1] = {0}; /* the server needs terminated strings */
    if (!(rm.GetContextFlags(kw_context) & RM_IS_CLUSTER) || !rm.GetClusterNodeInfo) return;
    memcpy(own, rm.GetMyClusterID(), RM_NODE_ID_LEN);
    rm.GetClusterNodeInfo(kw_context, own, NULL, id, NULL, NULL);
    hash = kw_text_hash((struct kw_text){id, RM_NODE_ID_LEN});
}

uint32_t kw_last_primary_hash(void) {
    return hash;
}
