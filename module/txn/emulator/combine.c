/* Commands that compute a result from values in several slots. They copy as little as their result allows. */
#include <stdlib.h>

#include "module/txn/emulator/emulator.h"
#include "module/txn/emulator/payload.h"
#include "module/txn/emulator/sample.h"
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

/* ---- The order of an intersection's sums */

/*
 * The server adds the scores from the input with the fewest members to the one with the most. The partial copy of a
 * large input would take another place in that order, and the sum of three scores could be rounded differently. Such an
 * intersection is therefore computed for two inputs at a time, in the order of their real lengths.
 */
static bool may_add_three_scores(const struct kw_emulator *e, size_t input_count) {
    return input_count >= 3 && (kw_text_is(e->name, "zinter") || kw_text_is(e->name, "zinterstore"));
}

struct addend {
    struct kw_text key, weight;
    long long length;
    size_t position; /* among the command's inputs */
};

/* Reads the options after the keys. Returns false unless they are valid and ask for a sum. */
static bool read_options(struct kw_text_list options, struct addend *addends, size_t count, bool *has_scores) {
    for (size_t at = 0; at < options.count; at++) {
        size_t left = options.count - at - 1;
        if (kw_text_is(options.items[at], "weights") && left >= count) {
            for (size_t i = 0; i < count; i++) addends[i].weight = options.items[++at];
        } else if (kw_text_is(options.items[at], "withscores")) {
            *has_scores = true;
        } else if (!kw_text_is(options.items[at], "aggregate") || left == 0 ||
                   !kw_text_is(options.items[++at], "sum")) {
            return false;
        }
    }
    return true;
}

/* Inputs of the same length keep their order, as on the server. */
static int compare_addends(const void *left, const void *right) {
    const struct addend *a = left, *b = right;
    if (a->length != b->length) return a->length < b->length ? -1 : 1;
    return (a->position > b->position) - (a->position < b->position);
}

static struct kw_text_list with_two_inputs(struct kw_emulator *e, struct kw_text_list head, struct addend first,
                                           struct addend second) {
    return kw_emulator_concat(e, head,
                              LIST(TEXT("2"), first.key, second.key, TEXT("WEIGHTS"), first.weight, second.weight));
}

/*
 * Intersects all inputs but the longest, and returns the command that adds that one. `lengths` has an integer reply
 * for each input. Returns `argv` if the order does not matter, or if the server will reject the command.
 */
static struct kw_text_list add_in_order(struct kw_workspace *w, struct kw_text_list argv, struct kw_text_list lengths) {
    struct kw_emulator *e = w->emulation;
    size_t count = lengths.count, first = e->positions[e->key_count - count], end = first + count;
    struct addend *addends = kw_arena_alloc(e->arena, count * sizeof(*addends));
    for (size_t i = 0; i < count; i++) {
        struct kw_reply_token length = kw_reply_head(lengths.items[i]);
        if (length.type != ':') return argv;
        addends[i] = (struct addend){argv.items[first + i], TEXT("1"), length.integer, i};
    }
    bool has_scores = false;
    if (!read_options((struct kw_text_list){argv.items + end, argv.count - end}, addends, count, &has_scores))
        return argv;

    qsort(addends, count, sizeof(*addends), compare_addends);
    struct addend sum = addends[0];
    for (size_t i = 1; i < count - 1; i++) {
        struct kw_text result = kw_workspace_add_key(w, TEXT(""));
        kw_workspace_run(w, with_two_inputs(e, LIST(TEXT("ZINTERSTORE"), result), sum, addends[i]));
        sum = (struct addend){.key = result, .weight = TEXT("1")};
    }
    argv = with_two_inputs(e, (struct kw_text_list){argv.items, first - 1}, sum, addends[count - 1]);
    return has_scores ? kw_emulator_concat(e, argv, LIST(TEXT("WITHSCORES"))) : argv;
}

/* ---- Inputs in other slots */

/* Replies with the key's bytes. If `*needs_length`, the trailer of a set or a sorted set is its number of members. */
static struct kw_text size_of(struct kw_emulator *e, struct kw_text key, size_t index, const void *needs_length) {
    (void)index;
    struct kw_text size = kw_emulator_send(e, LIST(TEXT("MEMORY"), TEXT("USAGE"), key), 0);
    if (!*(const bool *)needs_length || kw_reply_is_error(size)) return size;
    struct kw_text type = kw_reply_string(kw_emulator_query_node(e, LIST(TEXT("TYPE"), key)));
    if (!kw_text_is(type, "zset") && !kw_text_is(type, "set")) return size;
    struct kw_text length =
        kw_emulator_query_node(e, LIST(kw_text_is(type, "set") ? TEXT("SCARD") : TEXT("ZCARD"), key));
    return kw_reply_is_error(length) ? size : kw_arena_join(e->arena, LIST(size, length));
}

/* Returns the trailers of the calls of size_of() that follow this position in the journal. */
static struct kw_text_list read_lengths(struct kw_emulator *e, size_t position, struct kw_text_list sizes) {
    struct kw_text *lengths = kw_arena_copy_list(e->arena, sizes), size;
    for (size_t i = 0; i < sizes.count; i++) {
        const struct kw_journal_entry *replayed = kw_journal_at(&e->hop->journal, position + 1 + i);
        if (replayed)
            lengths[i] = replayed->trailer;
        else
            (void)kw_reply_read(&lengths[i], &size);
    }
    return (struct kw_text_list){lengths, sizes.count};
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
    if (!in->is_large) return kw_emulator_payload_read_input(e, key);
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

/*
 * Adds the payload of each input outside the slot of `*anchor`, which is chosen if it is NULL. Sets `*lengths` if
 * the command needs add_in_order(). Returns any error, or the reply if a sample of the inputs has been enough.
 */
static struct kw_text fetch_inputs(struct kw_emulator *e, struct kw_text_list keys, const struct kw_text **anchor,
                                   struct kw_arena_map *inputs, struct kw_text_list *lengths) {
    bool adds_in_order = may_add_three_scores(e, keys.count);
    bool needs_lengths = adds_in_order || (e->hop->step->flags.is_current && kw_emulator_sample_limit(e) > 0);
    size_t position = e->hop->journal.position;
    struct kw_text *sizes, *payloads, bound = TEXT("");
    struct kw_text error = kw_emulator_each(e, keys, false, size_of, &needs_lengths, &sizes);
    if (error.len) return error;
    bool is_bound, needs_bound = false;
    size_t chosen = choose_anchor(e, sizes, keys.count, &is_bound);
    if (kw_emulator_sample_limit(e) > 0) {
        /* The journal decides, because the module of 0.2.0 may have to replay it, and takes no samples. */
        struct kw_text length = read_lengths(e, position, (struct kw_text_list){sizes, keys.count}).items[chosen];
        struct kw_text reply = kw_emulator_sample_reach_limit(e, chosen, kw_reply_head(length).integer);
        if (reply.len) return reply;
    }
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
    if (needs_bound && adds_in_order) *lengths = read_lengths(e, position, (struct kw_text_list){sizes, keys.count});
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
    struct kw_text_list sources = {e->keys + skipped, e->key_count - skipped}, lengths = {0};
    struct kw_text reply = fetch_inputs(e, sources, &anchor, &inputs, &lengths);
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
    struct kw_text_list call = {argv, e->argv.count};
    if (lengths.count > 0) call = add_in_order(&w, call, lengths);
    w.flags |= e->is_resp3 ? KW_CALL_RESP3 : 0;
    reply = kw_workspace_run(&w, call);
    return kw_journal_record(e->hop, kw_workspace_close(&w, reply));
}
