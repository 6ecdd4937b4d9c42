/* Reads users from an aclfile or `user` directives, and writes the aclfile. One invalid rule fails the entire load. */
#include "proxy/acl/file.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/config/config.h"
#include "base/error.h"
#include "base/log.h"
#include "proxy/settings.h"

static struct kw_users *with_requirepass(struct kw_users *users, const struct kw_acl_context *context) {
    if (users && users->default_user->nopass) kw_users_change_default(users, "requirepass", context);
    return users;
}

struct kw_users *kw_users_load(const char *aclfile, const struct kw_acl_context *context, struct kw_str *errors) {
    struct kw_config_error err;
    char *text;
    size_t len;
    int fd = open(aclfile, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0) {
        kw_str_printf(errors, "Error loading ACLs, opening file '%s': %s", aclfile, strerror(errno));
        return NULL;
    }
    int rc = kw_config_read_fd(fd, aclfile, &text, &len, &err);
    close(fd);
    if (rc) {
        kw_str_printf(errors, "Error loading ACLs: %s", err.text);
        return NULL;
    }
    struct kw_users *users = kw_users_parse(&(struct kw_arg){text, len}, aclfile, context, errors);
    if (!users) {
        kw_str_append_text(errors,
                           "WARNING: ACL errors detected, no change to the previously active ACL rules was performed");
    }
    explicit_bzero(text, len);
    kw_free(text);
    return with_requirepass(users, context);
}

bool kw_users_save(const char *aclfile, const struct kw_users *users) {
    struct kw_config_error err;
    struct kw_str text = {0};
    kw_users_describe(users, KW_FORM_FILE, &text);
    int rc = kw_config_save_secret(aclfile, text.data, text.len, &err);
    if (rc) kw_log(KW_LOG_WARNING, "ACL SAVE failed: %s", err.text);
    kw_str_deinit(&text);
    return rc == 0;
}

struct parse_state {
    struct kw_users *users;
    const struct kw_acl_context *context;
    struct kw_str *errors;
};

static int parse_user_line(void *ctx, const struct kw_arg *argv, size_t argc) {
    struct parse_state *parse_state = ctx;
    struct kw_acl_error fault;
    if (kw_acl_has_whitespace(argv[0].data, argv[0].len)) {
        kw_str_append_text(parse_state->errors, "Spaces not allowed in ACL usernames");
        return KW_EINVALID;
    }
    struct kw_user *user = kw_users_add(parse_state->users, &argv[0], parse_state->context);
    if (kw_user_is_default(user)) kw_users_change_default(parse_state->users, "reset", parse_state->context);
    if (kw_user_apply(user, argv + 1, argc - 1, parse_state->context, &fault)) return 0;
    bool safe_to_show = fault.rule.data[0] == '+' || fault.rule.data[0] == '-'; /* anything else may be a password */
    kw_str_printf(parse_state->errors, "Error in user declaration '%s%s%s': %s", user->name, safe_to_show ? " " : "",
                  safe_to_show ? fault.rule.data : "",
                  fault.message ? fault.message : "Unmatched parenthesis in selector definition");
    kw_str_deinit(&fault.rule);
    return KW_EINVALID;
}

struct kw_users *kw_users_configured(const struct kw_settings *settings, const struct kw_acl_context *context,
                                     struct kw_str *errors) {
    if (settings->aclfile[0] && settings->users[0]) {
        kw_str_append_text(errors, "define users either with 'user' lines or in 'aclfile', not both");
        return NULL;
    }
    if (settings->aclfile[0]) return kw_users_load(settings->aclfile, context, errors);
    struct parse_state parse_state = {kw_users_parse(&(struct kw_arg){"", 0}, "", context, errors), context, errors};
    int err = kw_config_table_each(settings->users, parse_user_line, &parse_state);
    if (!err) return with_requirepass(parse_state.users, context);
    if (!errors->len) kw_str_append_text(errors, kw_error_text(err));
    kw_users_unref(parse_state.users);
    return NULL;
}
