/* RENAME, COPY and MOVE, which carry one value and its TTLs to another slot. */
#include "module/txn/emulator/emulator.h"
#include "module/txn/emulator/payload.h"
#include "module/txn/emulator/workspace.h"

/* What a copy needs besides its payload, because the key or its hash fields can expire on the way. */
struct source_ttls {
    long long expiry_ms;   /* negative if the key has no TTL */
    struct kw_text fields; /* from kw_expiry_fields_export() */
};

/* Returns the key's payload, followed by its exported fields. */
static struct kw_text dump_with_fields(struct kw_emulator *e, struct kw_text key) {
    struct kw_expiry *expiry = &e->hop->step->expiry;
    struct kw_text payload = kw_emulator_payload_dump(e, key);
    if (kw_reply_is_error(payload) || !kw_expiry_fields_collect(expiry)) return payload;
    struct kw_text fields = kw_expiry_fields_export(expiry, key);
    return fields.len > 0 ? kw_arena_join(e->arena, LIST(payload, fields)) : payload;
}

/* Delivers the first key to the slot of the second. Returns its payload, or an error. */
static struct kw_text read_source(struct kw_emulator *e, struct source_ttls *ttls) {
    struct kw_text reply, payload;
    if (kw_emulator_start_on(e, e->keys, false, &reply))
        reply = kw_journal_record(e->hop, dump_with_fields(e, e->keys[0]));
    if (kw_reply_is_error(reply) || !kw_reply_read(&reply, &payload)) return reply;
    const struct kw_journal_entry *replayed = kw_journal_at(&e->hop->journal, e->hop->journal.position);
    ttls->fields = replayed ? replayed->trailer : reply;
    struct kw_text expiry = kw_emulator_call(e, false, LIST(TEXT("PEXPIRETIME"), e->keys[0]));
    ttls->expiry_ms = kw_reply_head(expiry).integer;
    return kw_reply_is_error(expiry) ? expiry : kw_emulator_payload_deliver(e, payload, &e->keys[1]);
}

enum copy_kind { RENAME, COPY, MOVE };

/* The server would block to free the old value, and COPY would copy the new one once more. */
static struct kw_text install_large(struct kw_workspace *w, enum copy_kind kind, struct kw_text copy,
                                    struct kw_text destination) {
    const struct kw_step_server *server = w->emulation->hop->step->server;
    struct kw_text_list rename = LIST(TEXT("RENAME"), copy, destination);
    (void)server->remove(destination);
    if (kind == RENAME) return kw_workspace_run(w, rename);
    (void)kw_workspace_run_marked(w, TEXT("mute"), rename);
    bool is_marked = kind == MOVE && kw_emulator_mark(w->emulation, TEXT("as move_to"));
    server->notify(kind == MOVE ? "restore" : "copy_to", destination);
    if (is_marked) (void)kw_emulator_mark(w->emulation, TEXT("end"));
    return TEXT(":1\r\n");
}

/* Stores a delivered payload without a TTL, with a command that sends the usual notification. */
static struct kw_text install(struct kw_workspace *w, enum copy_kind kind, struct kw_text payload,
                              struct kw_text fields, struct kw_text destination) {
    if (kind == MOVE && kw_reply_string(payload).len > 0) /* the value is neither large nor missing */
        return kw_workspace_run_marked(w, TEXT("as move_to"),
                                       LIST(TEXT("RESTORE"), destination, TEXT("0"), kw_reply_string(payload)));
    struct kw_text copy = kw_workspace_add_key(w, payload);
    /* If all of its fields have expired, the copy does not exist yet. */
    if (!w->error.len) kw_expiry_fields_import(&w->emulation->hop->step->expiry, copy, fields);
    if (w->copies.len && !w->error.len && w->emulation->hop->step->server->get_expiry(copy) != KW_NO_KEY)
        return install_large(w, kind, copy, destination);
    return kw_workspace_run(w, kind == COPY ? LIST(TEXT("COPY"), copy, destination, TEXT("REPLACE"))
                                            : LIST(TEXT("RENAME"), copy, destination));
}

/*
 * Copies the first key to the second. Its expiry time may have passed since the transaction saw it. PEXPIREAT or
 * RESTORE would then drop the copy, and a later INCR would create the key without a TTL.
 */
static struct kw_text copy_value(struct kw_emulator *e, enum copy_kind kind) {
    struct source_ttls ttls = {0};
    struct kw_text payload = read_source(e, &ttls), reply;
    if (kw_reply_is_error(payload)) return payload;
    if (!kw_emulator_start_on(e, &e->keys[1], true, &reply)) return reply;
    struct kw_workspace w = kw_workspace_open(e, e->keys[1], true);
    reply = install(&w, kind, payload, ttls.fields, e->keys[1]);
    if (!w.error.len) {
        kw_expiry_fields_import(&e->hop->step->expiry, e->keys[1], ttls.fields);
        if (ttls.expiry_ms >= 0) kw_expiry_set(&e->hop->step->expiry, e->keys[1], ttls.expiry_ms);
    }
    return kw_journal_record(e->hop, kw_workspace_close(&w, reply));
}

/* The source is removed last, because RESTORE fails if the destination runs an older server version. */
struct kw_text kw_emulator_transfer_rename(struct kw_emulator *e) {
    bool only_if_new = kw_text_is(e->name, "renamenx");
    struct kw_text source, destination, reply = kw_emulator_find_types(e, &source, &destination);
    if (reply.len) return reply;
    if (kw_text_is(source, "none")) return TEXT("-ERR no such key\r\n");
    if (only_if_new && !kw_text_is(destination, "none")) return TEXT(":0\r\n");
    /* Only MOVE renames a key into another database. */
    bool is_move =
        only_if_new && !kw_text_equals(kw_emulator_database_of(e, e->keys[0]), kw_emulator_database_of(e, e->keys[1]));
    reply = copy_value(e, is_move ? MOVE : RENAME);
    if (!kw_reply_is_error(reply) && kw_emulator_start_on(e, e->keys, true, &reply)) {
        struct kw_workspace w = kw_workspace_open(e, e->keys[0], true);
        reply = is_move ? kw_workspace_run_marked(&w, TEXT("as move_from"), LIST(TEXT("UNLINK"), e->keys[0]))
                        : kw_workspace_run(&w, LIST(TEXT("RENAME"), e->keys[0], kw_workspace_add_key(&w, TEXT(""))));
        reply = kw_journal_record(e->hop, kw_workspace_close(&w, reply));
    }
    return only_if_new && !kw_reply_is_error(reply) ? TEXT(":1\r\n") : reply;
}

struct kw_text kw_emulator_transfer_copy(struct kw_emulator *e) {
    bool replaces = false;
    for (size_t i = 3; i < e->argv.count; i++) {
        const struct kw_text *words = e->argv.items + i;
        if (kw_text_is(words[0], "replace"))
            replaces = true;
        else if (kw_text_is(words[0], "db") && i + 1 < e->argv.count && kw_text_is(words[1], "0"))
            i++;
        else
            return kw_workspace_check_arguments(e, KW_SYNTAX_ERROR);
    }
    struct kw_text source, destination, error = kw_emulator_find_types(e, &source, &destination);
    if (error.len) return error;
    if (kw_text_is(source, "none")) return TEXT(":0\r\n");
    if (!replaces && !kw_text_is(destination, "none")) return TEXT(":0\r\n");
    return copy_value(e, COPY);
}
