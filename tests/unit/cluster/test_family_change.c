/*
 * Changing the list of key families: editing it, describing differences, and finding the keys that move.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/family_patterns.h"
#include "cluster/keyspace/families.h"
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
        {"a x:{*}:*\nb y:{*}:*", "a z:{*}:* tag add", "a z:{*}:*\nb y:{*}:*\na x:{*}:* tag reserved"},
        {"a x:{*}:*\nb y:{*}:*", "a", "b y:{*}:*\na x:{*}:* tag reserved"},
        {"a x:{*}:* tag warn", "a", ""},
        {"a x:{*}:*", "a x:{*}:* tag warn", "a x:{*}:* tag warn\na x:{*}:* tag reserved"},
        {"a x:{*}:* tag reserved", "b x:{*}:* tag required", "b x:{*}:* tag required\na x:{*}:* tag reserved"},
        {"a x:{*}:* tag reserved", "a", "a x:{*}:* tag reserved"},
        {"a x:{*}:* tag reserved", "b x:{*}:*", "b x:{*}:*"},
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
            kw_family_change_edit(before, words, split(edits[i].words, words), reason, sizeof(reason));
        assert_string_equal(after ? kw_families_text(after) : reason, edits[i].after);
        if (after) {
            /* The printed list must round-trip. */
            struct kw_families *again = parse_families(kw_families_text(after));
            assert_string_equal(kw_families_text(again), kw_families_text(after));
            assert_true(kw_family_change_keeps_mapping(after, again));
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
        {"", "a x:{*}:* shapes :* hash-tag AAAA\nb {b}* tag reserved", ""},
        {"a x:{*}:*", "", "only on this proxy: 'family a x:{*}:*'"},
        {"", "a x:{*}:*", "only in the cluster: 'family a x:{*}:*'"},
        {"a x:{*}:*\nb {b}*", "a x:{*}\nb {b}*",
         "only on this proxy: 'family a x:{*}:*'; only in the cluster: 'family a x:{*}'"},
        {"a {a}*\nb {b}*", "b {b}*\na {a}*", "the families are in a different order"},
    };
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        struct kw_families *local = parse_families(rows[i][0]), *cluster = parse_families(rows[i][1]);
        struct kw_str text = {0};
        kw_family_change_append_diff(local, cluster, &text);
        assert_string_equal(text.data ? text.data : "", rows[i][2]);
        kw_str_deinit(&text);
        kw_families_free(local);
        kw_families_free(cluster);
    }
}

static struct kw_family_patterns *index_patterns(const struct kw_families *families) {
    struct kw_family_patterns *patterns = test_calloc(1, kw_family_patterns_size(kw_families_encoded(families)));
    kw_family_patterns_init(patterns, kw_families_encoded(families));
    return patterns;
}

static void test_fate_of_keys(void **state) {
    (void)state;
    static const struct {
        const char *from, *to, *stored;
        enum kw_key_fate fate;
        const char *moved;
    } keys[] = {
        {"", "a x:{*}:*", "x:1:a", KW_KEY_MOVES, "x:{1}:a"},
        {"", "a x:{*}:*", "y:1:a", KW_KEY_STAYS, NULL},
        {"", "a x:{*}:*", "x:1", KW_KEY_STAYS, NULL},
        {"", "a x:{*}:*", "x:{1}:a", KW_KEY_ARRIVES, NULL},
        {"", "a {rq}:*", "{rq}:1", KW_KEY_ARRIVES, NULL},
        {"a x:{*}:* tag reserved", "a x:{*}:*", "x:{1}:a", KW_KEY_ARRIVES, NULL},
        {"a x:{*}:*", "a x:{*}:* tag reserved", "x:{1}:a", KW_KEY_MOVES, "x:1:a"},
        {"a x:{*}:*", "a x:{*}:* tag reserved", "x:1:a", KW_KEY_ARRIVES, NULL},
        {"a x:{*}:*", "a x:{*}:*\nb y:{*}:*", "x:{1}:a", KW_KEY_STAYS, NULL},
        {"a x:{*}:*", "a x:{*}:*\nb y:{*}:*", "x:1:a", KW_KEY_OUTDATED, NULL},
        {"a x:{*}:*", "b {x}:*\na x:{*}:*", "x:{1}:a", KW_KEY_MOVES, "{x}:1:a"}, /* another family now matches first */
        {"", "a x:{*}:* tag required", "x:{1}:a", KW_KEY_STAYS, NULL},
        {"", "a x:{*}:* tag required", "x:1:a", KW_KEY_REJECTED, NULL},
        {"a x:{*}:* tag required", "", "x:1:a", KW_KEY_STAYS, NULL},
    };
    for (size_t i = 0; i < sizeof(keys) / sizeof(keys[0]); i++) {
        char buffer[128];
        struct kw_arg moved;
        struct kw_families *from = parse_families(keys[i].from), *to = parse_families(keys[i].to);
        struct kw_family_patterns *before = index_patterns(from), *after = index_patterns(to);
        enum kw_key_fate fate = kw_family_patterns_fate(before, after, kw_arg_of(keys[i].stored), buffer, &moved);
        if (fate != keys[i].fate || (keys[i].moved && !kw_arg_equals(moved, keys[i].moved)))
            fail_msg("'%s' to '%s': %s has the fate %d", keys[i].from, keys[i].to, keys[i].stored, fate);
        test_free(before);
        test_free(after);
        kw_families_free(from);
        kw_families_free(to);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_edit),
        cmocka_unit_test(test_difference),
        cmocka_unit_test(test_fate_of_keys),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
