/*
 * Handlers for commands that copy, combine or sort entire values. A payload stands for a value in another slot. It is
 * the reply to DUMP, or for a large value, an array of its name, a token and its size in bytes (large_value.c).
 */
#include <errno.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "module/txn/emulator/emulator.h"
#include "module/txn/emulator/large_value.h"
#include "module/txn/locks/step_lock.h"

enum { WHOLE_BYTES_MAX = 1 << 20 }; /* DUMP and RESTORE block a node for about 10 ms each */
enum { SMALL_BYTES = 16 << 10 };    /* the limit once a hop has copied that much */

/* ---- Temporary keys */

/* The temporary keys of one call. They are replicated only if a replicated command uses them. */
struct workspace {
    struct kw_emulator *emulation;
    int slot;
    unsigned flags;
    long long count;
    struct kw_text error;     /* the first one, after which nothing runs */
    struct kw_builder copies; /* a list of the large values that it has used */
};

static struct workspace open_workspace(struct kw_emulator *e, struct kw_text neighbor, bool is_replicated) {
    if (e->hop->step->flags.read_only) kw_hop_refuse(e->hop, "RESTART"); /* a coordinator can use temporary keys */
    return (struct workspace){e,
                              kw_key_slot(neighbor),
                              is_replicated ? 0 : KW_CALL_LOCAL,
                              0,
                              e->hop->is_refused ? KW_SUSPENDED : TEXT(""),
                              .copies.arena = e->arena};
}

static struct kw_text run_in(struct workspace *w, struct kw_text_list argv) {
    struct kw_text reply = w->error.len ? w->error : kw_emulator_send(w->emulation, argv, w->flags);
    if (!kw_reply_is_error(reply)) return reply;
    if (kw_text_contains(reply, "payload version")) {
        reply = TEXT("-ERR Cannot copy a value between shards whose DUMP formats differ. The command changed nothing. "
                     "Upgrade all shards to the same server version.\r\n");
    }
    return w->error = reply;
}

static struct kw_text temporary_name(const struct workspace *w, long long number) {
    return kw_key_internal_name(w->emulation->arena, w->slot, "tmp:", kw_arena_integer(w->emulation->arena, number));
}

/* Returns the name of a large value, its token and its size, or else an empty list. */
static struct kw_text_list parse_large(struct kw_emulator *e, struct kw_text payload) {
    struct kw_text_list fields = kw_reply_strings(e->arena, payload);
    return fields.count == 3 ? fields : (struct kw_text_list){0};
}

/* Returns a key with the value of a payload that has been delivered. It does not exist if that is a null or empty. */
static struct kw_text add_temporary(struct workspace *w, struct kw_text dump) {
    struct kw_text_list large = parse_large(w->emulation, dump);
    if (large.count) {
        struct kw_text copy = kw_large_value_name(w->emulation->hop->step, w->slot, large.items[1]);
        kw_builder_push(&w->copies, copy);
        return copy;
    }
    struct kw_text name = temporary_name(w, ++w->count), payload = kw_reply_string(dump);
    if (payload.len) run_in(w, LIST(TEXT("RESTORE"), name, TEXT("0"), payload, TEXT("REPLACE")));
    return name;
}

/* Deletes the keys, and returns the first error, or else `reply`. */
static struct kw_text close_workspace(struct workspace *w, struct kw_text reply) {
    for (size_t i = 0; i < kw_builder_list(&w->copies).count; i++)
        (void)w->emulation->hop->step->server->remove(kw_builder_list(&w->copies).items[i]);
    for (long long i = 1; i <= w->count; i++)
        (void)kw_emulator_send(w->emulation, LIST(TEXT("UNLINK"), temporary_name(w, i)), w->flags & KW_CALL_LOCAL);
    return w->error.len ? w->error : reply;
}

static bool starts_on(struct kw_emulator *e, const struct kw_text *key, bool writes, struct kw_text *reply) {
    return kw_journal_call_start(e->hop, &(struct kw_journal_call){e->name, {key, 1}, writes, {0}}, reply);
}

