/* Hash slots: the specification's CRC vectors and hash tag cases, and the sliced CRC against a bitwise reference. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/slot.h"

static unsigned slot_of(const char *text) {
    return kw_slot_of_key(text, strlen(text));
}

/* Bitwise reference implementation of CRC16-XMODEM. */
static unsigned reference_slot(const unsigned char *at, size_t len) {
    unsigned crc = 0;
    for (size_t i = 0; i < len; i++) {
        crc ^= (unsigned)at[i] << 8;
        for (int bit = 0; bit < 8; bit++) crc = ((crc & 0x8000U) ? (crc << 1) ^ 0x1021U : crc << 1) & 0xffffU;
    }
    return crc % KW_SLOT_COUNT;
}

static void test_known_vectors(void **state) {
    (void)state;
    assert_int_equal(slot_of("123456789"), 0x31C3);
    assert_int_equal(slot_of("foo"), 12182);
    assert_int_equal(slot_of("bar"), 5061);
    assert_int_equal(slot_of("hello"), 866);
    assert_int_equal(slot_of(""), 0);
    assert_int_equal(kw_slot_of_key(NULL, 0), 0);
}

static void assert_tag(const char *key, const char *expected) {
    const char *tag;
    size_t len;
    kw_slot_hash_tag(key, strlen(key), &tag, &len);
    assert_int_equal(len, strlen(expected));
    assert_memory_equal(tag, expected, len);
    assert_true(tag >= key && tag + len <= key + strlen(key));
    assert_int_equal(slot_of(key), reference_slot((const unsigned char *)expected, len));
}

/* The cases from the "Hash tags" section of the Redis Cluster specification. */
static void test_hash_tags(void **state) {
    (void)state;
    assert_tag("{user1000}.following", "user1000");
    assert_tag("{user1000}.followers", "user1000");
    assert_tag("foo{}{bar}", "foo{}{bar}");
    assert_tag("foo{{bar}}zap", "{bar");
    assert_tag("foo{bar}{zap}", "bar");
    assert_tag("{", "{");
    assert_tag("}{", "}{");
    assert_tag("a{b", "a{b");
    assert_tag("a}b", "a}b");
    assert_tag("a}b{c}", "c");
    assert_tag("{}", "{}");
    assert_tag("{a}", "a");
    assert_tag("x{a}", "a");
    assert_int_equal(slot_of("{user1000}.following"), slot_of("{user1000}.followers"));
}

/* Covers every length and alignment, with random bytes. */
static void test_sliced_crc_matches_reference(void **state) {
    unsigned char bytes[300];
    uint32_t seed = 12345;
    (void)state;
    for (int round = 0; round < 20; round++) {
        for (size_t i = 0; i < sizeof(bytes); i++) {
            seed = seed * 1664525U + 1013904223U;
            bytes[i] = (unsigned char)(seed >> 24);
            if (bytes[i] == '{') bytes[i] = 'x';
        }
        for (size_t start = 0; start < 9; start++) {
            for (size_t len = 0; len + start <= sizeof(bytes); len++) {
                assert_int_equal(kw_slot_of_key((const char *)bytes + start, len), reference_slot(bytes + start, len));
            }
        }
    }
}

/* Short keys find their braces while they are hashed, so every pair of positions matters. */
static void test_braces_at_every_position(void **state) {
    (void)state;
    for (size_t len = 2; len <= 20; len++) {
        for (size_t open = 0; open < len; open++) {
            for (size_t other = open + 1; other < len; other++) {
                unsigned char key[] = "abcdefghijklmnopqrst";
                key[open] = key[other] = '{';
                assert_int_equal(kw_slot_of_key((const char *)key, len), reference_slot(key, len));
                key[other] = '}';
                size_t tag_len = other - open - 1;
                assert_int_equal(kw_slot_of_key((const char *)key, len),
                                 tag_len ? reference_slot(key + open + 1, tag_len) : reference_slot(key, len));
                if (other + 1 == len) continue;
                key[other] = '{';
                key[len - 1] = '}';
                assert_int_equal(kw_slot_of_key((const char *)key, len),
                                 reference_slot(key + open + 1, len - open - 2));
            }
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_known_vectors),
        cmocka_unit_test(test_hash_tags),
        cmocka_unit_test(test_braces_at_every_position),
        cmocka_unit_test(test_sliced_crc_matches_reference),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
