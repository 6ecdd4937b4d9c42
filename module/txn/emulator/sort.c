/* SORT and SORT_RO. A cluster node rejects their BY and GET patterns, so this file looks up those keys itself. */
#include <errno.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "module/txn/emulator/emulator.h"
#include "module/txn/emulator/workspace.h"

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
    bool is_foreign = !kw_text_equals(kw_emulator_database_of(e, key), kw_emulator_database_of(e, e->keys[0]));
    if (is_foreign || kw_key_is_internal(key)) return TEXT("$-1\r\n");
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
    if (!kw_emulator_start_on(e, &destination, true, &reply)) return reply;
    struct kw_workspace w = kw_workspace_open(e, destination, true);
    struct kw_builder push = {.arena = e->arena};
    struct kw_text list = kw_workspace_add_key(&w, TEXT(""));
    kw_builder_push(&push, TEXT("RPUSH"));
    kw_builder_push(&push, list);
    for (size_t i = 0; i < values.count; i++) kw_builder_push(&push, values.items[i].data ? values.items[i] : TEXT(""));
    if (values.count) kw_workspace_run(&w, kw_builder_list(&push));
    reply = kw_workspace_run(&w, LIST(TEXT("SORT"), list, TEXT("BY"), TEXT("nosort"), TEXT("STORE"), destination));
    return kw_journal_record(e->hop, kw_workspace_close(&w, reply));
}

struct kw_text kw_emulator_sort(struct kw_emulator *e) {
    struct sort_options sort = {.patterns.arena = e->arena, .plain.arena = e->arena, .count = -1};
    struct kw_text_list elements;
    if (!parse_sort(e, &sort)) return KW_SYNTAX_ERROR;
    if (sort.destination.data && e->key_count == 2 && !sort.by.data && !sort.patterns.len)
        return kw_emulator_combine_store_range(e);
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
