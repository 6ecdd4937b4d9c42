/* The servers provide these subcommands of DEBUG for their own tests. */
#include "module/server/cluster_bus.h"

#include "module/lib/reply.h"
#include "module/server/call.h"
#include "module/server/safety.h"

bool kw_cluster_bus_list_links(void (*visit)(const struct kw_cluster_bus_link *link, const void *data),
                               const void *data) {
    enum { DIRECTION = 1, NODE = 3, CREATED = 5 }; /* the values of a link's first fields */
    struct kw_arena arena = {0};
    struct kw_text reply = kw_server_call_copy(&arena, rm.Call(kw_context, "CLUSTER", "c", "LINKS"));
    bool is_known = kw_reply_head(reply).type == '*';
    struct kw_text_list links = kw_reply_elements(&arena, reply);
    for (size_t i = 0; i < links.count; i++) {
        struct kw_text_list fields = kw_reply_elements(&arena, links.items[i]);
        if (fields.count <= CREATED) continue;
        struct kw_cluster_bus_link link = {kw_reply_string(fields.items[DIRECTION]),
                                           kw_reply_string(fields.items[NODE]),
                                           kw_reply_head(fields.items[CREATED]).integer};
        visit(&link, data);
    }
    kw_arena_deinit(&arena);
    return is_known;
}

static void close_link(const struct kw_cluster_bus_link *link, const void *peer) {
    if (peer && !(kw_text_is(link->direction, "to") && kw_text_is(link->node, peer))) return;
    rm_reply *result = rm.Call(kw_context, "DEBUG", "ccbb", "CLUSTERLINK", "KILL", link->direction.data,
                               link->direction.len, link->node.data, link->node.len);
    (void)kw_safety_check_call(KW_SAFETY_CLUSTER_BUS, result);
}

void kw_cluster_bus_close_links(const char *peer) {
    if (!kw_cluster_bus_list_links(close_link, peer)) kw_safety_report(KW_SAFETY_NODE_TABLE, true);
}

bool kw_cluster_bus_ignore(bool ignore) {
    enum { DROP_ALL = -2, DROP_NONE = -1 };
    long long filter = ignore ? DROP_ALL : DROP_NONE;
    return kw_safety_check_call(KW_SAFETY_CLUSTER_BUS,
                                rm.Call(kw_context, "DEBUG", "cl", "DROP-CLUSTER-PACKET-FILTER", filter));
}
