/*
 * Streams. A copy has the entries and the pending entries up to the cursor's ID.
 *
 * XCLAIM needs an entry to exist. A pending entry that was deleted therefore gets a placeholder, and deletions come
 * last. Commands such as XAUTOCLAIM change pending entries without naming them, so their group is then compared in
 * chunks.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "module/parts/internal.h"

struct group_state {
    struct kw_text name;
    struct kw_part_stream_id delivered, compared; /* the second is where a comparison continues */
    bool is_stale, is_comparing;
};

struct entry {
    struct kw_part_stream_id id;
    struct kw_text fields; /* an array; empty for an ID that is only pending */
};

/* ---- IDs and descriptions */

static struct kw_part_stream_id id_of(struct kw_text reply) {
    struct kw_text text = kw_reply_string(reply);
    struct kw_part_stream_id id = {0};
    (void)(kw_text_read_number(&text, UINT64_MAX, &id.ms) && kw_text_skip(&text, "-") &&
           kw_text_to_number(text, UINT64_MAX, &id.sequence));
    return id;
}

/* The prefix "(" excludes the ID from a range. */
static struct kw_text text_of(struct kw_part *part, const char *prefix, struct kw_part_stream_id id) {
    char text[48];
    int length = snprintf(text, sizeof(text), "%s%" PRIu64 "-%" PRIu64, prefix, id.ms, id.sequence);
    return kw_arena_copy(part->arena, (struct kw_text){text, (size_t)length});
}

static bool precedes(struct kw_part_stream_id a, struct kw_part_stream_id b) {
    return a.ms < b.ms || (a.ms == b.ms && a.sequence < b.sequence);
}

static struct kw_text describe(struct kw_part *part, struct kw_text name) {
    return kw_part_call(part, LIST(TEXT("XINFO"), TEXT("STREAM"), name));
}

static struct kw_text_list list_groups(struct kw_part *part, const struct kw_part_value *value) {
    return kw_part_elements(part, LIST(TEXT("XINFO"), TEXT("GROUPS"), value->name));
}

/* Returns a field as an argument. A null is "-1". */
static struct kw_text argument_of(struct kw_text description, const char *name) {
    return kw_reply_head(kw_reply_field(description, name)).text;
}

/* No command sets the state of idempotent producers, and XSETID rejects a deleted ID above the last one. */
bool kw_part_stream_needs_dump(struct kw_part *part, struct kw_text name) {
    struct kw_text stream = describe(part, name);
    return kw_reply_head(kw_reply_field(stream, "iids-tracked")).integer > 0 ||
           precedes(id_of(kw_reply_field(stream, "last-generated-id")),
                    id_of(kw_reply_field(stream, "max-deleted-entry-id")));
}

/* ---- Groups */

static void copy_consumers(struct kw_part *part, const struct kw_part_value *value, struct kw_text group) {
    struct kw_text_list consumers = kw_part_elements(part, LIST(TEXT("XINFO"), TEXT("CONSUMERS"), value->name, group));
    struct kw_builder step = {.arena = part->arena};
    kw_builder_push(&step, group);
    for (size_t i = 0; i < consumers.count; i++) kw_builder_push(&step, argument_of(consumers.items[i], "name"));
    kw_part_add_all(part, TEXT("set-consumers"), kw_builder_list(&step));
}

static struct kw_text_list list_pending(struct kw_part *part, const struct kw_part_value *value, struct kw_text group,
                                        struct kw_text first, struct kw_text last, long long count) {
    return kw_part_elements(part, LIST(TEXT("XPENDING"), value->name, group, first, last, kw_part_number(part, count)));
}

/* An entry that XNACK has released has no consumer, and a negative idle time. */
static void copy_pending(struct kw_part *part, const struct kw_part_value *value, struct kw_text group,
                         struct kw_text first, struct kw_text last) {
    struct kw_text_list rows = list_pending(part, value, group, first, last, INT64_MAX);
    struct kw_builder step = {.arena = part->arena};
    kw_builder_append(&step, (struct kw_text[]){group, first, last}, 3 * sizeof(struct kw_text));
    for (size_t i = 0; i < rows.count; i++) {
        struct kw_text_list row = kw_reply_elements(part->arena, rows.items[i]);
        if (row.count < 4 || precedes(value->cursor.last, id_of(row.items[0]))) break;
        long long idle_ms = kw_reply_head(row.items[2]).integer;
        struct kw_text time =
            idle_ms < 0 ? TEXT("") : kw_part_number(part, idle_ms < part->now_ms ? part->now_ms - idle_ms : 0);
        const struct kw_text fields[] = {kw_reply_string(row.items[0]), kw_reply_string(row.items[1]), time,
                                         kw_reply_head(row.items[3]).text};
        kw_builder_append(&step, fields, sizeof(fields));
    }
    kw_part_add_all(part, TEXT("set-pending"), kw_builder_list(&step));
}

