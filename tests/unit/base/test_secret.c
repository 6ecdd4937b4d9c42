/* Secret detection: the name rule must agree with every directive's type, and secret arguments must be located. */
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
#include "meta/settings/settings.h"
#include "proxy/settings/settings.h"

static void assert_agrees(const struct kw_config_row *rows, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (kw_secret_name(rows[i].name, strlen(rows[i].name)) != kw_config_value_is_secret(&rows[i])) {
            fail_msg("%s: its type and its name do not agree on whether it is a secret", rows[i].name);
        }
    }
}

static void test_name_rule_matches_directive_types(void **state KW_UNUSED) {
    assert_agrees(kw_settings_rows, kw_settings_row_count);
    assert_agrees(kw_meta_settings_rows, kw_meta_settings_row_count);
}

/* The directives that Redis 7.0 and Valkey 8 redact, and similar ones that they do not. */
static void test_detects_secret_node_directives(void **state KW_UNUSED) {
    static const char *const secrets[] = {
        "masterauth",        "MasterAuth",  "masteruser",  "primaryauth",
        "tls-key-file-pass", "requirepass", "primaryuser", "tls-client-key-file-pass"};
    static const char *const others[] = {"tls-auth-clients", "aclfile", "save", "tls-key-file", "", "port",
                                         "unixsocket"};
    for (size_t i = 0; i < KW_ARRAY_LEN(secrets); i++) assert_true(kw_secret_name(secrets[i], strlen(secrets[i])));
    for (size_t i = 0; i < KW_ARRAY_LEN(others); i++) assert_false(kw_secret_name(others[i], strlen(others[i])));
}

/* `want` has one character per argument: '*' if it is redacted, and '-' otherwise. */
static void assert_redacted(const char *command, const char *const *argv, const char *want) {
    char got[64] = "";
    size_t secret = 0;
    for (size_t i = 0; argv[i]; i++) {
        struct kw_arg before = {i ? argv[i - 1] : NULL, i ? strlen(argv[i - 1]) : 0};
        if (secret == 0 && i > 0) secret = kw_secret_args(command, &before, i);
        strcat(got, secret ? "*" : "-");
        if (secret) secret--;
    }
    assert_string_equal(got, want);
}

#define ARGV(...) ((const char *const[]){__VA_ARGS__, NULL})

static void test_locates_secret_arguments(void **state KW_UNUSED) {
    assert_redacted("auth", ARGV("AUTH", "u", "p"), "-**");
    assert_redacted("hello", ARGV("HELLO", "3", "AUTH", "u", "p", "SETNAME", "x"), "---**--");
    assert_redacted("config|set", ARGV("CONFIG", "SET", "hz", "1", "masterauth", "p", "port", "2"), "-----*--");
    assert_redacted("config|set", ARGV("CONFIG", "SET", "hz", "requirepass", "port", "2"), "------");
    assert_redacted("config|get", ARGV("CONFIG", "GET", "requirepass", "masterauth"), "----");
    assert_redacted("keyway", ARGV("KEYWAY", "CONFIG", "SET", "requirepass", "p"), "----*");
    assert_redacted("keyway", ARGV("KEYWAY", "ID", "f", "CONFIG", "SET", "requirepass", "p"), "------*");
    assert_redacted("acl|setuser", ARGV("ACL", "SETUSER", "u", "on", ">p"), "--***");
    assert_redacted("acl|dryrun", ARGV("ACL", "DRYRUN", "u", "AUTH", "p", "q"), "----**");
    assert_redacted("eval", ARGV("EVAL", "return 1", "0", "masterauth", "p", "q"), "----*-");
    assert_redacted("fcall", ARGV("FCALL", "password", "0", "x"), "----");
    assert_redacted("get", ARGV("GET", "auth"), "--");
}

/* The slow log checks only commands with these flags for secrets. */
static void test_commands_with_secrets_are_flagged(void **state KW_UNUSED) {
    static const char *const names[] = {"auth",       "hello",  "migrate", "acl|setuser", "acl|dryrun",
                                        "config|set", "keyway", "eval",    "evalsha",     "fcall"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        const struct kw_command *cmd = kw_command_by_full_name(names[i], strlen(names[i]));
        assert_true(cmd->flags & KW_CMD_NOSCRIPT || cmd->acl_categories & KW_ACL_DANGEROUS);
    }
}

static void test_truncates_errors_that_echo_arguments(void **state KW_UNUSED) {
    static const char echo[] = "ERR unknown command 'AUTH', with args beginning with: 'pw' ", plain[] = "WRONGPASS no";
    assert_int_equal(kw_secret_error_len(echo, strlen(echo)), strlen("ERR unknown command 'AUTH'"));
    assert_int_equal(kw_secret_error_len(plain, strlen(plain)), strlen(plain));
}

static void test_masks_logins(void **state KW_UNUSED) {
    static const char *const cases[][2] = {
        {"Invalid 'redis://ann:secret@host:1'.", "Invalid 'redis://***@host:1'."},
        {"Invalid 'redis://ann:sec", "Invalid 'redis://***"},
        {"Invalid 'ann:secret@host:1'.", "Invalid '***@host:1'."},
        {":s@cr'et@host and `bob:secret@[::1]`", "***@host and `***@[::1]`"},
        {"ann:secret@a:1,redis://b:1", "***@a:1,redis://b:1"},
        {"Node 10.0.0.1:6379: +@all is denied for ann@host:1 ", "Node 10.0.0.1:6379: +@all is denied for ann@host:1 "},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        char text[80];
        memcpy(text, cases[i][0], strlen(cases[i][0]) + 1);
        kw_secret_mask_urls(text);
        assert_string_equal(text, cases[i][1]);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_name_rule_matches_directive_types),
        cmocka_unit_test(test_detects_secret_node_directives),
        cmocka_unit_test(test_locates_secret_arguments),
        cmocka_unit_test(test_truncates_errors_that_echo_arguments),
        cmocka_unit_test(test_commands_with_secrets_are_flagged),
        cmocka_unit_test(test_masks_logins),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
