/*
 * Fuzzes the ACL parser. The first line is a space-separated command and the rest is an ACL file. Parsed users must
 * survive a round trip through the metadata service and give the same result for the command.
 */
#include <stdint.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/acl/check.h"
#include "cluster/acl/users.h"
#include "lua/rewrite/acl_preamble.h"
#include "lua/rewrite/script_plan.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void compare(const struct kw_user *user, const struct kw_user *copy, const struct kw_arg *line) {
    struct kw_str text = {0};
    size_t argc;
    struct kw_arg *argv = kw_user_split_rules(line->data, line->len, &argc);
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    KW_ASSERT(copy && strcmp(user->permissions_sha1, copy->permissions_sha1) == 0);
    if (cmd && kw_command_arity_ok(cmd, argc)) {
        enum kw_denial denial = kw_acl_check_command(user, 0, cmd, argv, argc).denial;
        KW_ASSERT(denial == kw_acl_check_command(copy, 0, cmd, argv, argc).denial);
        KW_ASSERT(!denial || !kw_acl_check_allows_early(user, cmd, argv, argc, argc));
    }
    struct kw_script_facts facts;
    kw_script_facts_init(&facts, *line, false);
    kw_acl_preamble_append(user, 0, &facts, *line, &text);
    KW_ASSERT(!memchr(text.data, '\n', text.len));
    (void)kw_script_plan(
        &(struct kw_script_context){.facts = &facts, .user = user, .args = argv, .key_count = argc, .arg_count = argc});
    kw_script_facts_deinit(&facts);
    kw_acl_format_getuser_reply(user, KW_FORM_REDIS_7_0, 3, &text);
    kw_str_deinit(&text);
    kw_free(argv);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    const char *bytes = (const char *)data, *end = size ? memchr(bytes, '\n', size) : NULL;
    if (!end) return 0;
    struct kw_arg line = {bytes, (size_t)(end - bytes)}, file = {end, size - line.len};
    struct kw_acl_context context = {.requirepass = "word", .all_channels = size % 2, .any_name = size % 3 == 0};
    struct kw_str errors = {0};
    struct kw_users *users = kw_users_parse(&file, "file", &context, &errors);
    struct kw_users *copy = users ? kw_users_copy(users, &context) : NULL;
    for (size_t i = 0; users && i < users->count; i++) {
        compare(users->list[i], kw_users_find_same(copy, users->list[i]), &line);
    }
    char *reply = kw_strndup(line.data, line.len); /* a script can return any error */
    kw_acl_preamble_take_denial(reply, &line.len, &errors);
    kw_free(reply);
    kw_users_unref(users);
    kw_users_unref(copy);
    kw_str_deinit(&errors);
    return 0;
}
