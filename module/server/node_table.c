/* The parser of CLUSTER NODES. */
#include "module/server/node_table.h"

#include <stdlib.h>
#include <string.h>

#include "module/lib/resp.h"
#include "module/server/arguments.h"
#include "module/server/calls.h"
#include "module/server/safety_steps.h"
#include "module/server/stable_slots.h"

static char own_id[RM_NODE_ID_LENGTH + 1], primary_id[RM_NODE_ID_LENGTH + 1];

const char *kw_node_own_id(void) {
    return own_id;
}

const char *kw_node_primary_id(void) {
    return primary_id;
}

static bool is_listed_as_replica(const char *id, char *primary) {
    int flags = 0;
    rm.GetClusterNodeInfo(kw_context, id, NULL, primary, NULL, &flags);
    return flags & RM_NODE_REPLICA;
}

bool kw_node_read_role(void) {
    memset(primary_id, 0, sizeof primary_id);
    memcpy(own_id, rm.GetMyClusterID(), RM_NODE_ID_LENGTH);
    return is_listed_as_replica(own_id, primary_id) || kw_server_is_replica();
}

bool kw_node_is_listed_as_replica(void) {
    return is_listed_as_replica(own_id, (char[sizeof primary_id]){0});
}

bool kw_node_is_cluster_down(void) {
    kw_arena arena = {0};
    kw_text info = kw_call_copy(&arena, rm.Call(kw_context, "CLUSTER", "c", "INFO"));
    bool is_down = kw_text_contains(info, "cluster_state:fail");
    kw_arena_clear(&arena);
    return is_down;
}

void kw_node_redirect_setslot(rm_command *cluster) {
    enum { NODE = 4 }; /* CLUSTER SETSLOT slot action node */
    char primary[sizeof primary_id] = "";
    if (primary_id[0] && rm.CommandFilterArgsCount(cluster) > NODE && kw_argument_is(cluster, 1, "setslot") &&
        kw_argument(cluster, NODE).length == RM_NODE_ID_LENGTH &&
        is_listed_as_replica(kw_argument(cluster, NODE).bytes, primary) && primary[0])
        kw_argument_replace(cluster, NODE, (kw_text){primary, RM_NODE_ID_LENGTH});
}

/* `fields` starts at a node's flags: flags, primary, ping, pong, epoch, link state, slots. */
static void read_node(kw_node_table *table, char *fields, bool is_peer) {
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
            kw_slots_add(strstr(field, "->-") ? &table->migrating : &table->importing, first, last);
            continue;
        }
        kw_slots_add(epoch < table->bid ? &table->outbid : &table->assigned, first, last);
        if (self) kw_slots_add(&table->own, first, last);
        if (is_peer) kw_slots_add(&table->of_peer, first, last);
    }
}

bool kw_node_table_read(kw_node_table *table, uint64_t bid, const char *peer) {
    kw_arena arena = {0};
    rm_reply *reply = rm.Call(kw_context, "CLUSTER", "c", "NODES");
    char *text = (char *)kw_arena_copy(&arena, kw_reply_string(kw_call_peek(reply))).bytes, *rest;
    *table = (kw_node_table){.bid = bid};
    for (char *line = strtok_r(text, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest)) {
        /* Valkey can list a Redis node under a host that contains spaces. */
        char *bus_port = strrchr(line, '@'), *flags = bus_port ? strchr(bus_port, ' ') : NULL;
        if (flags) read_node(table, flags + 1, peer && strncmp(line, peer, RM_NODE_ID_LENGTH) == 0);
    }
    kw_arena_clear(&arena);
    return kw_safety_check_call(KW_SAFETY_NODE_TABLE, reply);
}

bool kw_node_table_change(const char *verb, const kw_slot_set *slots, const kw_slot_set *except) {
    bool ok = true;
    kw_stable_slots_forget();
    for (long long first = 0, end; first < KW_SLOTS; first = end + 1) {
        for (end = first; end < KW_SLOTS && kw_slots_contain(slots, end) && !kw_slots_contain(except, end);) end++;
        if (end > first)
            ok &=
                kw_safety_check_call(KW_SAFETY_NODE_TABLE, rm.Call(kw_context, "CLUSTER", "cll", verb, first, end - 1));
    }
    return ok;
}
