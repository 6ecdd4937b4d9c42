/* The servers provide these subcommands of DEBUG for their own tests. */
#include "module/server/cluster_bus.h"

#include "module/lib/reply.h"
#include "module/server/call.h"
#include "module/server/safety.h"

void kw_cluster_bus_close_links(const char *peer) {
    enum { DIRECTION = 1, NODE = 3 }; /* the values of a link's first two fields */
    struct kw_arena arena = {0};
    struct kw_text reply = kw_server_call_copy(&arena, rm.Call(kw_context, "CLUSTER", "c", "LINKS"));
    if (kw_reply_head(reply).type != '*') kw_safety_report(KW_SAFETY_NODE_TABLE, true);
    struct kw_text_list links = kw_reply_elements(&arena, reply);
    for (size_t i = 0; i < links.count; i++) {
        struct kw_text_list fields = kw_reply_elements(&arena, links.items[i]);
        if (fields.count <= NODE) continue;
        struct kw_text direction = kw_reply_string(fields.items[DIRECTION]), node = kw_reply_string(fields.items[NODE]);
        if (peer && !(kw_text_is(direction, "to") && kw_text_is(node, peer))) continue;
        rm_reply *result = rm.Call(kw_context, "DEBUG", "ccbb", "CLUSTERLINK", "KILL", direction.data, direction.len,
                                   node.data, node.len);
        (void)kw_safety_check_call(KW_SAFETY_CLUSTER_BUS, result);
    }
    kw_arena_deinit(&arena);
}

bool kw_cluster_bus_ignore(bool ignore) {
    enum { DROP_ALL = -2, DROP_NONE = -1 };
    long long filter = ignore ? DROP_ALL : DROP_NONE;
    return kw_safety_check_call(KW_SAFETY_CLUSTER_BUS,
                                rm.Call(kw_context, "DEBUG", "cl", "DROP-CLUSTER-PACKET-FILTER", filter));
}
