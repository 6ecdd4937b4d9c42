/* Quoting a client's text, and reading text files. The properties run on random input with a fixed seed. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/error.h"
#include "base/printable.h"
#include "base/text_file.h"
#include "base/utf8.h"

#define BYTES(literal) ((struct kw_arg){literal, sizeof(literal) - 1})
#define PICK(array)    ((array)[(size_t)rand_r(&seed) % KW_ARRAY_LEN(array)])

static unsigned seed = 1;
static char why[KW_TEXT_FILE_WHY_SIZE];

static void assert_quoted(struct kw_arg text, const char *expected) {
    char out[200];
    assert_int_equal(kw_printable_copy(out, sizeof(out), text), text.len);
    assert_string_equal(out, expected);
}

static void test_quotes_controls_and_keeps_letters(void **state KW_UNUSED) {
    assert_quoted(BYTES("a b\\c \xc3\xa9\xe6\x97\xa5\xf0\x9f\x94\x91"), "a b\\c \xc3\xa9\xe6\x97\xa5\xf0\x9f\x94\x91");
    assert_quoted(BYTES("\033[2J\n\0\x7f"), "\\x1b[2J\\x0a\\x00\\x7f");
    assert_quoted(BYTES("\xc2\x9b\x9b"), "\\xc2\\x9b\\x9b");
    assert_quoted(BYTES("\xe2\x80\xae\xe2\x80\xac\xe2\x80\xa8"), "\\xe2\\x80\\xae\\xe2\\x80\\xac\\xe2\\x80\\xa8");
    assert_quoted(BYTES("\xe2\x81\xa6\xe2\x81\xa9"), "\\xe2\\x81\\xa6\\xe2\\x81\\xa9");
    assert_quoted(BYTES("\xc0\x8a\xed\xa0\x80\xf4\x90\x80\x80\xe6"),
                  "\\xc0\\x8a\\xed\\xa0\\x80\\xf4\\x90\\x80\\x80\\xe6");
}

static void test_quoted_text_is_stable_at_any_length(void **state KW_UNUSED) {
    static const char *const pieces[] = {"a", "\\", "\n", "\033", "\xc2", "\x9b", "\xe2\x80", "\xae", "\xe6\x97\xa5"};
    for (int round = 0; round < 2000; round++) {
        struct kw_str text = {0}, once = {0}, twice = {0};
        char cut[64];
        kw_str_append_text(&text, PICK(pieces));
        for (int i = rand_r(&seed) % 200; i > 0; i--) kw_str_append_text(&text, PICK(pieces));
        kw_printable_append(&once, kw_arg_of(text.data));
        kw_printable_append(&twice, kw_arg_of(once.data));
        assert_string_equal(once.data, twice.data);
        assert_null(strpbrk(once.data, "\n\033"));
        assert_null(strstr(once.data, "\xc2\x9b"));
        size_t size = 1 + (size_t)rand_r(&seed) % sizeof(cut);
        kw_printable_copy(cut, size, kw_arg_of(text.data));
        assert_true(strlen(cut) < size && kw_starts_with(once.data, once.len, cut));
        assert_true(kw_utf8_is_text(kw_arg_of(cut)));
        kw_str_deinit(&text);
        kw_str_deinit(&once);
        kw_str_deinit(&twice);
    }
}

static int read_bytes(struct kw_arg bytes, size_t max_bytes, struct kw_str *text) {
    int fd = memfd_create("text", 0);
    assert_int_equal(pwrite(fd, bytes.data, bytes.len, 0), bytes.len);
    int rc = kw_text_file_read(fd, max_bytes, text, why);
    close(fd);
    return rc;
}

/* The files span several reads, so line endings and characters fall on their boundaries. */
static void test_mark_and_line_endings_make_no_difference(void **state KW_UNUSED) {
    static const char *const endings[] = {"\n", "\r\n", "\r"}, *const lines[] = {"", "a", "# \xe6\x97\xa5", " b c "};
    for (int round = 0; round < 60; round++) {
        struct kw_str saved = {0}, clean = {0}, text;
        const char *ending = PICK(endings);
        if (round % 2) kw_str_append_text(&saved, "\xef\xbb\xbf");
        for (int i = rand_r(&seed) % 30000; i > 0; i--) {
            const char *line = PICK(lines);
            kw_str_printf(&saved, "%s%s", line, ending);
            kw_str_printf(&clean, "%s\n", line);
        }
        kw_str_printf(&saved, "last%s", round % 3 ? ending : "");
        kw_str_append_text(&clean, "last\n");
        assert_int_equal(read_bytes(kw_arg_of(saved.data), SIZE_MAX, &text), 0);
        assert_string_equal(text.data, clean.data);
        kw_text_file_wipe(&text);
        kw_str_deinit(&saved);
        kw_str_deinit(&clean);
    }
}

static void test_rejects_other_encodings_and_large_files(void **state KW_UNUSED) {
    struct kw_str text;
    assert_int_equal(read_bytes(BYTES("\xff\xfep\0"), 99, &text), KW_EINVALID);
    assert_int_equal(read_bytes(BYTES("p\0o\0"), 99, &text), KW_EINVALID);
    assert_int_equal(read_bytes(BYTES("a\r\ncaf\xe9"), 99, &text), KW_EINVALID);
    assert_non_null(strstr(why, "line 2 is not UTF-8"));
    assert_non_null(strstr(why, "UTF-16"));
    assert_int_equal(read_bytes(BYTES("abcd"), 3, &text), KW_ELIMIT);
    assert_int_equal(read_bytes(BYTES(""), 3, &text), 0);
    assert_string_equal(text.data, "");
    kw_text_file_wipe(&text);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_quotes_controls_and_keeps_letters),
        cmocka_unit_test(test_quoted_text_is_stable_at_any_length),
        cmocka_unit_test(test_mark_and_line_endings_make_no_difference),
        cmocka_unit_test(test_rejects_other_encodings_and_large_files),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
