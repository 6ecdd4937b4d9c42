/* Splits CLUSTER NODES into lines, fields and slots. The callers judge the IDs, addresses and flags. */
#include "cluster/node_list.h"

#include <ctype.h>

/* ---- lines */

/* Returns true if the text starts with ":port@". */
static bool starts_with_port(struct kw_arg text) {
    size_t end = 1;
    if (text.data[0] != ':') return false;
    while (end < text.len && isdigit((unsigned char)text.data[end])) end++;
    return end > 1 && end < text.len && text.data[end] == '@';
}

/*
 * Returns the length of the unusable host at the start of `text`, or 0 if the address there is usable. Valkey lists a
 * Redis 8 node under such a host: 40 hexadecimal digits and arbitrary bytes, which can include spaces and newlines.
 */
static size_t unusable_host_len(const char *text, size_t len) {
    enum { DIGITS = 40 };
    bool is_name = true;
    bool has_domain = false;
    for (size_t i = 0; i < len; i++) {
        unsigned char c = (unsigned char)text[i];
        if (i < DIGITS && !isxdigit(c)) return 0;
        if (starts_with_port((struct kw_arg){text + i, len - i})) return is_name && has_domain ? 0 : i;
        is_name &= isalnum(c) || c == '-' || c == '.';
        has_domain |= i > DIGITS && text[i - 2] == '.';
    }
    return 0;
}

static void skip(struct kw_arg *text, size_t count) {
    if (count) *text = (struct kw_arg){text->data + count, text->len - count};
}

enum kw_node_list_status kw_node_list_next(struct kw_arg *text, struct kw_node_line *line) {
    while (text->len > 0 && (text->data[0] == '\r' || text->data[0] == '\n')) skip(text, 1);
    if (text->len == 0) return KW_NODE_LIST_END;

    *line = (struct kw_node_line){.id = kw_arg_cut(text, ' ')};
    size_t unusable_len = unusable_host_len(text->data, text->len);
    line->has_unusable_host = unusable_len > 0;
    skip(text, unusable_len);

    struct kw_arg rest = kw_arg_cut(text, '\n');
    if (rest.len > 0 && rest.data[rest.len - 1] == '\r') rest.len--;
    line->address = kw_arg_cut(&rest, ' ');
    line->flags = kw_arg_cut(&rest, ' ');
    line->primary = kw_arg_cut(&rest, ' ');
    (void)kw_arg_cut(&rest, ' '); /* ping sent */
    (void)kw_arg_cut(&rest, ' '); /* pong received */
    struct kw_arg epoch = kw_arg_cut(&rest, ' ');
    struct kw_arg link_state = kw_arg_cut(&rest, ' ');
    line->slots = rest;

    bool is_complete = link_state.len > 0 && kw_arg_uint(epoch, UINT64_MAX, &line->epoch);
    return is_complete ? KW_NODE_LIST_OK : KW_NODE_LIST_INVALID;
}

bool kw_node_list_has_flag(const struct kw_node_line *line, const char *flag) {
    for (struct kw_arg rest = line->flags; rest.len > 0;) {
        if (kw_arg_equals(kw_arg_cut(&rest, ','), flag)) return true;
    }
    return false;
}

bool kw_node_list_find_self(struct kw_arg text, struct kw_node_line *line) {
    for (;;) {
        enum kw_node_list_status status = kw_node_list_next(&text, line);
        if (status == KW_NODE_LIST_END) return false;
        if (kw_node_list_has_flag(line, "myself")) return status == KW_NODE_LIST_OK;
    }
}

/* ---- slots */

static bool parse_slot(struct kw_arg text, unsigned *slot) {
    uint64_t number;
    if (!kw_arg_uint(text, KW_SLOT_COUNT - 1, &number)) return false;
    *slot = (unsigned)number;
    return true;
}

static bool parse_range(struct kw_arg word, struct kw_node_slots *entry) {
    bool has_last = memchr(word.data, '-', word.len) != NULL;
    *entry = (struct kw_node_slots){.kind = KW_NODE_SLOTS_OWNED};
    if (!parse_slot(kw_arg_cut(&word, '-'), &entry->first)) return false;
    entry->last = entry->first;
    if (has_last && !parse_slot(word, &entry->last)) return false;
    return entry->first <= entry->last;
}

enum kw_node_list_status kw_node_list_next_slots(struct kw_arg *slots, struct kw_node_slots *entry) {
    while (slots->len > 0) {
        struct kw_arg word = kw_arg_cut(slots, ' ');
        if (word.len == 0) continue;
        if (word.data[0] != '[') return parse_range(word, entry) ? KW_NODE_LIST_OK : KW_NODE_LIST_INVALID;

        skip(&word, 1);
        if (!parse_slot(kw_arg_cut(&word, '-'), &entry->first)) return KW_NODE_LIST_INVALID;
        struct kw_arg arrow = kw_arg_cut(&word, '-');
        if (!kw_arg_equals(arrow, ">") && !kw_arg_equals(arrow, "<")) continue;

        entry->kind = kw_arg_equals(arrow, ">") ? KW_NODE_SLOTS_MIGRATING : KW_NODE_SLOTS_IMPORTING;
        entry->last = entry->first;
        entry->peer = kw_arg_cut(&word, ']');
        return KW_NODE_LIST_OK;
    }
    return KW_NODE_LIST_END;
}

bool kw_node_list_read_own(struct kw_arg text, struct kw_own_slots *own) {
    struct kw_slot_set *const sets[] = {
        [KW_NODE_SLOTS_OWNED] = &own->owned,
        [KW_NODE_SLOTS_MIGRATING] = &own->migrating,
        [KW_NODE_SLOTS_IMPORTING] = &own->importing,
    };
    struct kw_node_line line;
    struct kw_node_slots entry;
    *own = (struct kw_own_slots){0};
    if (!kw_node_list_find_self(text, &line)) return false;
    for (;;) {
        enum kw_node_list_status status = kw_node_list_next_slots(&line.slots, &entry);
        if (status != KW_NODE_LIST_OK) return status == KW_NODE_LIST_END;
        kw_slot_set_add_range(sets[entry.kind], entry.first, entry.last);
    }
}

bool kw_node_list_read_stable(struct kw_arg text, struct kw_slot_set *owned) {
    struct kw_own_slots own;
    bool is_valid = kw_node_list_read_own(text, &own);
    *owned = own.owned;
    return is_valid && kw_slot_set_is_empty(&own.migrating) && kw_slot_set_is_empty(&own.importing);
}
