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

static void insert(struct list *list, long long at, kw_text element) {
    memmove(list->items + at + 1, list->items + at, (size_t)(list->length++ - at));
    list->items[at] = element.bytes[0];
}

static void erase(struct list *list, long long at) {
    memmove(list->items + at, list->items + at + 1, (size_t)(--list->length - at));
}

static long long number_of(kw_text text) {
    long long number = 0;
    assert_true(kw_text_to_integer(text, &number));
    return number;
}

static long long index_of(const struct list *list, kw_text text) {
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
static bool run(struct list *list, kw_list argv) {
    kw_text name = argv.items[0], first = kw_list_at(argv, 2), second = kw_list_at(argv, 3);
    if (kw_text_is(name, "lrem")) return remove_equal(list, number_of(first), second.bytes[0]);
    if (kw_text_is(name, "unlink")) list->length = 0;
    if (kw_text_is(name, "lpop")) erase(list, 0);
    if (kw_text_is(name, "rpop")) list->length--;
    if (kw_text_is(name, "lset")) list->items[index_of(list, first)] = second.bytes[0];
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
    const char *pivot = memchr(list->items, second.bytes[0], (size_t)list->length);
    if (pivot) insert(list, pivot - list->items + kw_text_is(first, "after"), argv.items[4]);
    return pivot != NULL;
}

static kw_list read_original(kw_arena *arena, kw_text key KW_UNUSED, long long first, long long count) {
    kw_buffer elements = {.arena = arena};
    assert_true(first >= 0);
    for (long long i = first; i < first + count && i < original.length; i++)
        kw_buffer_push(&elements, (kw_text){original.items + i, 1});
    return kw_buffer_list(&elements);
}

static kw_text call(kw_arena *arena, kw_list argv, unsigned flags KW_UNUSED) {
    struct list *list = kw_text_is(argv.items[1], "copy") ? &copy : &original;
    kw_buffer reply = {.arena = arena};
    if (kw_text_is(argv.items[0], "type")) return TEXT("+list\r\n");
    if (kw_text_is(argv.items[0], "lrange")) {
        long long first = number_of(argv.items[2]);
        kw_buffer_strings(&reply, read_original(arena, argv.items[1], first, number_of(argv.items[3]) - first + 1));
    } else {
        (void)run(list, argv);
        kw_buffer_header(&reply, ':', list->length);
    }
    return kw_buffer_contents(&reply);
}

/* ---- The test */

static kw_text random_element(long long letters) {
    return (kw_text){&"abcdefghijklmnop"[below(letters)], 1};
}

static void record(kw_value *value, kw_buffer *events, kw_text name, kw_list command) {
    kw_part part = {.arena = events->arena, .steps.arena = events->arena};
    kw_list_event event = {name, original.length, command, read_original};
    assert_int_equal(kw_value_record(&part, value, &event), original.length > 0);
    kw_buffer_append(events, &(kw_event){name, kw_buffer_contents(&part.steps)}, sizeof(kw_event));
}

static void rotate(kw_value *value, kw_buffer *events) {
    bool pops_head = below(2), pushes_head = below(2);
    long long from = pops_head ? 0 : original.length - 1;
    char element = original.items[from];
    erase(&original, from);
    insert(&original, pushes_head ? 0 : original.length, (kw_text){&element, 1});
    record(value, events, pushes_head ? TEXT("lpush") : TEXT("rpush"), LIST(TEXT("LMOVE")));
    record(value, events, pops_head ? TEXT("lpop") : TEXT("rpop"), LIST(TEXT("LMOVE")));
}

static void change(kw_value *value, kw_buffer *events, long long letters) {
    kw_arena *arena = events->arena;
    kw_text key = value->name, one = random_element(letters), other = random_element(letters);
    long long length = original.length, dropped = below(length / 3 + 1);
    const kw_list commands[] = {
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
    kw_value value = {TEXT("original"), .type = &kw_list_type};
    original = copy = (struct list){0};
    for (long long i = below(30); i >= 0; i--) insert(&original, 0, random_element(letters));
    kw_buffer events = {.arena = &value.arena};
    for (int round = 0; round < 10 && original.length > 0; round++) {
        kw_part part = {call, .arena = &value.arena, .budget = below(2), .steps.arena = &value.arena};
        kw_changes changes = {(const kw_event *)(void *)events.bytes, .event_count = events.length / sizeof(kw_event)};
        assert_true(kw_value_follow(&part, &value, &changes));
        kw_value_read(&part, &value);
        kw_part_apply(&part, TEXT("copy"), kw_buffer_contents(&part.steps));
        assert_int_equal(part.error.length, 0);
        assert_int_equal(copy.length, value.is_complete ? (uint64_t)original.length : value.cursor.position);
        assert_memory_equal(copy.items, original.items, (size_t)copy.length);
        events.length = 0;
        for (long long i = below(6); i > 0 && original.length > 0; i--) change(&value, &events, letters);
    }
    kw_arena_clear(&value.arena);
}

static void test_the_copy_stays_a_prefix(void **state KW_UNUSED) {
    for (int i = 0; i < 20000; i++) copy_a_list(2 + i % 15);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_the_copy_stays_a_prefix)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
