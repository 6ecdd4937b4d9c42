/* A command that a server would run in the wrong slot is wrapped in a script that declares its keys. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/dispatch/quirk.h"

static const struct kw_command *learn(const char *name) {
    static const struct kw_key_spec pairs = {
        .begin = KW_BEGIN_INDEX, .begin_at = 1, .find = KW_FIND_KEYNUM, .keynum = {0, 1, 2}, .flags = KW_KEY_OW};
    struct kw_command spec = {.name = name,
                              .name_len = (unsigned)strlen(name),
                              .arity = -4,
                              .flags = KW_CMD_WRITE | KW_CMD_MOVABLEKEYS,
                              .key_specs = &pairs,
                              .key_spec_count = 1};
    assert_int_equal(kw_command_registry_learn(&spec), 1);
    return kw_command_lookup(name, strlen(name));
}

static void test_wrapper_declares_every_key(void **state KW_UNUSED) {
    const struct kw_arg argv[] = {{"MSETEX", 6}, {"2", 1}, {"a", 1}, {"1", 1}, {"b", 1}, {"2", 1}, {"NX", 2}};
    const struct kw_command *cmd = learn("msetex");
    assert_true(kw_quirk_script_wrap_wanted(cmd));
    assert_false(kw_quirk_script_wrap_wanted(learn("msetlike")));
    assert_false(kw_quirk_script_wrap_wanted(kw_command_lookup("mset", 4)));
    struct kw_str out = {0};
    kw_quirk_script_wrap_encode(&out, cmd, argv, KW_ARRAY_LEN(argv));
    assert_string_equal(out.data,
                        "*12\r\n$4\r\nEVAL\r\n$41\r\n--keyway\nreturn redis.pcall(unpack(ARGV))\r\n$1\r\n2\r\n"
                        "$1\r\na\r\n$1\r\nb\r\n$6\r\nMSETEX\r\n$1\r\n2\r\n$1\r\na\r\n$1\r\n1\r\n"
                        "$1\r\nb\r\n$1\r\n2\r\n$2\r\nNX\r\n");
    kw_str_deinit(&out);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_wrapper_declares_every_key)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
