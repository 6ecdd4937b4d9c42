/* Copies short lists while random commands change them, so that most changes are near the cursor. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "module/parts/internal.h"
#include "module/server/api.h"

rm_api rm = {.Alloc = malloc, .Free = free};

/* Each element is one letter. */
struct list {
    char items[256];
    long long length;
};

static struct list original, copy;
static uint64_t random_state = 1;

static long long below(long long limit) {
    random_state = random_state * 6364136223846793005ULL + 1442695040888963407ULL;
    return (long long)(random_state >> 33) % limit;
}

/* ---- A model of the server */

static void insert(struct list *list, long long at, struct kw_text element) {
    memmove(list->items + at + 1, list->items + at, (size_t)(list->length++ - at));
    list->items[at] = element.data[0];
}

static void erase(struct list *list, long long at) {
    memmove(list->items + at, list->items + at + 1, (size_t)(--list->length - at));
}

static long long number_of(struct kw_text text) {
    long long number = 0;
    assert_true(kw_text_to_integer(text, &number));
    return number;
}

static long long index_of(const struct list *list, struct kw_text text) {
    long long index = number_of(text) < 0 ? number_of(text) + list->length : number_of(text);
    assert_true(index >= 0 && index < list->length);
    return index;
}

static bool remove_equal(struct list *list, long long limit, char element) {
    long long removed = 0, length = list->length;
    for (long long i = 0; i < length && (limit == 0 || removed < llabs(limit)); i++) {
        long long at = limit < 0 ? length - 1 - i : i - removed;
        if (list->items[at] != element) continue;
        erase(list, at);
        removed++;
    }
    return removed > 0;
}

/* Returns false if the server would send no event. */
static bool run(struct list *list, struct kw_text_list argv) {
    struct kw_text name = argv.items[0], first = kw_text_list_at(argv, 2), second = kw_text_list_at(argv, 3);
    if (kw_text_is(name, "lrem")) return remove_equal(list, number_of(first), second.data[0]);
    if (kw_text_is(name, "unlink")) list->length = 0;
    if (kw_text_is(name, "lpop")) erase(list, 0);
    if (kw_text_is(name, "rpop")) list->length--;
    if (kw_text_is(name, "lset")) list->items[index_of(list, first)] = second.data[0];
    for (size_t i = 2; i < argv.count; i++) {
        if (kw_text_is(name, "lpush")) insert(list, 0, argv.items[i]);
        if (kw_text_is(name, "rpush")) insert(list, list->length, argv.items[i]);
    }
    if (kw_text_is(name, "ltrim")) {
        long long dropped = index_of(list, first);
        list->length = index_of(list, second) + 1;
        while (dropped-- > 0) erase(list, 0);
    }
    if (!kw_text_is(name, "linsert")) return true;
    const char *pivot = memchr(list->items, second.data[0], (size_t)list->length);
    if (pivot) insert(list, pivot - list->items + kw_text_is(first, "after"), argv.items[4]);
    return pivot != NULL;
}

static struct kw_text_list read_original(struct kw_arena *arena, struct kw_text key KW_UNUSED, long long first,
                                         long long count) {
    struct kw_builder elements = {.arena = arena};
    assert_true(first >= 0);
    for (long long i = first; i < first + count && i < original.length; i++)
        kw_builder_push(&elements, (struct kw_text){original.items + i, 1});
    return kw_builder_list(&elements);
}

static struct kw_text call(struct kw_arena *arena, struct kw_text_list argv, unsigned flags KW_UNUSED) {
    struct list *list = kw_text_is(argv.items[1], "copy") ? &copy : &original;
    struct kw_builder reply = {.arena = arena};
    if (kw_text_is(argv.items[0], "type")) return TEXT("+list\r\n");
    if (kw_text_is(argv.items[0], "lrange")) {
        long long first = number_of(argv.items[2]);
        kw_builder_strings(&reply, read_original(arena, argv.items[1], first, number_of(argv.items[3]) - first + 1));
    } else {
        (void)run(list, argv);
        kw_builder_header(&reply, ':', list->length);
    }
    return kw_builder_contents(&reply);
}