/* Compares the next chunk of a group's pending entries, if that is needed. */
static void compare_pending(struct kw_part *part, const struct kw_part_value *value, struct group_state *group) {
    if (group->is_stale && !group->is_comparing)
        *group = (struct group_state){group->name, group->delivered, .is_comparing = true};
    if (!group->is_comparing) return;
    struct kw_text first = text_of(part, "", group->compared);
    struct kw_text_list rows =
        list_pending(part, value, group->name, first, text_of(part, "", value->cursor.last), KW_CHUNK_MAX);
    struct kw_text_list last_row = kw_reply_elements(part->arena, kw_text_list_at(rows, KW_CHUNK_MAX - 1));
    group->is_comparing = last_row.count > 0;
    group->compared = group->is_comparing ? id_of(last_row.items[0]) : value->cursor.last;
    copy_pending(part, value, group->name, first, text_of(part, "", group->compared));
}

/* ---- Reading */

/* Unlike XDEL, trimming does not raise the highest deleted ID, which XSETID cannot reset to 0-0. */
static void delete_entries(struct kw_part *part, struct kw_part_value *value, struct kw_text description,
                           struct kw_text_list ids) {
    struct kw_text_list first = kw_reply_elements(part->arena, kw_reply_field(description, "first-entry"));
    if (first.count) value->trimmed = id_of(first.items[0]);
    kw_part_add(part, first.count ? LIST(TEXT("XTRIM"), TEXT("MINID"), kw_reply_string(first.items[0]))
                                  : LIST(TEXT("XTRIM"), TEXT("MAXLEN"), TEXT("0")));
    kw_part_add_all(part, TEXT("XDEL"), ids);
}

/* Only a group can create a stream without an entry. */
static void create_stream(struct kw_part *part, struct kw_part_value *value, struct kw_text description,
                          struct kw_text_list groups) {
    value->entries_added = kw_reply_head(kw_reply_field(description, "entries-added")).integer;
    kw_part_add(part, LIST(TEXT("XGROUP"), TEXT("CREATE"), TEXT(""), TEXT("0"), TEXT("MKSTREAM")));
    kw_part_add(part, LIST(TEXT("XGROUP"), TEXT("DESTROY"), TEXT("")));
    for (size_t i = 0; i < groups.count; i++) {
        struct group_state *group =
            kw_arena_map_put(&value->groups, &value->arena, argument_of(groups.items[i], "name"), sizeof(*group));
        group->delivered = id_of(kw_reply_field(groups.items[i], "last-delivered-id"));
        kw_part_add(part, LIST(TEXT("XGROUP"), TEXT("CREATE"), group->name, TEXT("0")));
        copy_consumers(part, value, group->name);
    }
    kw_part_charge(part, value, groups.count, 0);
}

/* Collects the rows of XRANGE or XPENDING. Lowers `*last` if more of them may follow. */
static void collect(struct kw_builder *entries, struct kw_text_list rows, uint64_t chunk,
                    struct kw_part_stream_id *last) {
    size_t bytes = 0;
    for (size_t i = 0; i < rows.count && bytes <= 2UL * KW_CHUNK_BYTES; i++) {
        struct kw_text_list row = kw_reply_elements(entries->arena, rows.items[i]);
        struct entry found = {id_of(kw_text_list_at(row, 0)), row.count == 2 ? row.items[1] : TEXT("")};
        kw_builder_append(entries, &found, sizeof(found));
        bytes += found.fields.len;
        if (i + 1 == chunk || bytes > 2UL * KW_CHUNK_BYTES) *last = found.id;
    }
}

static int compare_entries(const void *first, const void *second) {
    const struct entry *a = first, *b = second;
    int order = precedes(b->id, a->id) - precedes(a->id, b->id);
    return order ? order : !a->fields.len - !b->fields.len;
}

