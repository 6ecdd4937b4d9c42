/* Formats a user as the ACL rules that recreate it, with passwords as digests. All functions append to `out`. */
#pragma once

#include "base/str.h"
#include "cluster/acl/user.h"

enum kw_acl_form {
    /* For clients: matches the output of the backend servers. */
    KW_FORM_REDIS_7_0, /* commands are summarized by category */
    KW_FORM_REDIS_7_2, /* rules as given; sanitize-payload by default */
    KW_FORM_VALKEY_9,  /* the same, without that flag */
    /* For storage: can be parsed again. */
    KW_FORM_FILE,   /* aclfile syntax, which Redis also accepts */
    KW_FORM_CONFIG, /* the `requirepass` rule replaces that setting's password */
    KW_FORM_SHARED, /* also includes the user ID; for the metadata service */
};

/* "ann on #5e88... ~app:* resetchannels -@all +get" */
void kw_acl_format_user(const struct kw_user *user, enum kw_acl_form form, struct kw_str *out);
/* Appends only the user's selectors. */
void kw_acl_format_selectors(const struct kw_user *user, enum kw_acl_form form, struct kw_str *out);
/* Appends the reply to ACL GETUSER in RESP version `resp`. */
void kw_acl_format_getuser_reply(const struct kw_user *user, enum kw_acl_form form, int resp, struct kw_str *out);
