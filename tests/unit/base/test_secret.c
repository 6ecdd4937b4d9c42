/*
 * What is a secret: one rule by name, which agrees with the type of every directive of both programs, and the places of
 * secrets among the arguments of commands.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/config/internal.h"
#include "base/secret.h"
#include "cluster/catalog/command.h"
#include "proxy/settings.h"
#include "raft/settings.h"

static void assert_agrees(const struct kw_config_row *rows, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (kw_secret_name(rows[i].name, strlen(rows[i].name)) != kw_config_is_secret(&rows[i])) {
            fail_msg("%s: its type and its name do not agree on whether it is a secret", rows[i].name);
        }
    }
}

static void test_directives_of_ours(void **state KW_UNUSED) {
    assert_agrees(kw_settings_rows, kw_settings_row_count);
    assert_agrees(kw_meta_settings_rows, kw_meta_settings_row_count);
}

/* Of Redis 7.0 and Valkey 8: those that they hide themselves, and neighbours that are none. */
static void test_directives_of_nodes(void **state KW_UNUSED) {
    static const char *const secrets[] = {
        "masterauth",        "MasterAuth",  "masteruser",  "primaryauth",
        "tls-key-file-pass", "requirepass", "primaryuser", "tls-client-key-file-pass"};
    static const char *const others[] = {"tls-auth-clients", "aclfile", "save", "tls-key-file", "", "port",
                                         "unixsocket"};
    for (size_t i = 0; i < KW_ARRAY_LEN(secrets); i++) assert_true(kw_secret_name(secrets[i], strlen(secrets[i])));
    for (size_t i = 0; i < KW_ARRAY_LEN(others); i++) assert_false(kw_secret_name(others[i], strlen(others[i])));
}

/* The words of a command with a * where one is hidden. */
static void assert_hidden(const char *command, const char *const *words, const char *want) {
    char got[64] = "";
    size_t secret = 0;
    for (size_t i = 0; words[i]; i++) {
        struct kw_arg before = {i ? words[i - 1] : NULL, i ? strlen(words[i - 1]) : 0};
        if (secret == 0 && i > 0) secret = kw_secret_args(command, &before, i);
        strcat(got, secret ? "*" : "-");
        if (secret) secret--;
    }
    assert_string_equal(got, want);
}

#define WORDS(...) ((const char *const[]){__VA_ARGS__, NULL})

static void test_places(void **state KW_UNUSED) {
    assert_hidden("auth", WORDS("AUTH", "u", "p"), "-**");
    assert_hidden("hello", WORDS("HELLO", "3", "AUTH", "u", "p", "SETNAME", "x"), "---**--");
    assert_hidden("config|set", WORDS("CONFIG", "SET", "hz", "1", "masterauth", "p", "port", "2"), "-----*--");
    assert_hidden("config|set", WORDS("CONFIG", "SET", "hz", "requirepass", "port", "2"), "------");
    assert_hidden("config|get", WORDS("CONFIG", "GET", "requirepass", "masterauth"), "----");
    assert_hidden("keyway", WORDS("KEYWAY", "CONFIG", "SET", "requirepass", "p"), "----*");
    assert_hidden("keyway", WORDS("KEYWAY", "ID", "f", "CONFIG", "SET", "requirepass", "p"), "------*");
    assert_hidden("acl|setuser", WORDS("ACL", "SETUSER", "u", "on", ">p"), "--***");
    assert_hidden("acl|dryrun", WORDS("ACL", "DRYRUN", "u", "AUTH", "p", "q"), "----**");
    assert_hidden("eval", WORDS("EVAL", "return 1", "0", "masterauth", "p", "q"), "----*-");
    assert_hidden("fcall", WORDS("FCALL", "password", "0", "x"), "----");
    assert_hidden("get", WORDS("GET", "auth"), "--");
}

/* The slow log asks about commands with these marks only. */
static void test_marks(void **state KW_UNUSED) {
    static const char *const names[] = {"auth",       "hello",  "migrate", "acl|setuser", "acl|dryrun",
                                        "config|set", "keyway", "eval",    "evalsha",     "fcall"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        const struct kw_command *cmd = kw_command_by_full_name(names[i], strlen(names[i]));
        assert_true(cmd->flags & KW_CMD_NOSCRIPT || cmd->acl_categories & KW_ACL_DANGEROUS);
    }
}

static void test_errors_that_repeat(void **state KW_UNUSED) {
    static const char echo[] = "ERR unknown command 'AUTH', with args beginning with: 'pw' ", plain[] = "WRONGPASS no";
    assert_int_equal(kw_secret_error_len(echo, strlen(echo)), strlen("ERR unknown command 'AUTH'"));
    assert_int_equal(kw_secret_error_len(plain, strlen(plain)), strlen(plain));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_directives_of_ours),
        cmocka_unit_test(test_directives_of_nodes),
        cmocka_unit_test(test_places),
        cmocka_unit_test(test_errors_that_repeat),
        cmocka_unit_test(test_marks),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
