/* Lists and strings. A copy has the elements or bytes before the cursor's position. */
#include "module/parts/internal.h"

static long long clamp(long long number, long long max) {
    return number < 0 ? 0 : number > max ? max : number;
}

static struct kw_text read_range(struct kw_part *part, const struct kw_part_value *value, struct kw_text command,
                                 uint64_t first, uint64_t count) {
    return kw_part_call(part, LIST(command, value->name, kw_part_number(part, (long long)first),
                                   kw_part_number(part, (long long)(first + count - 1))));
}

/*
 * ---- Lists
 *
 * An element has no name, and its index changes with every pop, so it cannot be read again later. Each event therefore
 * becomes steps at once. After them, the copy is a prefix of the list again.
 */

/* A search stops after about 50 ms. Reading a byte pays for searching several. */
enum { SEARCH_DEBT_MAX = 64 << 20, SEARCH_RATIO = 16, SEARCH_CHUNK = 256 };

static void set_last_element(struct kw_part_value *value, struct kw_text element) {
    value->last_member.arena = &value->arena;
    value->last_member.len = 0;
    kw_builder_text(&value->last_member, element);
}

static bool read_list(struct kw_part *part, struct kw_part_value *value) {
    struct kw_text reply = read_range(part, value, TEXT("LRANGE"), value->cursor.position, kw_part_value_chunk(value));
    struct kw_text_list elements = kw_reply_strings(part->arena, reply);
    size_t count = 0, bytes = 0;
    while (count < elements.count && bytes < 2UL * KW_CHUNK_BYTES) bytes += elements.items[count++].len;
    value->cursor.position += count;
    if (count) set_last_element(value, elements.items[count - 1]);
    if (value->search_debt > 0) value->search_debt -= SEARCH_RATIO * (long long)(bytes + count * KW_ELEMENT_COST);
    kw_part_charge(part, value, count, bytes);
    kw_part_add_all(part, TEXT("RPUSH"), (struct kw_text_list){elements.items, count});
    return value->cursor.position >= (uint64_t)value->length;
}

/* An event that is being recorded. The functions that take it return false if the copy must start over. */
struct list_change {
    struct kw_part *part;
    struct kw_part_value *value;
    const struct kw_part_list_event *event;
    long long copied;  /* the length of the copy after the steps so far */
    long long growth;  /* of the list; negative if it has shrunk */
    bool was_whole;    /* the copy had the entire list */
    bool has_new_last; /* the copy may end with another element now */
};

static struct kw_text_list read_elements(const struct list_change *change, long long first, long long count) {
    return change->event->read(change->part->arena, change->value->name, first, count);
}

static bool is_caused_by(const struct list_change *change, const char *command) {
    return kw_text_is(kw_text_list_at(change->event->command, 0), command);
}

/* Reads the command's first argument after the key. A negative index counts from the end. */
static bool parse_index(const struct list_change *change, long long *index) {
    if (!kw_text_to_integer(kw_text_list_at(change->event->command, 2), index)) return false;
    if (*index < 0) *index = clamp(*index + change->value->length, change->value->length);
    return true;
}

static void keep_range(struct list_change *change, long long first, long long count) {
    struct kw_part *part = change->part;
    change->copied = clamp(count, count);
    if (count > 0)
        kw_part_add(part, LIST(TEXT("LTRIM"), kw_part_number(part, first), kw_part_number(part, first + count - 1)));
    else
        kw_part_add(part, LIST(TEXT("UNLINK")));
}

/* Drops the end of the copy, which is then read again. */
static void keep_prefix(struct list_change *change, long long count) {
    keep_range(change, 0, count);
    change->has_new_last = true;
}

static bool record_push(struct list_change *change, bool is_head) {
    /* A move within one list has already popped its element, but reports that in its next event. */
    bool is_move = is_caused_by(change, "lmove") || is_caused_by(change, "blmove") ||
                   is_caused_by(change, "rpoplpush") || is_caused_by(change, "brpoplpush");
    if (change->growth == 0 && is_move) change->growth = 1;
    if (change->growth <= 0) return false;
    if (!is_head && !change->was_whole) {
        change->value->appended += change->growth;
        return true;
    }
    struct kw_text_list added =
        read_elements(change, is_head ? 0 : change->event->length - change->growth, change->growth);
    kw_builder_header(&change->part->steps, '*', 1 + (long long)added.count);
    kw_builder_bulk(&change->part->steps, is_head ? TEXT("LPUSH") : TEXT("RPUSH"));
    for (size_t i = 0; i < added.count; i++)
        kw_builder_bulk(&change->part->steps, added.items[is_head ? added.count - 1 - i : i]);
    change->has_new_last = change->copied == 0;
    change->copied += change->growth;
    return (long long)added.count == change->growth;
}

