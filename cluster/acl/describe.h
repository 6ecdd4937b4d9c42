/* A user as text: the rules that would make it anew. Passwords appear as digests only. All of these append. Pure. */
#ifndef KW_CLUSTER_ACL_DESCRIBE_H
#define KW_CLUSTER_ACL_DESCRIBE_H

#include "base/str.h"
#include "cluster/acl/user.h"

enum kw_acl_form {
    /* For clients, as the servers behind the proxy would show it. */
    KW_FORM_REDIS_7_0, /* commands are summed up by categories */
    KW_FORM_REDIS_7_2, /* rules as they were given; sanitize-payload unless something else was said */
    KW_FORM_VALKEY_9,  /* the same without that flag */
    /* To be read again. */
    KW_FORM_FILE,   /* an aclfile, which a Redis reads too */
    KW_FORM_CONFIG, /* `requirepass` stands for that setting's password */
    KW_FORM_SHARED, /* and the user's id is said: for the metadata service */
};

/* "ann on #5e88... ~app:* resetchannels -@all +get" */
void kw_user_describe(const struct kw_user *user, enum kw_acl_form form, struct kw_str *out);
/* Its selectors alone. */
void kw_user_describe_rights(const struct kw_user *user, enum kw_acl_form form, struct kw_str *out);
/* The reply to ACL GETUSER, in RESP version `resp`. */
void kw_user_reply(const struct kw_user *user, enum kw_acl_form form, int resp, struct kw_str *out);

#endif
