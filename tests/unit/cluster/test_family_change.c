/*
 * Changing the list of key families: editing it, describing differences, and detecting keys that become inaccessible.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "cluster/keyspace/family.h"
#include "cluster/keyspace/family_change.h"

static struct kw_families *parse_families(const char *lines) {
    char reason[160] = "";
    struct kw_families *families = kw_families_new(lines, reason, sizeof(reason));
    if (!families) fail_msg("%s: %s", lines, reason);
    return families;
}

/* Splits `text` at spaces. */
static size_t split(const char *text, struct kw_arg words[8]) {
    size_t count = 0;
    while (*text) {
        size_t len = strcspn(text, " ");
        words[count++] = (struct kw_arg){text, len};
        text += len + (text[len] == ' ');
    }
    return count;
}

static void test_edit(void **state) {
    (void)state;
    static const struct {
        const char *before, *words, *after; /* `after` is the new list, or the error */
    } edits[] = {
        {"", "a x:{*}:*", "a x:{*}:*"},
        {"a x:{*}:*", "b y:{*}:* tag required", "a x:{*}:*\nb y:{*}:* tag required"},
        {"a x:{*}:*\nb y:{*}:*", "a z:{*}:* tag add", "a z:{*}:*\nb y:{*}:*"},
        {"a x:{*}:*\nb y:{*}:*", "a", "b y:{*}:*"},
        {"a x:{*}:*", "a", ""},
        {"a x:{*}:*", "b", "family 'b' does not exist"},
        {"a x:{*}:*", "b y",
         "family 'b': the pattern must mark the hash tag with braces, as in "
         "limiter:{*}:*"},
        {"", "a \"q\":{*}:*", "a \"\\x22q\\x22:{*}:*\""},
    };
    for (size_t i = 0; i < sizeof(edits) / sizeof(edits[0]); i++) {
        char reason[200] = "";
        struct kw_arg words[8];
        struct kw_families *before = parse_families(edits[i].before);
        struct kw_families *after =
            kw_families_edit(before, words, split(edits[i].words, words), reason, sizeof(reason));
        assert_string_equal(after ? kw_families_text(after) : reason, edits[i].after);
        if (after) {
            /* The printed list must round-trip. */
            struct kw_families *again = parse_families(kw_families_text(after));
            assert_string_equal(kw_families_text(again), kw_families_text(after));
            assert_true(kw_families_same_mapping(after, again));
            kw_families_free(again);
        }
        kw_families_free(after);
        kw_families_free(before);
    }
}

static void test_difference(void **state) {
    (void)state;
    static const char *const rows[][3] = {
        {"a x:{*}:*", "a x:{*}:* tag add", ""},
        {"a x:{*}:*", "", "only on this proxy: 'family a x:{*}:*'"},
        {"", "a x:{*}:*", "only in the cluster: 'family a x:{*}:*'"},
        {"a x:{*}:*\nb {b}*", "a x:{*}\nb {b}*",
         "only on this proxy: 'family a x:{*}:*'; only in the cluster: 'family a x:{*}'"},
        {"a {a}*\nb {b}*", "b {b}*\na {a}*", "the families are in a different order"},
    };
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        struct kw_families *local = parse_families(rows[i][0]), *cluster = parse_families(rows[i][1]);
        struct kw_str text = {0};
        kw_families_append_diff(local, cluster, &text);
        assert_string_equal(text.data ? text.data : "", rows[i][2]);
        kw_str_deinit(&text);
        kw_families_free(local);
        kw_families_free(cluster);
    }
}

static void test_detects_inaccessible_keys(void **state) {
    (void)state;
    static const struct {
        const char *from, *to, *stored;
        bool kept;
    } keys[] = {
        {"", "a x:{*}:*", "x:1:a", false},
        {"", "a x:{*}:*", "x:{1}:a", false},
        {"", "a x:{*}:*", "y:1:a", true},
        {"", "a x:{*}:*", "x:1", true},
        {"", "a {rq}:*", "{rq}:1", false}, /* the name is now rejected */
        {"", "a x:{*}:* tag reserved", "x:1:a", true},
        {"", "a x:{*}:* tag reserved", "x:{1}:a", false},
        {"a x:{*}:*", "a x:{*}:*\nb x:{*}:* tag reserved", "x:{1}:a", true},
        {"a x:{*}:* tag reserved", "a x:{*}:*", "x:{1}:a", true}, /* was inaccessible */
        {"a x:{*}:*", "", "x:{1}:a", false},
        {"a x:{*}:*", "", "x:1:a", true}, /* was inaccessible, and is now accessible again */
        {"a x:{*}:*", "a x:{*}:*\nb y:{*}:*", "x:{1}:a", true},
        {"a x:{*}:*", "b {x}:*\na x:{*}:*", "x:{1}:a", false}, /* another family now matches first */
        {"a x:{*}:*", "a x:{*}:* tag required", "x:{1}:a", false},
        {"", "a x:{*}:* tag required", "x:{1}:a", true},
        {"", "a x:{*}:* tag required", "x:1:a", false},
        {"a x:{*}:* tag required", "", "x:1:a", true},
    };
    for (size_t i = 0; i < sizeof(keys) / sizeof(keys[0]); i++) {
        struct kw_families *from = parse_families(keys[i].from), *to = parse_families(keys[i].to);
        if (kw_families_keep_key(from, to, keys[i].stored, strlen(keys[i].stored)) != keys[i].kept)
            fail_msg("'%s' to '%s': %s", keys[i].from, keys[i].to, keys[i].stored);
        assert_true(kw_families_keep_key(from, from, keys[i].stored, strlen(keys[i].stored)));
        kw_families_free(from);
        kw_families_free(to);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_edit),
        cmocka_unit_test(test_difference),
        cmocka_unit_test(test_detects_inaccessible_keys),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