struct kw_text kw_emulator_value_check_arguments(struct kw_emulator *e, struct kw_text otherwise) {
    struct kw_text reply;
    if (starts_on(e, e->keys, false, &reply)) {
        struct workspace w = open_workspace(e, e->keys[0], false);
        struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv), key = add_temporary(&w, TEXT(""));
        for (size_t i = 0; i < e->key_count; i++) argv[e->positions[i]] = key;
        reply = kw_journal_record(e->hop, close_workspace(&w, run_in(&w, (struct kw_text_list){argv, e->argv.count})));
    }
    return kw_reply_is_error(reply) ? reply : otherwise;
}

static struct kw_text size_of(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    (void)index, (void)data;
    return kw_emulator_send(e, LIST(TEXT("MEMORY"), TEXT("USAGE"), key), 0);
}

/* ---- Payloads */

static bool can_copy_in_parts(const struct kw_emulator *e) {
    return kw_hop_can_continue_later(e->hop) && !e->hop->step->flags.read_only;
}

/* Returns the payload of a large value. A temporary key must outlast this hop, which then can no longer give up. */
static struct kw_text describe_large(struct kw_emulator *e, struct kw_text key, struct kw_text size) {
    struct kw_hop *h = e->hop;
    struct kw_text token =
        kw_arena_join(e->arena, LIST(h->number, TEXT("."), kw_arena_integer(e->arena, (long long)h->finished),
                                     TEXT("."), kw_arena_integer(e->arena, (long long)h->journal.position)));
    h->large.is_needed = true;
    kw_hop_complete_id(h);
    if (!kw_key_is_internal(key)) return kw_emulator_array_reply(e, LIST(key, token, size));
    if (h->kind != KW_HOP_LATER && !kw_hop_key_prepare_write(h, (struct kw_text_list){0})) return KW_SUSPENDED;
    struct kw_text kept =
        kw_large_value_name(h->step, kw_key_slot(key), kw_arena_join(e->arena, LIST(token, TEXT(".result"))));
    struct kw_text reply = kw_emulator_send(e, LIST(TEXT("RENAME"), key, kept), 0);
    kw_step_lock_set(h->step, kept, TEXT(""));
    return kw_reply_is_error(reply) ? reply : kw_emulator_array_reply(e, LIST(kept, token, size));
}

/* Parts need locks, so a command that only reads avoids them up to 'cross-slot-max-bytes'. */
static bool needs_parts(const struct kw_emulator *e, long long size) {
    long long limit = 0;
    (void)kw_text_to_integer(e->hop->max_bytes, &limit);
    if (size > limit) return true;
    long long write_limit = e->hop->large.dumped_bytes > WHOLE_BYTES_MAX ? SMALL_BYTES : WHOLE_BYTES_MAX;
    return e->writes && size > write_limit;
}

/* Returns the status that makes the proxy run the command again with locks, or NULL if it could take none either. */
static const char *status_for_locks(const struct kw_hop *h) {
    if (h->kind != KW_HOP_WATCHED) return h->step->flags.read_only ? "RESTART" : NULL;
    return h->step->flags.can_lock || h->step->flags.read_only ? "WRITE" : NULL;
}

static struct kw_text dump(struct kw_emulator *e, struct kw_text key) {
    struct kw_hop *h = e->hop;
    struct kw_part part = kw_large_value_part(h->step, KW_CALL_READ);
    long long size = kw_part_value_size(&part, key, WHOLE_BYTES_MAX);
    bool is_large = needs_parts(e, size) && kw_part_value_type_of(&part, key);
    if (is_large) {
        if (can_copy_in_parts(e)) return describe_large(e, key, kw_arena_integer(e->arena, size));
        const char *status = status_for_locks(h);
        if (status) {
            kw_hop_refuse(h, status);
            return KW_SUSPENDED;
        }
    }
    h->large.dumped_bytes += size;
    if (!is_large || e->writes) return kw_emulator_send(e, LIST(TEXT("DUMP"), key), 0);
    return kw_reply_error_about(
        e->arena, TEXT("-CROSSSLOT The size of '"), key,
        TEXT("' exceeds 'cross-slot-max-bytes', and copying it in parts needs cross-slot locks, which are "
             "unavailable. Run `keyway-cli doctor`, or give the keys a common hash tag.\r\n"));
}

