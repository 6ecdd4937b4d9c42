/* A marker is a message on a reserved channel, and starts with the node's ID. */
#include "module/server/event_markers.h"

#include "module/lib/arena.h"
#include "module/server/argument.h"

void kw_event_markers_publish_on(rm_context *context, struct kw_text name, struct kw_text marker) {
    if (!rm.PublishMessage || !rm.GetMyClusterID || !(rm.GetContextFlags(context) & RM_IS_CLUSTER)) return;
    struct kw_arena arena = {0};
    marker =
        kw_arena_join(&arena, KW_LIST((struct kw_text){rm.GetMyClusterID(), RM_NODE_ID_LEN}, KW_TEXT(" "), marker));
    rm_string *channel = kw_string_new(name);
    rm_string *payload = kw_string_new(marker);
    rm.PublishMessage(context, channel, payload);
    rm.FreeString(NULL, channel);
    rm.FreeString(NULL, payload);
    kw_arena_deinit(&arena);
}

void kw_event_markers_publish(rm_context *context, struct kw_text marker) {
    if (!(rm.GetContextFlags(context) & (RM_IS_REPLICA | RM_IS_LOADING)))
        kw_event_markers_publish_on(context, KW_TEXT(KW_MARKER_CHANNEL), marker);
}
