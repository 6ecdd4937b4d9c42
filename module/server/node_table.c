/* Reads and changes the server's table of cluster nodes. */
#include "module/server/node_table.h"

#include <string.h>

#include "cluster/node_list.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/context.h"
#include "module/server/safety.h"
#include "module/server/stable_slots.h"

static char own_id[RM_NODE_ID_LEN + 1], primary_id[RM_NODE_ID_LEN + 1];

const char *kw_node_table_own_id(void) {
    return own_id;
}

const char *kw_node_table_primary_id(void) {
    return primary_id;
}

static bool is_listed_as_replica(const char *id, char *primary) {
    int flags = 0;
    rm.GetClusterNodeInfo(kw_context, id, NULL, primary, NULL, &flags);
    return flags & RM_NODE_REPLICA;
}

bool kw_node_table_read_role(void) {
    memset(primary_id, 0, sizeof(primary_id));
    memcpy(own_id, rm.GetMyClusterID(), RM_NODE_ID_LEN);
    return is_listed_as_replica(own_id, primary_id) || kw_context_is_replica();
}

bool kw_node_table_is_listed_as_replica(void) {
    return is_listed_as_replica(own_id, (char[sizeof(primary_id)]){0});
}

bool kw_node_table_is_cluster_down(void) {
    struct kw_arena arena = {0};
    struct kw_text info = kw_server_call_copy(&arena, rm.Call(kw_context, "CLUSTER", "c", "INFO"));
    bool is_down = kw_text_contains(info, "cluster_state:fail");
    kw_arena_deinit(&arena);
    return is_down;
}

void kw_node_table_redirect_setslot(rm_command *cluster) {
    enum { NODE = 4 }; /* CLUSTER SETSLOT slot action node */
    char primary[sizeof(primary_id)] = "";
    if (primary_id[0] && rm.CommandFilterArgsCount(cluster) > NODE && kw_argument_is(cluster, 1, "setslot") &&
        kw_argument(cluster, NODE).len == RM_NODE_ID_LEN &&
        is_listed_as_replica(kw_argument(cluster, NODE).data, primary) && primary[0])
        kw_argument_replace(cluster, NODE, (struct kw_text){primary, RM_NODE_ID_LEN});
}

static void read_node(struct kw_node_table *table, struct kw_node_line *line, bool is_peer) {
    bool is_self = kw_node_list_has_flag(line, "myself");
    if (is_self) table->epoch = line->epoch;

    struct kw_node_slots entry;
    while (kw_node_list_next_slots(&line->slots, &entry) == KW_NODE_LIST_OK) {
        if (entry.kind != KW_NODE_SLOTS_OWNED) {
            kw_slot_set_add(entry.kind == KW_NODE_SLOTS_MIGRATING ? &table->migrating : &table->importing, entry.first);
            continue;
        }
        kw_slot_set_add_range(line->epoch < table->bid ? &table->outbid : &table->assigned, entry.first, entry.last);
        if (is_self) kw_slot_set_add_range(&table->own, entry.first, entry.last);
        if (is_peer) kw_slot_set_add_range(&table->of_peer, entry.first, entry.last);
    }
}

bool kw_node_table_read(struct kw_node_table *table, uint64_t bid, const char *peer) {
    rm_reply *reply = rm.Call(kw_context, "CLUSTER", "c", "NODES");
    struct kw_text text = kw_reply_string(kw_server_call_peek(reply));
    *table = (struct kw_node_table){.bid = bid};

    struct kw_node_line line;
    for (struct kw_arg rest = {text.data, text.len}; kw_node_list_next(&rest, &line) != KW_NODE_LIST_END;)
        read_node(table, &line, peer && kw_arg_same(line.id, (struct kw_arg){peer, RM_NODE_ID_LEN}));
    return kw_safety_check_call(KW_SAFETY_NODE_TABLE, reply);
}

bool kw_node_table_change(const char *verb, const struct kw_slot_set *slots, const struct kw_slot_set *except) {
    bool ok = true;
    kw_stable_slots_forget();
    for (long long first = 0, end; first < KW_SLOT_COUNT; first = end + 1) {
        for (end = first;
             end < KW_SLOT_COUNT && kw_slot_set_has(slots, (unsigned)end) && !kw_slot_set_has(except, (unsigned)end);)
            end++;
        if (end > first)
            ok &=
                kw_safety_check_call(KW_SAFETY_NODE_TABLE, rm.Call(kw_context, "CLUSTER", "cll", verb, first, end - 1));
    }
    return ok;
}
