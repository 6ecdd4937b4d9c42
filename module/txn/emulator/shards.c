/* Each shard has an internal key that stands for it. A journaled call on that key runs on that shard. */
#include "module/txn/emulator/shards.h"

#include "cluster/node_list.h"

#include <string.h>

struct shard_range {
    struct kw_text id; /* of the primary */
    int middle;
    uint64_t size;
};

/* A call would wait while its key's slot migrates, so the key is in the middle of the shard's largest range. */
struct kw_text kw_emulator_shards_find(struct kw_emulator *e, struct kw_text_list *shards) {
    struct kw_text reply;
    if (kw_journal_call_start(e->hop, &(struct kw_journal_call){.name = TEXT("CLUSTER")}, &reply)) {
        struct kw_text_list ranges =
            kw_reply_elements(e->arena, kw_emulator_query_node(e, LIST(TEXT("CLUSTER"), TEXT("SLOTS"))));
        struct kw_builder ids = {.arena = e->arena}, keys = {.arena = e->arena};
        struct kw_arena_map seen = {0};
        for (size_t i = 0; i < ranges.count; i++) {
            struct kw_text_list range = kw_reply_elements(e->arena, ranges.items[i]);
            struct kw_text_list owner =
                range.count > 2 ? kw_reply_elements(e->arena, range.items[2]) : (struct kw_text_list){0};
            if (owner.count < 3) continue;
            uint64_t first = (uint64_t)kw_reply_head(range.items[0]).integer % KW_SLOT_COUNT;
            uint64_t last = (uint64_t)kw_reply_head(range.items[1]).integer % KW_SLOT_COUNT;
            struct shard_range *largest = kw_arena_map_put(&seen, e->arena, owner.items[2], sizeof(*largest));
            if (largest->size == 0) kw_builder_push(&ids, owner.items[2]);
            if (last - first < largest->size) continue;
            largest->size = last - first + 1;
            largest->middle = (int)((first + last) / 2);
        }
        for (size_t i = 0; i < kw_builder_list(&ids).count; i++) {
            const struct shard_range *largest = kw_arena_map_get(&seen, kw_builder_list(&ids).items[i]);
            kw_builder_push(&keys, kw_key_internal_name(e->arena, largest->middle, "shard", TEXT("")));
        }
        reply = kw_journal_record(e->hop, kw_emulator_array_reply(e, kw_builder_list(&keys)));
    }
    *shards = kw_reply_strings(e->arena, reply);
    return shards->count ? TEXT("") : TEXT("-ERR Cannot list the shards, because CLUSTER SLOTS has failed\r\n");
}

struct kw_text kw_emulator_shards_call_each(struct kw_emulator *e, kw_emulator_key_fn *action,
                                            struct kw_text_list *replies) {
    struct kw_text *all = NULL, error = kw_emulator_shards_find(e, replies);
    if (!error.len) error = kw_emulator_each(e, *replies, e->writes, action, NULL, &all);
    replies->items = all;
    return error;
}

/*
 * An action that replies with a status other than OK has more to do. It is called again, with that reply as its data.
 */
struct visit {
    kw_emulator_key_fn *action;
    struct kw_text previous; /* empty in a shard's first call */
    bool *has_run;           /* in this hop */
};

/* Returns an array of the action's reply and this node's slots, as CLUSTER NODES lists them. */
static struct kw_text act_and_list_slots(struct kw_emulator *e, struct kw_text shard, size_t index, const void *data) {
    const struct visit *v = data;
    struct kw_text reply = v->action(e, shard, index, &v->previous);
    *v->has_run = true;
    if (kw_reply_is_error(reply)) return reply;
    struct kw_text nodes = kw_reply_string(kw_emulator_query_node(e, LIST(TEXT("CLUSTER"), TEXT("NODES"))));
    struct kw_node_line self;
    if (!kw_node_list_find_self((struct kw_arg){nodes.data, nodes.len}, &self))
        return TEXT("-ERR Cannot list the slots of a shard, because CLUSTER NODES has failed\r\n");