/* ---- The test */

static struct kw_text random_element(long long letters) {
    return (struct kw_text){&"abcdefghijklmnop"[below(letters)], 1};
}

static void record(struct kw_part_value *value, struct kw_builder *events, struct kw_text name,
                   struct kw_text_list command) {
    struct kw_part part = {.arena = events->arena, .steps.arena = events->arena};
    struct kw_part_list_event event = {name, original.length, command, read_original};
    assert_int_equal(kw_part_sequence_record(&part, value, &event), original.length > 0);
    kw_builder_append(events, &(struct kw_part_event){name, kw_builder_contents(&part.steps)},
                      sizeof(struct kw_part_event));
}

static void rotate(struct kw_part_value *value, struct kw_builder *events) {
    bool pops_head = below(2), pushes_head = below(2);
    long long from = pops_head ? 0 : original.length - 1;
    char element = original.items[from];
    erase(&original, from);
    insert(&original, pushes_head ? 0 : original.length, (struct kw_text){&element, 1});
    record(value, events, pushes_head ? TEXT("lpush") : TEXT("rpush"), LIST(TEXT("LMOVE")));
    record(value, events, pops_head ? TEXT("lpop") : TEXT("rpop"), LIST(TEXT("LMOVE")));
}

static void change(struct kw_part_value *value, struct kw_builder *events, long long letters) {
    struct kw_arena *arena = events->arena;
    struct kw_text key = value->name, one = random_element(letters), other = random_element(letters);
    long long length = original.length, dropped = below(length / 3 + 1);
    const struct kw_text_list commands[] = {
        LIST(below(2) ? TEXT("lpush") : TEXT("rpush"), key, one, other),
        LIST(below(2) ? TEXT("lpop") : TEXT("rpop"), key),
        LIST(TEXT("ltrim"), key, kw_arena_integer(arena, dropped - below(2) * length),
             kw_arena_integer(arena, -1 - below(length / 3 + 1))),
        LIST(TEXT("lset"), key, kw_arena_integer(arena, below(2 * length) - length), one),
        LIST(TEXT("linsert"), key, below(2) ? TEXT("BEFORE") : TEXT("AFTER"), one, other),
        LIST(TEXT("lrem"), key, kw_arena_integer(arena, below(4)), one),
        LIST(TEXT("lrem"), key, kw_arena_integer(arena, -1 - below(3)), one),
    };
    size_t choice = (size_t)below(KW_ARRAY_LEN(commands) + 1);
    if (choice == KW_ARRAY_LEN(commands))
        rotate(value, events);
    else if (run(&original, commands[choice]))
        record(value, events, commands[choice].items[0], commands[choice]);
}

static void copy_a_list(long long letters) {
    struct kw_part_value value = {TEXT("original"), .type = &kw_part_list_type};
    original = copy = (struct list){0};
    for (long long i = below(30); i >= 0; i--) insert(&original, 0, random_element(letters));
    struct kw_builder events = {.arena = &value.arena};
    for (int round = 0; round < 10 && original.length > 0; round++) {
        struct kw_part part = {call, .arena = &value.arena, .budget = below(2), .steps.arena = &value.arena};
        struct kw_part_changes changes = {(const struct kw_part_event *)(void *)events.data,
                                          .event_count = events.len / sizeof(struct kw_part_event)};
        assert_true(kw_part_value_follow(&part, &value, &changes));
        kw_part_value_read(&part, &value);
        kw_part_apply(&part, TEXT("copy"), kw_builder_contents(&part.steps));
        assert_int_equal(part.error.len, 0);
        assert_int_equal(copy.length, value.is_complete ? (uint64_t)original.length : value.cursor.position);
        assert_memory_equal(copy.items, original.items, (size_t)copy.length);
        events.len = 0;
        for (long long i = below(6); i > 0 && original.length > 0; i--) change(&value, &events, letters);
    }
    kw_arena_deinit(&value.arena);
}

static void test_the_copy_stays_a_prefix(void **state KW_UNUSED) {
    for (int i = 0; i < 20000; i++) copy_a_list(2 + i % 15);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_the_copy_stays_a_prefix)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
