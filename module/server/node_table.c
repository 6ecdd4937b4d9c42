/* The parser of CLUSTER NODES. */
#include "module/server/node_table.h"

#include <stdlib.h>
#include <string.h>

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

/* `fields` starts at a node's flags: flags, primary, ping, pong, epoch, link state, slots. */
static void read_node(struct kw_node_table *table, char *fields, bool is_peer) {
    char *rest;
    bool self = strncmp(fields, "myself", strlen("myself")) == 0;
    int nth = 0;
    uint64_t epoch = 0;
    for (char *field = strtok_r(fields, " ", &rest); field; field = strtok_r(NULL, " ", &rest), nth++) {
        if (nth == 4) epoch = strtoull(field, NULL, 10);
        if (self) table->epoch = epoch;
        if (nth < 6) continue;
        char *end;
        bool is_mark = field[0] == '['; /* "[slot->-node]" or "[slot-<-node]" */
        long first = strtol(field + is_mark, &end, 10),
             last = *end == '-' && !is_mark ? strtol(end + 1, NULL, 10) : first;
        if (is_mark) {
            kw_slot_set_add_range(strstr(field, "->-") ? &table->migrating : &table->importing, first, last);
            continue;
        }
        kw_slot_set_add_range(epoch < table->bid ? &table->outbid : &table->assigned, first, last);
        if (self) kw_slot_set_add_range(&table->own, first, last);
        if (is_peer) kw_slot_set_add_range(&table->of_peer, first, last);
    }
}

bool kw_node_table_read(struct kw_node_table *table, uint64_t bid, const char *peer) {
    struct kw_arena arena = {0};
    rm_reply *reply = rm.Call(kw_context, "CLUSTER", "c", "NODES");
    char *text = (char *)kw_arena_copy(&arena, kw_reply_string(kw_server_call_peek(reply))).data, *rest;
    *table = (struct kw_node_table){.bid = bid};
    for (char *line = strtok_r(text, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest)) {
        /* Valkey can list a Redis node under a host that contains spaces. */
        char *bus_port = strrchr(line, '@'), *flags = bus_port ? strchr(bus_port, ' ') : NULL;
        if (flags) read_node(table, flags + 1, peer && strncmp(line, peer, RM_NODE_ID_LEN) == 0);
    }
    kw_arena_deinit(&arena);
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