static void copy_entries(struct kw_part *part, struct kw_part_value *value, struct kw_text description,
                         struct kw_text_list groups, struct kw_part_stream_id last) {
    struct kw_builder found = {.arena = part->arena}, placeholders = {.arena = part->arena};
    struct kw_text first = text_of(part, "(", value->cursor.last);
    uint64_t chunk = kw_part_value_chunk(value);
    struct kw_text_list range =
        LIST(TEXT("XRANGE"), value->name, first, TEXT("+"), TEXT("COUNT"), kw_part_number(part, (long long)chunk));
    collect(&found, kw_part_elements(part, range), chunk, &last);
    for (size_t i = 0; i < groups.count; i++) {
        struct kw_text group = argument_of(groups.items[i], "name");
        collect(&found, list_pending(part, value, group, first, text_of(part, "", last), (long long)chunk), chunk,
                &last);
    }
    struct entry *entries = (struct entry *)(void *)found.data;
    size_t count = found.len / sizeof(*entries), added = 0, bytes = 0;
    if (count) qsort(entries, count, sizeof(*entries), compare_entries);
    for (size_t i = 0; i < count && !precedes(last, entries[i].id); i++) {
        bytes += entries[i].fields.len + 2UL * KW_ELEMENT_COST; /* each takes a command */
        if (i > 0 && !precedes(entries[i - 1].id, entries[i].id)) continue;
        struct kw_text id = text_of(part, "", entries[i].id);
        struct kw_text_list fields = kw_reply_strings(part->arena, entries[i].fields);
        kw_part_add(part, kw_part_join(part, LIST(TEXT("XADD"), id), fields.count ? fields : LIST(TEXT(""), TEXT(""))));
        if (!fields.count) kw_builder_push(&placeholders, id);
        added++;
    }
    value->cursor.last = last;
    for (size_t i = 0; i < groups.count; i++)
        copy_pending(part, value, argument_of(groups.items[i], "name"), first, text_of(part, "", last));
    delete_entries(part, value, description, kw_builder_list(&placeholders));
    kw_part_charge(part, value, added, bytes);
}

static bool read_stream(struct kw_part *part, struct kw_part_value *value) {
    struct kw_text description = describe(part, value->name);
    struct kw_text_list groups = list_groups(part, value);
    struct kw_part_stream_id last = id_of(kw_reply_field(description, "last-generated-id"));
    if (value->cursor.chunk == 0) create_stream(part, value, description, groups);
    if (precedes(value->cursor.last, last)) copy_entries(part, value, description, groups, last);
    return !precedes(value->cursor.last, last);
}

/* Some servers limit ENTRIESREAD to the number of entries added, so XSETID comes first. */
static void finish_stream(struct kw_part *part, struct kw_part_value *value) {
    struct kw_text stream = describe(part, value->name), duration = argument_of(stream, "idmp-duration");
    struct kw_text_list groups = list_groups(part, value);
    kw_part_add(part, LIST(TEXT("XSETID"), text_of(part, "", value->cursor.last), TEXT("ENTRIESADDED"),
                           argument_of(stream, "entries-added"), TEXT("MAXDELETEDID"),
                           argument_of(stream, "max-deleted-entry-id")));
    if (duration.len)
        kw_part_add(part, LIST(TEXT("XCFGSET"), TEXT("IDMP-DURATION"), duration, TEXT("IDMP-MAXSIZE"),
                               argument_of(stream, "idmp-maxsize")));
    for (size_t i = 0; i < groups.count; i++) {
        struct kw_text group = groups.items[i], name = argument_of(group, "name");
        kw_part_add(part, LIST(TEXT("XGROUP"), TEXT("SETID"), name, argument_of(group, "last-delivered-id"),
                               TEXT("ENTRIESREAD"), argument_of(group, "entries-read")));
        if (!value->is_inexact) kw_part_add(part, LIST(TEXT("expect-pending"), name, argument_of(group, "pending")));
    }
}

/* ---- Following */

/* Returns true for an XREADGROUP that may deliver this stream's pending entries again. */
static bool redelivers(const struct kw_part_value *value, struct kw_text_list command) {
    size_t streams = 4;
    for (; streams < command.count && !kw_text_is(command.items[streams], "streams"); streams++)
        if (kw_text_is(command.items[streams], "claim")) return true;
    size_t count = streams < command.count ? (command.count - streams - 1) / 2 : 0;
    for (size_t i = streams + 1; i <= streams + count; i++)
        if (kw_text_equals(command.items[i], value->name) && !kw_text_is(command.items[i + count], ">")) return true;
    return false;
}

/* Returns the arguments that the server may take for IDs, in their usual form. Like it, this uses strtoull(). */
static struct kw_text_list named_ids(struct kw_part *part, struct kw_text_list command) {
    struct kw_builder ids = {.arena = part->arena};
    for (size_t i = 2; i < command.count; i++) {
        char *end;
        struct kw_part_stream_id id = {strtoull(kw_arena_copy(part->arena, command.items[i]).data, &end, 10), 0};
        if (*end == '-') id.sequence = strtoull(end + 1, &end, 10);
        if (!*end) kw_builder_push(&ids, text_of(part, "", id));
    }
    return kw_builder_list(&ids);
}