/* The list has lost `dropped` elements at its head, and any others at its tail. */
static bool record_trim(struct list_change *change, long long dropped) {
    if (dropped < 0 || dropped > -change->growth) return false;
    long long kept = clamp(change->copied - dropped, change->event->length);
    if (kept < change->copied) keep_range(change, dropped, kept);
    return true;
}

static bool record_set(struct list_change *change, long long index) {
    struct kw_text element = kw_text_list_at(change->event->command, 3);
    if (index < change->copied)
        kw_part_add(change->part, LIST(TEXT("LSET"), kw_part_number(change->part, index), element));
    change->has_new_last = index == change->copied - 1;
    return change->growth == 0;
}

/* If the copy has the pivot, it has the first one. Otherwise, LINSERT does nothing there. */
static bool record_insert(struct list_change *change) {
    struct kw_text_list argv = change->event->command;
    kw_part_add(change->part,
                LIST(TEXT("LINSERT"), kw_text_list_at(argv, 2), kw_text_list_at(argv, 3), kw_text_list_at(argv, 4)));
    keep_prefix(change, change->copied + change->was_whole);
    change->value->appended++;
    return change->growth == 1;
}

/* Returns how many of the removed elements the copy has, by how far its last element has moved; or -1 if unclear. */
static long long count_removed_in_copy(const struct list_change *change, struct kw_text removed) {
    struct kw_text last = kw_builder_contents(&change->value->last_member);
    if (change->was_whole) return -change->growth;
    if (kw_text_equals(last, removed) || -change->growth > SEARCH_CHUNK) return -1;
    long long first = clamp(change->copied - 1 + change->growth, change->copied), count = -1;
    struct kw_text_list candidates = read_elements(change, first, change->copied - first);
    for (size_t i = 0; i < candidates.count; i++) {
        if (!kw_text_equals(candidates.items[i], last)) continue;
        if (count >= 0) return -1;
        count = change->copied - 1 - (first + (long long)i);
    }
    return count;
}

/* Sets `index` to that of the last such element in the list, or to -1. Returns false if that takes too long. */
static bool find_last(const struct list_change *change, struct kw_text element, long long *index) {
    struct kw_part_value *value = change->value;
    *index = -1;
    for (long long end = change->event->length; end > 0 && *index < 0; end -= SEARCH_CHUNK) {
        if (value->search_debt > SEARCH_DEBT_MAX) return false;
        struct kw_arena scratch = {0};
        long long first = clamp(end - SEARCH_CHUNK, end);
        struct kw_text_list chunk = change->event->read(&scratch, value->name, first, end - first);
        for (size_t i = 0; i < chunk.count; i++) {
            value->search_debt += KW_ELEMENT_COST + (long long)chunk.items[i].len;
            if (kw_text_equals(chunk.items[i], element)) *index = first + (long long)i;
        }
        kw_arena_deinit(&scratch);
    }
    return true;
}

/*
 * From the head, LREM meets the same elements in a prefix as in the list. From the tail, it does not: if the list is
 * "x a x" and the copy is "x a", then LREM -1 x must leave the copy alone.
 */
static bool record_remove(struct list_change *change) {
    struct kw_part *part = change->part;
    struct kw_text limit = kw_text_list_at(change->event->command, 2),
                   element = kw_text_list_at(change->event->command, 3);
    long long survivor = -1;
    if (change->growth >= 0) return false;
    if (change->copied == 0) return true;
    if (kw_text_skip(&limit, "-")) {
        long long count = count_removed_in_copy(change, element);
        if (count > 0) kw_part_add(part, LIST(TEXT("LREM"), kw_part_number(part, -count), element));
        if (count >= 0) {
            change->copied -= count;
            return true;
        }
        if (!find_last(change, element, &survivor)) return false;
    }
    if (survivor >= 0) { /* nothing before it has changed */
        keep_prefix(change, clamp(survivor + 1, change->copied));
    } else {
        kw_part_add(part, LIST(TEXT("LREM"), kw_part_number(part, -change->growth), element));
        keep_prefix(change, change->copied + change->growth);
    }
    return true;
}