static struct kw_text do_nothing(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    (void)e, (void)key, (void)index, (void)data;
    return KW_OK_REPLY;
}

/* Before a long copy, a hop uses each key of this and the next commands, which lets clients read it. Returns any error.
 */
static struct kw_text visit_keys(struct kw_emulator *e) {
    struct kw_text upcoming;
    if (e->has_visited_keys) return TEXT("");
    e->has_visited_keys = true;
    if (kw_journal_call_start(e->hop, &(struct kw_journal_call){.name = e->name}, &upcoming))
        upcoming = kw_journal_record(e->hop, kw_emulator_array_reply(e, kw_hop_key_declare_upcoming(e->hop)));
    struct kw_text_list keys =
        kw_emulator_concat(e, (struct kw_text_list){e->keys, e->key_count}, kw_reply_strings(e->arena, upcoming));
    return kw_emulator_each(e, keys, false, do_nothing, NULL, NULL);
}

/* Makes a payload available in the slot of `neighbor`, and returns it or an error. */
static struct kw_text deliver(struct kw_emulator *e, struct kw_text payload, const struct kw_text *neighbor) {
    struct kw_text_list large = parse_large(e, payload);
    if (!large.count) return payload;
    e->hop->large.is_needed = true;
    struct kw_text reply = visit_keys(e);
    if (!reply.len && starts_on(e, neighbor, false, &reply)) {
        struct kw_text copy = kw_large_value_name(e->hop->step, kw_key_slot(*neighbor), large.items[1]);
        long long bytes = 0;
        (void)kw_text_to_integer(large.items[2], &bytes);
        reply = kw_large_value_await(e->hop, large.items[0], bytes, copy, *neighbor);
        if (!e->hop->is_suspended) (void)kw_journal_record(e->hop, reply);
    }
    return kw_reply_is_error(reply) ? reply : payload;
}

/* ---- RENAME and COPY */

/* What a copy needs besides its payload, because the key or its hash fields can expire on the way. */
struct source_ttls {
    long long expiry_ms;   /* negative if the key has no TTL */
    struct kw_text fields; /* from kw_expiry_fields_export() */
};

/* Returns the key's payload, followed by its exported fields. */
static struct kw_text dump_with_fields(struct kw_emulator *e, struct kw_text key) {
    struct kw_expiry *expiry = &e->hop->step->expiry;
    struct kw_text payload = dump(e, key);
    if (kw_reply_is_error(payload) || !kw_expiry_fields_collect(expiry)) return payload;
    struct kw_text fields = kw_expiry_fields_export(expiry, key);
    return fields.len > 0 ? kw_arena_join(e->arena, LIST(payload, fields)) : payload;
}

/* Delivers the first key to the slot of the second. Returns its payload, or an error. */
static struct kw_text read_source(struct kw_emulator *e, struct source_ttls *ttls) {
    struct kw_text reply, payload;
    if (starts_on(e, e->keys, false, &reply)) reply = kw_journal_record(e->hop, dump_with_fields(e, e->keys[0]));
    if (kw_reply_is_error(reply) || !kw_reply_read(&reply, &payload)) return reply;
    const struct kw_journal_entry *replayed = kw_journal_at(&e->hop->journal, e->hop->journal.position);
    ttls->fields = replayed ? replayed->trailer : reply;
    struct kw_text expiry = kw_emulator_call(e, false, LIST(TEXT("PEXPIRETIME"), e->keys[0]));
    ttls->expiry_ms = kw_reply_head(expiry).integer;
    return kw_reply_is_error(expiry) ? expiry : deliver(e, payload, &e->keys[1]);
}

