/* Commands that compute a result from values in several slots. They copy as little as their result allows. */
#include "module/txn/emulator/emulator.h"
#include "module/txn/emulator/payload.h"
#include "module/txn/emulator/workspace.h"

/* For a command that stores part of one value: computes the result next to the source, and copies only that. */
struct kw_text kw_emulator_combine_store_range(struct kw_emulator *e) {
    bool is_sort = kw_text_is(e->name, "sort");
    size_t source = is_sort || kw_text_contains(e->name, "radius") ? 0 : 1, destination = 1 - source;
    struct kw_text payload, reply;
    if (kw_emulator_start_on(e, &e->keys[source], false, &payload)) {
        struct kw_workspace w = kw_workspace_open(e, e->keys[source], kw_emulator_payload_can_use_parts(e));
        struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv), result = kw_workspace_add_key(&w, TEXT(""));
        argv[e->positions[destination]] = result;
        kw_workspace_run(&w, (struct kw_text_list){argv, e->argv.count});
        payload = kw_journal_record(e->hop, kw_workspace_close(&w, kw_emulator_payload_dump(e, result)));
    }
    payload = kw_emulator_payload_deliver(e, payload, &e->keys[destination]);
    if (kw_reply_is_error(payload)) return payload;
    if (!kw_emulator_start_on(e, &e->keys[destination], true, &reply)) return reply;
    struct kw_workspace w = kw_workspace_open(e, e->keys[destination], true);
    struct kw_text copy = kw_workspace_add_key(&w, payload);
    reply = kw_workspace_run(
        &w, is_sort ? LIST(TEXT("SORT"), copy, TEXT("BY"), TEXT("nosort"), TEXT("STORE"), e->keys[destination])
                    : LIST(TEXT("ZRANGESTORE"), e->keys[destination], copy, TEXT("0"), TEXT("-1")));
    return kw_journal_record(e->hop, kw_workspace_close(&w, reply));
}

static struct kw_text_list written_keys(struct kw_emulator *e) {
    struct kw_builder keys = {.arena = e->arena};
    struct kw_text_list query = kw_emulator_concat(e, LIST(TEXT("COMMAND"), TEXT("GETKEYSANDFLAGS")), e->argv);
    struct kw_text_list entries =
        kw_reply_elements(e->arena, e->hop->step->server->call(e->arena, query, KW_CALL_READ));
    for (size_t i = 0; i < entries.count; i++) {
        struct kw_text_list entry = kw_reply_elements(e->arena, entries.items[i]);
        if (entry.count == 2 && !kw_text_contains(entry.items[1], "+RO\r"))
            kw_builder_push(&keys, kw_reply_string(entry.items[0]));
    }
    return kw_builder_list(&keys);
}

static struct kw_text size_of(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    (void)index, (void)data;
    return kw_emulator_send(e, LIST(TEXT("MEMORY"), TEXT("USAGE"), key), 0);
}

/* A key in another slot than the one where the command runs. */
struct input {
    struct kw_text name;
    bool is_large; /* only those of its members are copied that are also in `bound` */
    const struct kw_text *bound;
    struct kw_text payload;
};

static struct kw_text dump_input(struct kw_emulator *e, struct kw_text key, size_t index, const void *inputs) {
    (void)index;
    const struct input *in = kw_arena_map_get(inputs, key);
    if (!in->is_large) return kw_emulator_payload_dump(e, key);
    bool has_large_bound = kw_emulator_payload_parse_large(e, *in->bound).count > 0;
    struct kw_workspace w = kw_workspace_open(e, key, has_large_bound);
    struct kw_text result = kw_workspace_add_key(&w, TEXT("")), bound = kw_workspace_add_key(&w, *in->bound);
    kw_workspace_run(&w, e->name.data[0] == 's' ? LIST(TEXT("SINTERSTORE"), result, key, bound)
                                                : LIST(TEXT("ZINTERSTORE"), result, TEXT("2"), key, bound,
                                                       TEXT("WEIGHTS"), TEXT("1"), TEXT("0")));
    w.copies.len = 0; /* another input in this slot may need the bound */
    return kw_workspace_close(&w, has_large_bound ? kw_emulator_payload_dump(e, result)
                                                  : kw_workspace_run(&w, LIST(TEXT("DUMP"), result)));
}

/* Returns the index of the input that bounds the result of an intersection or a difference, or else of the largest. */
static size_t choose_anchor(const struct kw_emulator *e, const struct kw_text *sizes, size_t count, bool *is_bound) {
    struct kw_text operation = kw_text_from(e->name, e->name.data[0] == 's' || e->name.data[0] == 'z');
    bool is_difference = kw_text_skip(&operation, "diff"), is_intersection = kw_text_skip(&operation, "inter");
    size_t chosen = 0;
    for (size_t i = 1; i < count && !is_difference; i++) {
        long long size = kw_reply_head(sizes[i]).integer, best = kw_reply_head(sizes[chosen]).integer;
        if (is_intersection ? size < best : size > best) chosen = i;
    }
    *is_bound = is_difference || is_intersection;
    return chosen;
}

