/* What the steps of work over several slots look like on the wire, and what becomes of answers that are cut off or odd.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/slot.h"
#include "lua/across/calls.h"

static unsigned shard(void *ctx KW_UNUSED, unsigned slot) {
    return slot % 2 + 1;
}

static struct kw_across_answer read_text(const char *text) {
    struct kw_across_answer answer;
    kw_across_read(kw_strdup(text), strlen(text), &answer);
    return answer;
}

static void drop(struct kw_across_answer *answer) {
    kw_free(answer->items);
    kw_free(answer->text);
}

static void test_tags(void **state KW_UNUSED) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        assert_int_equal(kw_slot_of_key(kw_across_tag(slot), KW_ACROSS_TAG), slot);
    }
    /* They are part of names at the nodes. */
    assert_memory_equal(kw_across_tag(0), "06S", KW_ACROSS_TAG);
    assert_memory_equal(kw_across_tag(16383), "6ZJ", KW_ACROSS_TAG);
}

static void test_a_lock(void **state KW_UNUSED) {
    struct kw_arg keys[] = {{"a", 1}, {"b", 1}, {"a", 1}};
    struct kw_across_job job = {.keys = keys, .key_count = 3, .mode = "", .home = 0};
    struct kw_across_map map = {shard, NULL};
    struct kw_across *plan = kw_across_new(&job, "me", &map, UINT64_MAX);
    struct kw_across_now now = {1000, 5000};
    struct kw_across_call call;
    struct kw_str text = {0};
    assert_true(kw_across_next(plan, &now, &call));
    assert_int_equal(call.step, KW_ACROSS_LOCK);
    kw_across_write(plan, &call, "other", false, &text);
    assert_non_null(strstr(text.data, "*11\r\n$7\r\nEVALSHA\r\n$40\r\n"));
    assert_non_null(strstr(text.data, "$1\r\n0\r\n$5\r\nother\r\n$4\r\nme.1\r\n$5\r\n15495\r\n$4\r\n6000\r\n$"
                                      "5\r\n16384\r\n$1\r\nb\r\n$4\r\n3300\r\n"));
    assert_false(kw_across_next(plan, &now, &call));
    kw_str_deinit(&text);
    kw_across_free(plan);
}

static void test_answers(void **state KW_UNUSED) {
    struct kw_across_answer answer = read_text("*5\r\n$2\r\nOK\r\n$3\r\nabc\r\n:-1\r\n$0\r\n\r\n:-2\r\n");
    assert_int_equal(answer.said, KW_SAID_OK);
    assert_int_equal(answer.item_count, 2);
    assert_memory_equal(answer.items[0].value.data, "abc", 3);
    assert_int_equal(answer.items[1].expiry_ms, -2);
    drop(&answer);
    answer = read_text("*6\r\n$2\r\nOK\r\n:1\r\n$1\r\n+\r\n:-1\r\n$1\r\nv\r\n*1\r\n:7\r\n");
    assert_int_equal(answer.items[0].what, '+');
    assert_string_equal(answer.reply.data, "*1\r\n:7\r\n");
    drop(&answer);
    static const struct {
        const char *text;
        enum kw_across_said said;
    } others[] = {
        {"*1\r\n$5\r\nMOVED\r\n", KW_SAID_MOVED},
        {"*3\r\n$4\r\nBUSY\r\n$1\r\nk\r\n$8\r\nx 1 2 1 \r\n", KW_SAID_BUSY},
        {"*2\r\n$4\r\nLATE\r\n:17\r\n", KW_SAID_LATE},
        {"*1\r\n$5\r\nABORT\r\n", KW_SAID_ABORT},
        {"-BUSY Redis is busy running a script\r\n", KW_SAID_NOT_NOW},
        {"-OOM command not allowed\r\n", KW_SAID_ERROR},
        {"*1\r\n$5\r\nSORRY\r\n", KW_SAID_ERROR},
        {"$2\r\nOK\r\n", KW_SAID_ERROR},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(others); i++) {
        answer = read_text(others[i].text);
        assert_int_equal(answer.said, others[i].said);
        drop(&answer);
    }
}

/* A node that answers nonsense must not end the proxy. */
static void test_cut_off_anywhere(void **state KW_UNUSED) {
    static const char whole[] = "*7\r\n$6\r\nCOMMIT\r\n:1\r\n$1\r\nk\r\n$1\r\n+\r\n:-1\r\n$5\r\nvalue\r\n:7\r\n";
    for (size_t len = 0; len < sizeof(whole) - 1; len++) {
        struct kw_across_answer answer;
        char *text = kw_strndup(whole, len);
        kw_across_read(text, len, &answer);
        drop(&answer);
    }
    static const char *const odd[] = {"*99999999\r\n$2\r\nOK\r\n", "*3\r\n$4\r\nREAD\r\n:-5\r\n",
                                      "*3\r\n$4\r\nREAD\r\n:99999999999\r\n", "*3\r\n$99999999999999999999\r\n"};
    for (size_t i = 0; i < KW_ARRAY_LEN(odd); i++) {
        struct kw_across_answer answer = read_text(odd[i]);
        assert_int_equal(answer.said, KW_SAID_ERROR);
        drop(&answer);
    }
}

static void count_old(void *ctx, const struct kw_across_old *old) {
    int *seen = ctx;
    assert_string_equal(old->id, old->key.data ? "t.2" : "t.1");
    seen[0]++;
}
static void count_shut(void *ctx, unsigned slot, const struct kw_arg *id) {
    int *seen = ctx;
    assert_int_equal(slot, 8);
    assert_int_equal(id->len, 2);
    seen[1]++;
}
static void count_evicts(void *ctx) {
    ((int *)ctx)[2]++;
}

static void test_a_sweep(void **state KW_UNUSED) {
    static const char text[] =
        "*3\r\n$6\r\nEVICTS\r\n*3\r\n:7\r\n*1\r\n$3\r\nt.1\r\n*2\r\n$1\r\nk\r\n$9\r\nt.2 7 9 1\r\n"
        "*4\r\n:8\r\n*0\r\n*0\r\n$2\r\nab\r\n";
    int seen[3] = {0};
    struct kw_across_found found = {count_evicts, count_old, count_shut, seen};
    for (size_t len = 0; len < sizeof(text); len++) {
        memset(seen, 0, sizeof(seen));
        kw_across_read_sweep(text, len, &found);
    }
    assert_int_equal(seen[0], 2);
    assert_int_equal(seen[1], 1);
    assert_int_equal(seen[2], 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_tags),    cmocka_unit_test(test_a_lock),           cmocka_unit_test(test_answers),
        cmocka_unit_test(test_a_sweep), cmocka_unit_test(test_cut_off_anywhere),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
