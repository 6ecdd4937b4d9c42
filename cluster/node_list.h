/*
 * The parser of CLUSTER NODES, which has one line per node:
 *
 *     <id> <ip:port@cport[,hostname][,name=value...]> <flags> <primary id or ->
 *     <ping> <pong> <epoch> <link state> [<slot> | <first-last> | [slot->-id] | [slot-<-id] ...]
 *
 * It accepts any bytes, allocates nothing, and is part of the module too. All results borrow from the text.
 */
#pragma once

#include "base/arg.h"
#include "cluster/slot_set.h"

enum kw_node_list_status {
    KW_NODE_LIST_OK,
    KW_NODE_LIST_END,
    KW_NODE_LIST_INVALID, /* the text has advanced past the malformed part */
};

struct kw_node_line {
    struct kw_arg id, address, flags, primary;
    struct kw_arg slots; /* for kw_node_list_next_slots() */
    uint64_t epoch;
    bool has_unusable_host; /* `address` then starts at the port. The host must never be logged. */
};

struct kw_node_slots {
    enum kw_node_slots_kind { KW_NODE_SLOTS_OWNED, KW_NODE_SLOTS_MIGRATING, KW_NODE_SLOTS_IMPORTING } kind;
    unsigned first, last; /* first <= last < KW_SLOT_COUNT; equal unless the slots are owned */
    struct kw_arg peer;   /* the node that a migration mark names */
};

/* Reads the first line of `text`, and advances past it. */
enum kw_node_list_status kw_node_list_next(struct kw_arg *text, struct kw_node_line *line);
/* Reads the first entry of a line's `slots`, and advances past it. Skips the marks of kinds that newer servers add. */
enum kw_node_list_status kw_node_list_next_slots(struct kw_arg *slots, struct kw_node_slots *entry);

bool kw_node_list_has_flag(const struct kw_node_line *line, const char *flag);
/* Finds the line of the node that has sent the text. Returns false if there is no valid one. */
bool kw_node_list_find_self(struct kw_arg text, struct kw_node_line *line);

/* What a node reports about its own slots. */
struct kw_own_slots {
    struct kw_slot_set owned, migrating, importing;
};

/* Returns false if the node's own line is missing or malformed. */
bool kw_node_list_read_own(struct kw_arg text, struct kw_own_slots *own);
/* Likewise, but reads only the owned slots, and also returns false if the node is migrating or importing one. */
bool kw_node_list_read_stable(struct kw_arg text, struct kw_slot_set *owned);