static bool record_change(struct list_change *change) {
    struct kw_text name = change->event->name;
    long long index;
    if (kw_text_is(name, "lpush")) return record_push(change, true);
    if (kw_text_is(name, "rpush")) return record_push(change, false);
    if (kw_text_is(name, "lpop")) return change->growth < 0 && record_trim(change, -change->growth);
    if (kw_text_is(name, "rpop")) return change->growth < 0 && record_trim(change, 0);
    if (kw_text_is(name, "ltrim") && is_caused_by(change, "ltrim"))
        return parse_index(change, &index) && record_trim(change, index);
    if (kw_text_is(name, "lset") && is_caused_by(change, "lset"))
        return parse_index(change, &index) && record_set(change, index);
    if (kw_text_is(name, "linsert") && is_caused_by(change, "linsert")) return record_insert(change);
    if (kw_text_is(name, "lrem") && is_caused_by(change, "lrem")) return record_remove(change);
    return false;
}

bool kw_part_sequence_needs_records(const struct kw_part_value *value) {
    return value->type == &kw_part_list_type;
}

bool kw_part_sequence_record(struct kw_part *part, struct kw_part_value *value,
                             const struct kw_part_list_event *event) {
    struct list_change change = {part, value, event, (long long)value->cursor.position,
                                 .growth = event->length - value->length};
    change.was_whole = change.copied == value->length;
    if (event->length == 0 || !record_change(&change)) return false;
    value->length += change.growth;
    value->cursor.position = (uint64_t)change.copied;
    if (change.has_new_last && change.copied > 0 && change.copied < value->length)
        set_last_element(value, kw_text_list_at(read_elements(&change, change.copied - 1, 1), 0));
    return true;
}

static bool follow_list(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes) {
    for (size_t i = 0; i < changes->event_count; i++) {
        if (!changes->events[i].steps.data) return false; /* it was not recorded */
        kw_builder_text(&part->steps, changes->events[i].steps);
    }
    value->free_elements = value->appended;
    value->appended = 0;
    return value->length == kw_part_integer(part, LIST(TEXT("LLEN"), value->name));
}

const struct kw_part_value_type kw_part_list_type = {"list", "LLEN", "lpush rpush lpop rpop ltrim lset linsert lrem ",
                                                     .read = read_list, .follow = follow_list};

/* ---- Strings */

static size_t copy_bytes(struct kw_part *part, const struct kw_part_value *value, uint64_t offset, uint64_t count) {
    struct kw_text bytes = kw_reply_string(read_range(part, value, TEXT("GETRANGE"), offset, count));
    kw_part_add(part, LIST(TEXT("SETRANGE"), kw_part_number(part, (long long)offset), bytes));
    return bytes.len;
}

static bool read_string(struct kw_part *part, struct kw_part_value *value) {
    if (value->length == 0) kw_part_add(part, LIST(TEXT("SET"), TEXT(""))); /* SETRANGE would create nothing */
    size_t count = copy_bytes(part, value, value->cursor.position, KW_CHUNK_BYTES);
    value->cursor.position += count;
    kw_part_charge(part, value, 1, count);
    return value->cursor.position >= (uint64_t)value->length;
}

/* Reads `count` bytes again. `offset` counts units of this many bits. */
static void reread(struct kw_part *part, const struct kw_part_value *value, struct kw_text offset, uint64_t bits,
                   uint64_t count) {
    uint64_t units;
    if (count && kw_text_to_number(offset, UINT64_MAX / 64, &units) && units * bits / 8 < value->cursor.position)
        (void)copy_bytes(part, value, units * bits / 8, count);
}

static bool follow_string(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes) {
    enum { FIELD_BITS = 64, FIELD_BYTES = 9 };
    size_t written = 0;
    for (size_t i = 0; i < changes->command_count; i++) {
        struct kw_text_list command = changes->commands[i];
        struct kw_text name = command.items[0], last = command.items[command.count - 1];
        if (kw_text_is(name, "setbit")) reread(part, value, kw_text_list_at(command, 2), 1, 1);
        if (kw_text_is(name, "setrange")) reread(part, value, kw_text_list_at(command, 2), 8, last.len);
        written += last.len;
        for (size_t at = 3; kw_text_is(name, "bitfield") && at + 1 < command.count; at++) {
            struct kw_text type = command.items[at], offset = command.items[at + 1];
            uint64_t bits;
            if (type.len == 0 || !kw_text_to_number(kw_text_from(type, 1), FIELD_BITS, &bits)) continue;
            if (!kw_text_skip(&offset, "#")) bits = 1;
            reread(part, value, offset, bits, FIELD_BYTES);
        }
    }
    value->free_elements = (long long)(written / KW_CHUNK_BYTES);
    return true;
}

const struct kw_part_value_type kw_part_string_type = {"string", "STRLEN", "append setrange setbit ",
                                                       .read = read_string, .follow = follow_string};
