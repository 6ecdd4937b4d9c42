/* The calls and the replies from which the handlers are built. */
#include "module/txn/emulator/emulator.h"

#include <string.h>

struct kw_text kw_emulator_send(struct kw_emulator *e, struct kw_text_list argv, unsigned flags) {
    struct kw_step *s = e->hop->step;
    return s->server->call(e->arena, argv, flags | KW_CALL_CLIENT | (s->flags.read_only ? KW_CALL_READ : 0));
}

struct kw_text kw_emulator_query_node(struct kw_emulator *e, struct kw_text_list argv) {
    return e->hop->step->server->call(e->arena, argv, KW_CALL_LOCAL);
}

bool kw_emulator_start_on(struct kw_emulator *e, const struct kw_text *key, bool writes, struct kw_text *reply) {
    return kw_journal_call_start(e->hop, &(struct kw_journal_call){e->name, {key, 1}, writes, {0}}, reply);
}

struct kw_text kw_emulator_call(struct kw_emulator *e, bool writes, struct kw_text_list argv) {
    return kw_journal_call_run(e->hop, &(struct kw_journal_call){argv.items[0], {argv.items + 1, 1}, writes, argv}, 0);
}

struct kw_text kw_emulator_each(struct kw_emulator *e, struct kw_text_list keys, bool writes,
                                kw_emulator_key_fn *action, const void *data, struct kw_text **replies) {
    struct kw_text *all = kw_arena_alloc(e->arena, keys.count * sizeof(*all)), error = TEXT("");
    kw_journal_begin_scatter(e->hop);
    for (size_t i = 0; i < keys.count; i++) {
        if (kw_journal_call_start(e->hop, &(struct kw_journal_call){e->name, {keys.items + i, 1}, writes, {0}},
                                  &all[i]))
            all[i] = kw_journal_record(e->hop, action(e, keys.items[i], i, data));
        if (!error.len && kw_reply_is_error(all[i])) error = all[i];
    }
    if (replies) *replies = all;
    return kw_journal_end_scatter(e->hop) ? error : KW_SUSPENDED;
}

struct kw_text kw_emulator_run_on_key(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    (void)index;
    return kw_emulator_send(e, LIST({data, strlen(data)}, key), 0);
}

struct kw_text kw_emulator_integer_reply(struct kw_emulator *e, long long integer) {
    struct kw_builder reply = {.arena = e->arena};
    kw_builder_header(&reply, ':', integer);
    return kw_builder_contents(&reply);
}

struct kw_text kw_emulator_null_reply(const struct kw_emulator *e, bool is_array) {
    return e->is_resp3 ? TEXT("_\r\n") : is_array ? TEXT("*-1\r\n") : TEXT("$-1\r\n");
}

struct kw_text kw_emulator_array_reply(struct kw_emulator *e, struct kw_text_list strings) {
    struct kw_builder reply = {.arena = e->arena};
    kw_builder_header(&reply, '*', (long long)strings.count);
    for (size_t i = 0; i < strings.count; i++) {
        if (strings.items[i].data)
            kw_builder_bulk(&reply, strings.items[i]);
        else
            kw_builder_text(&reply, kw_emulator_null_reply(e, false));
    }
    return kw_builder_contents(&reply);
}

long long kw_emulator_sum(const struct kw_text *replies, size_t count) {
    uint64_t total = 0;
    for (size_t i = 0; i < count; i++) total += (uint64_t)kw_reply_head(replies[i]).integer;
    return (long long)total;
}

struct kw_text kw_emulator_find_types(struct kw_emulator *e, struct kw_text *source, struct kw_text *destination) {
    struct kw_text *types,
        error = kw_emulator_each(e, (struct kw_text_list){e->keys, 2}, false, kw_emulator_run_on_key, "TYPE", &types);
    *source = kw_reply_string(types[0]);
    *destination = kw_reply_string(types[1]);
    return error;
}

struct kw_text_list kw_emulator_concat(const struct kw_emulator *e, struct kw_text_list first,
                                       struct kw_text_list second) {
    struct kw_builder both = {.arena = e->arena};
    kw_builder_append(&both, first.items, first.count * sizeof(struct kw_text));
    kw_builder_append(&both, second.items, second.count * sizeof(struct kw_text));
    return kw_builder_list(&both);
}