/* Like run_in(), after a marker for the command's notifications. */
static struct kw_text run_marked(struct workspace *w, struct kw_text marker, struct kw_text_list argv) {
    bool is_marked = kw_emulator_mark(w->emulation, marker);
    struct kw_text reply = run_in(w, argv);
    if (is_marked) (void)kw_emulator_mark(w->emulation, TEXT("end"));
    return reply;
}

enum copy_kind { RENAME, COPY, MOVE };

/* The server would block to free the old value, and COPY would copy the new one once more. */
static struct kw_text install_large(struct workspace *w, enum copy_kind kind, struct kw_text copy,
                                    struct kw_text destination) {
    const struct kw_step_server *server = w->emulation->hop->step->server;
    struct kw_text_list rename = LIST(TEXT("RENAME"), copy, destination);
    (void)server->remove(destination);
    if (kind == RENAME) return run_in(w, rename);
    (void)run_marked(w, TEXT("mute"), rename);
    bool is_marked = kind == MOVE && kw_emulator_mark(w->emulation, TEXT("as move_to"));
    server->notify(kind == MOVE ? "restore" : "copy_to", destination);
    if (is_marked) (void)kw_emulator_mark(w->emulation, TEXT("end"));
    return TEXT(":1\r\n");
}

/* Stores a delivered payload without a TTL, with a command that sends the usual notification. */
static struct kw_text install(struct workspace *w, enum copy_kind kind, struct kw_text payload, struct kw_text fields,
                              struct kw_text destination) {
    if (kind == MOVE && kw_reply_string(payload).len > 0) /* the value is neither large nor missing */
        return run_marked(w, TEXT("as move_to"),
                          LIST(TEXT("RESTORE"), destination, TEXT("0"), kw_reply_string(payload)));
    struct kw_text copy = add_temporary(w, payload);
    /* If all of its fields have expired, the copy does not exist yet. */
    if (!w->error.len) kw_expiry_fields_import(&w->emulation->hop->step->expiry, copy, fields);
    if (w->copies.len && !w->error.len && w->emulation->hop->step->server->get_expiry(copy) != KW_NO_KEY)
        return install_large(w, kind, copy, destination);
    return run_in(w, kind == COPY ? LIST(TEXT("COPY"), copy, destination, TEXT("REPLACE"))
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
    if (!starts_on(e, &e->keys[1], true, &reply)) return reply;
    struct workspace w = open_workspace(e, e->keys[1], true);
    reply = install(&w, kind, payload, ttls.fields, e->keys[1]);
    if (!w.error.len) {
        kw_expiry_fields_import(&e->hop->step->expiry, e->keys[1], ttls.fields);
        if (ttls.expiry_ms >= 0) kw_expiry_set(&e->hop->step->expiry, e->keys[1], ttls.expiry_ms);
    }
    return kw_journal_record(e->hop, close_workspace(&w, reply));
}

/* The source is removed last, because RESTORE fails if the destination runs an older server version. */
struct kw_text kw_emulator_value_rename(struct kw_emulator *e) {
    bool only_if_new = kw_text_is(e->name, "renamenx");
    struct kw_text source, destination, reply = kw_emulator_find_types(e, &source, &destination);
    if (reply.len) return reply;
    if (kw_text_is(source, "none")) return TEXT("-ERR no such key\r\n");
    if (only_if_new && !kw_text_is(destination, "none")) return TEXT(":0\r\n");
    /* Only MOVE renames a key into another database. */
    bool is_move =
        only_if_new && !kw_text_equals(kw_emulator_database_of(e, e->keys[0]), kw_emulator_database_of(e, e->keys[1]));
    reply = copy_value(e, is_move ? MOVE : RENAME);
    if (!kw_reply_is_error(reply) && starts_on(e, e->keys, true, &reply)) {
        struct workspace w = open_workspace(e, e->keys[0], true);
        reply = is_move ? run_marked(&w, TEXT("as move_from"), LIST(TEXT("UNLINK"), e->keys[0]))
                        : run_in(&w, LIST(TEXT("RENAME"), e->keys[0], add_temporary(&w, TEXT(""))));
        reply = kw_journal_record(e->hop, close_workspace(&w, reply));
    }
    return only_if_new && !kw_reply_is_error(reply) ? TEXT(":1\r\n") : reply;
}

struct kw_text kw_emulator_value_copy(struct kw_emulator *e) {
    bool replaces = false;
    for (size_t i = 3; i < e->argv.count; i++) {
        const struct kw_text *words = e->argv.items + i;
        if (kw_text_is(words[0], "replace"))
            replaces = true;
        else if (kw_text_is(words[0], "db") && i + 1 < e->argv.count && kw_text_is(words[1], "0"))
            i++;
        else
            return kw_emulator_value_check_arguments(e, KW_SYNTAX_ERROR);
    }
    struct kw_text source, destination, error = kw_emulator_find_types(e, &source, &destination);
    if (error.len) return error;
    if (kw_text_is(source, "none")) return TEXT(":0\r\n");
    if (!replaces && !kw_text_is(destination, "none")) return TEXT(":0\r\n");
    return copy_value(e, COPY);
}

/* ---- Commands that combine values */

/* For a command that stores part of one value: computes the result next to the source, and copies only that. */
struct kw_text kw_emulator_value_store_range(struct kw_emulator *e) {
    bool is_sort = kw_text_is(e->name, "sort");
    size_t source = is_sort || kw_text_contains(e->name, "radius") ? 0 : 1, destination = 1 - source;
    struct kw_text payload, reply;
    if (starts_on(e, &e->keys[source], false, &payload)) {
        struct workspace w = open_workspace(e, e->keys[source], can_copy_in_parts(e));
        struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv), result = add_temporary(&w, TEXT(""));
        argv[e->positions[destination]] = result;
        run_in(&w, (struct kw_text_list){argv, e->argv.count});
        payload = kw_journal_record(e->hop, close_workspace(&w, dump(e, result)));
    }
    payload = deliver(e, payload, &e->keys[destination]);
    if (kw_reply_is_error(payload)) return payload;
    if (!starts_on(e, &e->keys[destination], true, &reply)) return reply;
    struct workspace w = open_workspace(e, e->keys[destination], true);
    struct kw_text copy = add_temporary(&w, payload);
    reply =
        run_in(&w, is_sort ? LIST(TEXT("SORT"), copy, TEXT("BY"), TEXT("nosort"), TEXT("STORE"), e->keys[destination])
                           : LIST(TEXT("ZRANGESTORE"), e->keys[destination], copy, TEXT("0"), TEXT("-1")));
    return kw_journal_record(e->hop, close_workspace(&w, reply));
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
    if (!in->is_large) return dump(e, key);
    bool has_large_bound = parse_large(e, *in->bound).count > 0;
    struct workspace w = open_workspace(e, key, has_large_bound);
    struct kw_text result = add_temporary(&w, TEXT("")), bound = add_temporary(&w, *in->bound);
    run_in(&w, e->name.data[0] == 's'
                   ? LIST(TEXT("SINTERSTORE"), result, key, bound)
                   : LIST(TEXT("ZINTERSTORE"), result, TEXT("2"), key, bound, TEXT("WEIGHTS"), TEXT("1"), TEXT("0")));
    w.copies.len = 0; /* another input in this slot may need the bound */
    return close_workspace(&w, has_large_bound ? dump(e, result) : run_in(&w, LIST(TEXT("DUMP"), result)));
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
    if (needs_bound && starts_on(e, &keys.items[chosen], false, &bound))
        bound = kw_journal_record(e->hop, dump(e, keys.items[chosen]));
    struct kw_text_list names = kw_builder_list(&remote);
    for (size_t i = 0; i < names.count; i++)
        if (((struct input *)kw_arena_map_get(inputs, names.items[i]))->is_large)
            bound = deliver(e, bound, &names.items[i]);
    if (kw_reply_is_error(bound)) return bound;
    error = kw_emulator_each(e, names, false, dump_input, inputs, &payloads);
    for (size_t i = 0; i < names.count && !error.len; i++) {
        struct input *in = kw_arena_map_get(inputs, names.items[i]);
        in->payload = deliver(e, payloads[i], *anchor);
        if (kw_reply_is_error(in->payload)) error = in->payload;
    }
    return error;
}