    /* The list includes the space before it, which the node that reads it may expect. */
    struct kw_text slots = {self.slots.data - 1, self.slots.len ? self.slots.len + 1 : 0};
    struct kw_builder both = {.arena = e->arena};
    kw_builder_header(&both, '*', 2);
    kw_builder_text(&both, reply);
    kw_builder_bulk(&both, slots);
    return kw_builder_contents(&both);
}

/* Marks the slots that are migrating, or are not in a list such as " 0-99 120 [7->-ID]". */
static void mark_missed_slots(bool missed[KW_SLOT_COUNT], struct kw_text list) {
    bool is_stable[KW_SLOT_COUNT] = {0};
    struct kw_arg rest = {list.data, list.len};
    struct kw_node_slots entry;
    while (kw_node_list_next_slots(&rest, &entry) == KW_NODE_LIST_OK) {
        for (unsigned slot = entry.first; slot <= entry.last; slot++)
            is_stable[slot] = entry.kind == KW_NODE_SLOTS_OWNED;
    }
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) missed[slot] |= !is_stable[slot];
}

/*
 * Finishes the action on a shard, given the reply to its first call, and returns its last reply or an error. Each
 * further call gets a hop of its own if possible, so that the node serves other clients in between.
 */
static struct kw_text finish_visit(struct kw_emulator *e, struct visit v, const struct kw_text *shard,
                                   struct kw_text reply, bool covered[KW_SLOT_COUNT]) {
    struct kw_hop *h = e->hop;
    bool missed[KW_SLOT_COUNT] = {0};
    for (struct kw_text_list both; (both = kw_reply_elements(e->arena, reply)).count == 2;) {
        mark_missed_slots(missed, kw_reply_string(both.items[1]));
        v.previous = both.items[0];
        if (v.previous.data[0] != '+' || kw_text_equals(v.previous, KW_OK_REPLY)) {
            for (int slot = 0; slot < KW_SLOT_COUNT; slot++) covered[slot] |= !missed[slot];
            return v.previous;
        }
        if (*v.has_run && kw_hop_can_continue_later(h)) kw_journal_suspend(h, kw_hop_key_get(h, *shard));
        if (kw_journal_call_start(h, &(struct kw_journal_call){e->name, {shard, 1}, e->writes, {0}}, &reply))
            reply = kw_journal_record(h, act_and_list_slots(e, *shard, 0, &v));
    }
    return reply;
}

/*
 * While some slot was not entirely on a shard at the time of its call, this makes another call in that slot, which
 * waits until the slot has migrated.
 */
struct kw_text kw_emulator_shards_cover_slots(struct kw_emulator *e, kw_emulator_key_fn *action,
                                              struct kw_text_list *replies) {
    bool *covered = memset(kw_arena_alloc(e->arena, KW_SLOT_COUNT), 0, KW_SLOT_COUNT);
    struct kw_builder all = {.arena = e->arena};
    struct kw_text_list shards;
    bool has_run = false;
    const struct visit first = {action, TEXT(""), &has_run};
    struct kw_text *parts, next, error = kw_emulator_shards_find(e, &shards);
    while (!error.len) {
        error = kw_emulator_each(e, shards, e->writes, act_and_list_slots, &first, &parts);
        for (size_t i = 0; !error.len && i < shards.count; i++) {
            struct kw_text reply = finish_visit(e, first, &shards.items[i], parts[i], covered);
            covered[kw_key_slot(shards.items[i])] = true;
            if (kw_reply_is_error(reply)) error = reply;
            kw_builder_push(&all, reply);
        }
        const bool *missed = memchr(covered, false, KW_SLOT_COUNT);
        if (!missed) break;
        next = kw_key_internal_name(e->arena, (int)(missed - covered), "shard", TEXT(""));
        shards = (struct kw_text_list){&next, 1};
    }
    *replies = kw_builder_list(&all);
    return error;
}