/* Adds the payload of each input outside the slot of `*anchor`, which is chosen if it is NULL. Returns any error. */
static struct kw_text fetch_inputs(struct kw_emulator *e, struct kw_text_list keys, const struct kw_text **anchor,
                                   struct kw_arena_map *inputs) {
    struct kw_text *sizes, *payloads, bound = TEXT(""), error = kw_emulator_each(e, keys, false, size_of, NULL, &sizes);
    if (error.len) return error;
    bool is_bound, needs_bound = false;
    size_t chosen = choose_anchor(e, sizes, keys.count, &is_bound);
    struct kw_builder remote = {.arena = e->arena};
    if (!*anchor) *anchor = &keys.items[chosen];
    for (size_t i = 0; i < keys.count; i++) {
        if (kw_key_slot(keys.items[i]) == kw_key_slot(**anchor) || kw_arena_map_get(inputs, keys.items[i])) continue;
        struct input *in = kw_arena_map_put(inputs, e->arena, keys.items[i], sizeof(*in));
        in->is_large = is_bound && kw_reply_head(sizes[i]).integer / 4 - 1024 > kw_reply_head(sizes[chosen]).integer;
        in->bound = &bound;
        needs_bound |= in->is_large;
        kw_builder_push(&remote, in->name);
    }
    if (needs_bound && kw_emulator_start_on(e, &keys.items[chosen], false, &bound))
        bound = kw_journal_record(e->hop, kw_emulator_payload_dump(e, keys.items[chosen]));
    struct kw_text_list names = kw_builder_list(&remote);
    for (size_t i = 0; i < names.count; i++)
        if (((struct input *)kw_arena_map_get(inputs, names.items[i]))->is_large)
            bound = kw_emulator_payload_deliver(e, bound, &names.items[i]);
    if (kw_reply_is_error(bound)) return bound;
    error = kw_emulator_each(e, names, false, dump_input, inputs, &payloads);
    for (size_t i = 0; i < names.count && !error.len; i++) {
        struct input *in = kw_arena_map_get(inputs, names.items[i]);
        in->payload = kw_emulator_payload_deliver(e, payloads[i], *anchor);
        if (kw_reply_is_error(in->payload)) error = in->payload;
    }
    return error;
}

/*
 * Any other command runs in one slot, on temporary copies of the inputs from the other slots. That slot is the
 * destination's. Without a destination, it is the slot of the bounding input or else of the largest one.
 */
struct kw_text kw_emulator_combine_on_copies(struct kw_emulator *e) {
    struct kw_text_list outputs = e->writes ? written_keys(e) : (struct kw_text_list){0};
    if (!kw_key_list_shares_slot(outputs))
        return kw_workspace_check_arguments(
            e, kw_reply_error_about(e->arena, TEXT("-CROSSSLOT Cannot run '"), e->name,
                                    TEXT("' across slots, because it writes to several keys.\r\n")));
    size_t skipped =
        e->key_count > 1 && kw_text_contains(e->name, "store"); /* such a command does not read its destination */
    const struct kw_text *anchor = outputs.items;
    struct kw_arena_map inputs = {0};
    struct kw_builder local = {.arena = e->arena};
    struct kw_text reply =
        fetch_inputs(e, (struct kw_text_list){e->keys + skipped, e->key_count - skipped}, &anchor, &inputs);
    if (reply.len) return reply;
    for (size_t i = 0; i < e->key_count; i++)
        if (!kw_arena_map_get(&inputs, e->keys[i])) kw_builder_push(&local, e->keys[i]);
    if (!kw_journal_call_start(e->hop, &(struct kw_journal_call){e->name, kw_builder_list(&local), e->writes, {0}},
                               &reply))
        return reply;
    struct kw_workspace w = kw_workspace_open(e, *anchor, e->writes);
    struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv);
    for (size_t i = 0; i < e->key_count; i++) {
        const struct input *in = kw_arena_map_get(&inputs, e->keys[i]);
        if (in) argv[e->positions[i]] = kw_workspace_add_key(&w, in->payload);
    }
    const struct kw_server_command *command = e->hop->step->server->describe(e->argv);
    if (!w.error.len && command && command->is_from_module && !kw_step_is_in_script(e->hop->step))
        w.error = KW_NEEDS_SCRIPT;
    w.flags |= e->is_resp3 ? KW_CALL_RESP3 : 0;
    reply = kw_workspace_run(&w, (struct kw_text_list){argv, e->argv.count});
    return kw_journal_record(e->hop, kw_workspace_close(&w, reply));
}