/*
 * Any other command runs in one slot, on temporary copies of the inputs from the other slots. That slot is the
 * destination's. Without a destination, it is the slot of the bounding input or else of the largest one.
 */
struct kw_text kw_emulator_value_run_on_copies(struct kw_emulator *e) {
    struct kw_text_list outputs = e->writes ? written_keys(e) : (struct kw_text_list){0};
    if (!kw_key_list_shares_slot(outputs))
        return kw_emulator_value_check_arguments(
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
    struct workspace w = open_workspace(e, *anchor, e->writes);
    struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv);
    for (size_t i = 0; i < e->key_count; i++) {
        const struct input *in = kw_arena_map_get(&inputs, e->keys[i]);
        if (in) argv[e->positions[i]] = add_temporary(&w, in->payload);
    }
    const struct kw_server_command *command = e->hop->step->server->describe(e->argv);
    if (!w.error.len && command && command->is_from_module && !kw_step_is_in_script(e->hop->step))
        w.error = KW_NEEDS_SCRIPT;
    w.flags |= e->is_resp3 ? KW_CALL_RESP3 : 0;
    reply = run_in(&w, (struct kw_text_list){argv, e->argv.count});
    return kw_journal_record(e->hop, close_workspace(&w, reply));
}

/* ---- SORT */

