/* A call that needs values from other slots runs on temporary keys, which it deletes before it ends. */
#include "module/txn/emulator/workspace.h"

#include "module/txn/emulator/large_value.h"
#include "module/txn/emulator/payload.h"

struct kw_workspace kw_workspace_open(struct kw_emulator *e, struct kw_text neighbor, bool is_replicated) {
    if (e->hop->step->flags.read_only) kw_hop_refuse(e->hop, "RESTART"); /* a coordinator can use temporary keys */
    return (struct kw_workspace){e,
                                 kw_key_slot(neighbor),
                                 is_replicated ? 0 : KW_CALL_LOCAL,
                                 0,
                                 e->hop->is_refused ? KW_SUSPENDED : TEXT(""),
                                 .copies.arena = e->arena};
}

struct kw_text kw_workspace_run(struct kw_workspace *w, struct kw_text_list argv) {
    struct kw_text reply = w->error.len ? w->error : kw_emulator_send(w->emulation, argv, w->flags);
    if (!kw_reply_is_error(reply)) return reply;
    if (kw_text_contains(reply, "payload version")) {
        reply = TEXT("-ERR Cannot copy a value between shards whose DUMP formats differ. The command changed nothing. "
                     "Upgrade all shards to the same server version.\r\n");
    }
    return w->error = reply;
}

static struct kw_text temporary_name(const struct kw_workspace *w, long long number) {
    return kw_key_internal_name(w->emulation->arena, w->slot, "tmp:", kw_arena_integer(w->emulation->arena, number));
}

struct kw_text kw_workspace_add_key(struct kw_workspace *w, struct kw_text dump) {
    struct kw_text_list large = kw_emulator_payload_parse_large(w->emulation, dump);
    if (large.count) {
        struct kw_text copy = kw_large_value_name(w->emulation->hop->step, w->slot, large.items[1]);
        kw_builder_push(&w->copies, copy);
        return copy;
    }
    struct kw_text name = temporary_name(w, ++w->count), payload = kw_reply_string(dump);
    struct kw_text_list string = kw_reply_strings(w->emulation->arena, dump);
    if (string.count == 1 && string.items[0].data) kw_workspace_run(w, LIST(TEXT("SET"), name, string.items[0]));
    if (payload.len) kw_workspace_run(w, LIST(TEXT("RESTORE"), name, TEXT("0"), payload, TEXT("REPLACE")));
    return name;
}

struct kw_text kw_workspace_close(struct kw_workspace *w, struct kw_text reply) {
    for (size_t i = 0; i < kw_builder_list(&w->copies).count; i++)
        (void)w->emulation->hop->step->server->remove(kw_builder_list(&w->copies).items[i]);
    for (long long i = 1; i <= w->count; i++)
        (void)kw_emulator_send(w->emulation, LIST(TEXT("UNLINK"), temporary_name(w, i)), w->flags & KW_CALL_LOCAL);
    return w->error.len ? w->error : reply;
}

struct kw_text kw_workspace_check_arguments(struct kw_emulator *e, struct kw_text otherwise) {
    struct kw_text reply;
    if (kw_emulator_start_on(e, e->keys, false, &reply)) {
        struct kw_workspace w = kw_workspace_open(e, e->keys[0], false);
        struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv), key = kw_workspace_add_key(&w, TEXT(""));
        for (size_t i = 0; i < e->key_count; i++) argv[e->positions[i]] = key;
        reply = kw_journal_record(
            e->hop, kw_workspace_close(&w, kw_workspace_run(&w, (struct kw_text_list){argv, e->argv.count})));
    }
    return kw_reply_is_error(reply) ? reply : otherwise;
}

struct kw_text kw_workspace_run_marked(struct kw_workspace *w, struct kw_text marker, struct kw_text_list argv) {
    bool is_marked = kw_emulator_mark(w->emulation, marker);
    struct kw_text reply = kw_workspace_run(w, argv);
    if (is_marked) (void)kw_emulator_mark(w->emulation, TEXT("end"));
    return reply;
}
