/* A marker is a message on a reserved channel, and starts with the node's ID. */
#include "module/server/event_markers.h"

#include "module/lib/arena.h"
#include "module/server/arguments.h"

void kw_mark_events(rm_context *context, kw_text marker) {
    if (!rm.PublishMessage || !rm.GetMyClusterID) return;
    if ((rm.GetContextFlags(context) & (RM_IS_CLUSTER | RM_IS_REPLICA | RM_IS_LOADING)) != RM_IS_CLUSTER) return;
    kw_arena arena = {0};
    marker = kw_arena_join(&arena, KW_LIST((kw_text){rm.GetMyClusterID(), RM_NODE_ID_LENGTH}, KW_TEXT(" "), marker));
    rm_string *channel = kw_string_new(KW_TEXT("__keyway__:events"));
    rm_string *payload = kw_string_new(marker);
    rm.PublishMessage(context, channel, payload);
    rm.FreeString(NULL, channel);
    rm.FreeString(NULL, payload);
    kw_arena_clear(&arena);
}