struct sort_options {
    struct kw_text by, destination; /* without data if there is none */
    struct kw_builder patterns;     /* of GET */
    struct kw_builder plain;        /* the options that a cluster node accepts, except for BY */
    bool is_unsorted, is_alphabetical, is_descending;
    long long offset, count;
};

/* Returns the number of arguments of an option, including its name. */
static size_t option_length(const struct kw_emulator *e, struct kw_text name) {
    if (kw_text_is(name, "limit")) return 3;
    if (kw_text_is(name, "by") || kw_text_is(name, "get")) return 2;
    if (kw_text_is(name, "store") && kw_text_is(e->name, "sort")) return 2;
    return 1;
}

/* The server gets these options too, and rejects the invalid ones. */
static void add_plain_option(struct sort_options *sort, const struct kw_text *words, size_t count) {
    kw_builder_append(&sort->plain, words, count * sizeof(*words));
    if (kw_text_is(words[0], "alpha")) sort->is_alphabetical = true;
    if (kw_text_is(words[0], "desc")) sort->is_descending = true;
    if (kw_text_is(words[0], "asc")) sort->is_descending = false;
    if (kw_text_is(words[0], "limit") && kw_text_to_integer(words[1], &sort->offset))
        (void)kw_text_to_integer(words[2], &sort->count);
}

static bool parse_sort(struct kw_emulator *e, struct sort_options *sort) {
    for (size_t at = 2, count; at < e->argv.count; at += count) {
        const struct kw_text *words = e->argv.items + at;
        count = option_length(e, words[0]);
        if (at + count > e->argv.count) return false;
        if (kw_text_is(words[0], "store") && count == 2) {
            sort->destination = words[1];
        } else if (kw_text_is(words[0], "get")) {
            kw_builder_push(&sort->patterns, words[1]);
        } else if (kw_text_is(words[0], "by")) {
            sort->by = words[1];
            sort->is_unsorted |= !memchr(words[1].data, '*', words[1].len);
        } else {
            add_plain_option(sort, words, count);
        }
    }
    return true;
}