static bool deletes_references(struct kw_text verb) {
    return kw_text_is(verb, "xdelex") || kw_text_is(verb, "xackdel");
}

static void follow_pending(struct kw_part *part, const struct kw_part_value *value, struct group_state *group,
                           struct kw_text_list command) {
    struct kw_text verb = command.items[0];
    bool is_named = kw_text_equals(kw_text_list_at(command, 2), group->name);
    bool names_ids = kw_text_is(verb, "xack") || kw_text_is(verb, "xclaim") || kw_text_is(verb, "xnack");
    if (deletes_references(verb) || (is_named && names_ids)) {
        struct kw_text_list ids = named_ids(part, command);
        for (size_t i = 0; i < ids.count; i++) copy_pending(part, value, group->name, ids.items[i], ids.items[i]);
    } else if (kw_text_is(verb, "xreadgroup")) {
        group->is_stale |=
            !kw_text_is(kw_text_list_at(command, 1), "group") || (is_named && redelivers(value, command));
    } else {
        group->is_stale |= is_named; /* such as XAUTOCLAIM */
    }
}

static void follow_group(struct kw_part *part, struct kw_part_value *value, struct group_state *group,
                         struct kw_part_stream_id delivered, const struct kw_part_changes *changes) {
    for (size_t i = 0; i < changes->command_count; i++) follow_pending(part, value, group, changes->commands[i]);
    if (precedes(group->delivered, delivered) && precedes(group->delivered, value->cursor.last))
        copy_pending(part, value, group->name, text_of(part, "(", group->delivered), text_of(part, "", delivered));
    group->delivered = delivered;
    group->is_stale |= kw_part_changes_have(changes, "xgroup-delconsumer");
    compare_pending(part, value, group);
    value->is_inexact |= group->is_comparing || group->is_stale;
    if (kw_part_changes_have(changes, "xgroup-")) copy_consumers(part, value, group->name);
}

/* Once an entry is deleted, a comparison can no longer update its pending entries. */
static void copy_before_deletion(struct kw_part *part, const struct kw_part_value *value, struct kw_text group,
                                 struct kw_text description, struct kw_text_list ids) {
    struct kw_text_list first = kw_reply_elements(part->arena, kw_reply_field(description, "first-entry"));
    copy_pending(part, value, group, text_of(part, "", value->trimmed),
                 first.count ? kw_reply_string(first.items[0]) : TEXT("+"));
    for (size_t i = 0; i < ids.count; i++) copy_pending(part, value, group, ids.items[i], ids.items[i]);
}

static bool follow_stream(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes) {
    struct kw_text description = describe(part, value->name);
    struct kw_text_list groups = list_groups(part, value);
    struct kw_builder deleted = {.arena = part->arena};
    value->free_elements = kw_reply_head(kw_reply_field(description, "entries-added")).integer - value->entries_added;
    value->entries_added += value->free_elements;
    value->is_inexact = false;
    for (size_t i = 0; i < groups.count; i++) {
        struct group_state *group = kw_arena_map_get(&value->groups, argument_of(groups.items[i], "name"));
        if (!group) return false;
        follow_group(part, value, group, id_of(kw_reply_field(groups.items[i], "last-delivered-id")), changes);
    }
    for (size_t i = 0; i < changes->command_count; i++) {
        struct kw_text verb = changes->commands[i].items[0];
        struct kw_text_list ids = kw_text_is(verb, "xdel") || deletes_references(verb)
                                      ? named_ids(part, changes->commands[i])
                                      : (struct kw_text_list){0};
        for (size_t at = 0; at < ids.count; at++)
            if (kw_part_integer(part, LIST(TEXT("XRANGE"), value->name, ids.items[at], ids.items[at])) == 0)
                kw_builder_push(&deleted, ids.items[at]);
    }
    for (size_t i = 0; i < groups.count && value->is_inexact; i++)
        copy_before_deletion(part, value, argument_of(groups.items[i], "name"), description, kw_builder_list(&deleted));
    delete_entries(part, value, description, kw_builder_list(&deleted));
    return true;
}

#define EVENTS "xadd xtrim xdel xgroup-createconsumer xgroup-delconsumer "
const struct kw_part_value_type kw_part_stream_type = {"stream", "XLEN",      EVENTS,        false,
                                                       true,     read_stream, follow_stream, finish_stream};
