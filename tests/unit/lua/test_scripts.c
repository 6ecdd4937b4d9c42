/* The script registry: lookup by digest, removal, and clearing. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "base/digest.h"
#include "lua/registry/script_registry.h"

static void test_finds_registered_script(void **state) {
    (void)state;
    struct kw_script_registry *scripts = kw_script_registry_new();
    struct kw_str text = {0};
    const char *sha1 = "E0E1F9FABFC9D4800C877A703B823AC0578FF8DB";
    assert_false(kw_script_registry_find(scripts, sha1, 40, kw_script_registry_sequence(scripts), &text));
    kw_script_registry_register(scripts, "return 1", 8);
    kw_script_registry_register(scripts, "return 1", 8);
    assert_true(kw_script_registry_find(scripts, sha1, 40, kw_script_registry_sequence(scripts), &text));
    assert_string_equal(text.data, "return 1");
    assert_false(kw_script_registry_find(scripts, sha1, 39, kw_script_registry_sequence(scripts), &text));
    kw_script_registry_clear(scripts);
    assert_false(kw_script_registry_find(scripts, sha1, 40, kw_script_registry_sequence(scripts), &text));
    /* A cleared script can be registered again. */
    kw_script_registry_register(scripts, "return 1", 8);
    assert_true(kw_script_registry_find(scripts, sha1, 40, kw_script_registry_sequence(scripts), &text));
    kw_str_deinit(&text);
    kw_script_registry_free(scripts);
}

static void test_unregisters_single_scripts(void **state) {
    (void)state;
    enum { COUNT = 20000 }; /* so that many share a bucket */
    struct kw_script_registry *scripts = kw_script_registry_new();
    struct kw_str text = {0};
    char line[32], sha1[KW_SHA1_HEX + 1];
    for (int round = 0; round < 2; round++) {
        for (int n = 0; n < COUNT; n++)
            kw_script_registry_register(scripts, line, (size_t)snprintf(line, sizeof(line), "return %d", n));
        for (int n = 0; n < COUNT; n += 3)
            kw_script_registry_unregister(scripts, line, (size_t)snprintf(line, sizeof(line), "return %d", n));
        kw_script_registry_unregister(scripts, "return 'nobody'", 15);
        for (int n = 0; n < COUNT; n++) {
            kw_digest_sha1_hex(line, (size_t)snprintf(line, sizeof(line), "return %d", n), sha1);
            assert_int_equal(
                kw_script_registry_find(scripts, sha1, KW_SHA1_HEX, kw_script_registry_sequence(scripts), &text),
                n % 3 != 0);
        }
    }
    kw_str_deinit(&text);
    kw_script_registry_free(scripts);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_finds_registered_script),
        cmocka_unit_test(test_unregisters_single_scripts),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