/* `data` is the field of a hash, or has no data. A value of another type counts as missing. */
static struct kw_text read_selected(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    (void)index;
    const struct kw_text *field = data;
    if (kw_key_is_internal(key)) return TEXT("$-1\r\n");
    struct kw_text reply =
        kw_emulator_send(e, field->data ? LIST(TEXT("HGET"), key, *field) : LIST(TEXT("GET"), key), 0);
    return kw_reply_is_error(reply) ? TEXT("$-1\r\n") : reply;
}

/* Sets the values that a pattern selects for the elements, without data if they are missing. Returns any error. */
static struct kw_text look_up(struct kw_emulator *e, struct kw_text pattern, struct kw_text_list elements,
                              struct kw_text **values) {
    const char *star = memchr(pattern.data, '*', pattern.len);
    struct kw_text *names = *values = kw_arena_alloc(e->arena, elements.count * sizeof(*names)), field = {0};
    if (!star) {
        for (size_t i = 0; i < elements.count; i++)
            names[i] = kw_text_is(pattern, "#") ? elements.items[i] : (struct kw_text){0};
        return TEXT("");
    }
    struct kw_text before = {pattern.data, (size_t)(star - pattern.data)},
                   after = kw_text_from(pattern, before.len + 1);
    const char *arrow = memmem(after.data, after.len, "->", 2);
    if (arrow && arrow + 2 < after.data + after.len) {
        field = kw_text_from(after, (size_t)(arrow + 2 - after.data));
        after.len = (size_t)(arrow - after.data);
    }
    for (size_t i = 0; i < elements.count; i++)
        names[i] = e->hop->step->server->features.update_name(
            e->arena, kw_arena_join(e->arena, LIST(before, elements.items[i], after)));
    struct kw_text error =
        kw_emulator_each(e, (struct kw_text_list){names, elements.count}, false, read_selected, &field, values);
    for (size_t i = 0; i < elements.count; i++) {
        struct kw_reply_token value = kw_reply_head((*values)[i]);
        (*values)[i] = value.type == '$' ? value.text : (struct kw_text){0};
    }
    return error;
}

struct sort_item {
    struct kw_text element, weight; /* the weight is null-terminated, or has no data */
    double score;
};

/* A missing weight comes first. */
static int compare_weights(struct kw_text a, struct kw_text b) {
    if (a.data && b.data) return strcoll(a.data, b.data);
    return (a.data != NULL) - (b.data != NULL);
}

static int compare_elements(struct kw_text a, struct kw_text b) {
    int order = memcmp(a.data, b.data, a.len < b.len ? a.len : b.len);
    if (order) return order;
    return (a.len > b.len) - (a.len < b.len);
}

static int compare_ascending(const struct sort_options *sort, const struct sort_item *a, const struct sort_item *b) {
    int order =
        sort->is_alphabetical ? compare_weights(a->weight, b->weight) : (a->score > b->score) - (a->score < b->score);
    if (order) return order;
    return compare_elements(a->element, b->element);
}

static int compare_items(const void *first, const void *second, void *options) {
    const struct sort_options *sort = options;
    if (sort->is_descending) return compare_ascending(sort, second, first);
    return compare_ascending(sort, first, second);
}

/* Replaces the elements with those in the range of LIMIT, sorted by their weights. Returns any error. */
static struct kw_text sort_by_pattern(struct kw_emulator *e, struct sort_options *sort, struct kw_text_list *elements) {
    struct kw_text *weights, error = look_up(e, sort->by, *elements, &weights);
    struct sort_item *items = kw_arena_alloc(e->arena, elements->count * sizeof(*items));
    if (error.len) return error;
    for (size_t i = 0; i < elements->count; i++) {
        struct sort_item *item = &items[i];
        char *end = "";
        *item = (struct sort_item){elements->items[i],
                                   weights[i].data ? kw_arena_copy(e->arena, weights[i]) : weights[i], 0};
        errno = 0;
        if (!sort->is_alphabetical && item->weight.data) item->score = strtod(item->weight.data, &end);
        if (*end || errno == ERANGE || isnan(item->score))
            return TEXT("-ERR One or more scores can't be converted into double\r\n");
    }
    qsort_r(items, elements->count, sizeof(*items), compare_items, sort);
    size_t count = 0;
    for (size_t i = sort->offset > 0 ? (size_t)sort->offset : 0; i < elements->count && count < (size_t)sort->count;
         i++)
        weights[count++] = items[i].element;
    *elements = (struct kw_text_list){weights, count};
    return TEXT("");
}

/* Sets the elements in their final order. Returns any error. */
static struct kw_text sort_elements(struct kw_emulator *e, struct sort_options *sort, struct kw_text_list *elements) {
    bool by_pattern = sort->by.data && !sort->is_unsorted, keeps_order = sort->by.data;
    if (sort->is_unsorted && (sort->destination.data || !e->is_top_level)) { /* the server then sorts a set anyway */
        struct kw_text type = kw_emulator_call(e, false, LIST(TEXT("TYPE"), e->keys[0]));
        keeps_order = !kw_text_is(kw_reply_string(type), "set");
        if (!keeps_order) kw_builder_push(&sort->plain, TEXT("ALPHA"));
    }
    struct kw_text_list order = LIST(TEXT("BY"), TEXT("nosort"), TEXT("LIMIT"), TEXT("0"), TEXT("-1"));
    if (keeps_order)
        kw_builder_append(&sort->plain, order.items, (by_pattern ? order.count : 2) * sizeof(struct kw_text));
    struct kw_text reply = kw_emulator_call(
        e, false, kw_emulator_concat(e, LIST(TEXT("SORT_RO"), e->keys[0]), kw_builder_list(&sort->plain)));
    *elements = kw_reply_strings(e->arena, reply);
    if (kw_reply_is_error(reply)) return reply;
    return by_pattern ? sort_by_pattern(e, sort, elements) : TEXT("");
}

/* A SORT of a temporary list makes the server send the usual notification. */
static struct kw_text store_list(struct kw_emulator *e, struct kw_text destination, struct kw_text_list values) {
    struct kw_text reply;
    if (!starts_on(e, &destination, true, &reply)) return reply;
    struct workspace w = open_workspace(e, destination, true);
    struct kw_builder push = {.arena = e->arena};
    struct kw_text list = add_temporary(&w, TEXT(""));
    kw_builder_push(&push, TEXT("RPUSH"));
    kw_builder_push(&push, list);
    for (size_t i = 0; i < values.count; i++) kw_builder_push(&push, values.items[i].data ? values.items[i] : TEXT(""));
    if (values.count) run_in(&w, kw_builder_list(&push));
    reply = run_in(&w, LIST(TEXT("SORT"), list, TEXT("BY"), TEXT("nosort"), TEXT("STORE"), destination));
    return kw_journal_record(e->hop, close_workspace(&w, reply));
}

struct kw_text kw_emulator_value_sort(struct kw_emulator *e) {
    struct sort_options sort = {.patterns.arena = e->arena, .plain.arena = e->arena, .count = -1};
    struct kw_text_list elements;
    if (!parse_sort(e, &sort)) return KW_SYNTAX_ERROR;
    if (sort.destination.data && e->key_count == 2 && !sort.by.data && !sort.patterns.len)
        return kw_emulator_value_store_range(e);
    struct kw_text error = sort_elements(e, &sort, &elements);
    if (error.len) return error;
    struct kw_text_list patterns = sort.patterns.len ? kw_builder_list(&sort.patterns) : LIST(TEXT("#"));
    struct kw_text *values = kw_arena_alloc(e->arena, elements.count * patterns.count * sizeof(*values)), *column;
    for (size_t i = 0; i < patterns.count; i++) {
        if ((error = look_up(e, patterns.items[i], elements, &column)).len) return error;
        for (size_t row = 0; row < elements.count; row++) values[row * patterns.count + i] = column[row];
    }
    struct kw_text_list result = {values, elements.count * patterns.count};
    return sort.destination.data ? store_list(e, sort.destination, result) : kw_emulator_array_reply(e, result);
}
