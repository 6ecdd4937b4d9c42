/*
 * Derives the restricted user's rules from serve_table.inc. The node expands @admin and @dangerous, so commands that a
 * newer server adds to them are denied without a change here.
 */
#include "cluster/catalog/client_user.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "base/random.h"
#include "base/resp/command.h"
#include "cluster/catalog/serving.h"

/*
 * Commands with KW_TRAIT_CLIENT_USER are also allowed. They are dangerous only because they can be slow on large data
 * sets. They are forwarded normally, so they work inside MULTI. Every server since 7.0 knows their names.
 */
bool kw_client_user_allows(const struct kw_command *cmd) {
    return KW_LIKELY(!(cmd->acl_categories & (KW_ACL_ADMIN | KW_ACL_DANGEROUS))) || cmd->traits & KW_TRAIT_CLIENT_USER;
}

static char secret[33];

static void generate_secret(void) {
    kw_random_hex(secret, sizeof(secret));
}

const char *kw_client_user_secret(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, generate_secret);
    return secret;
}

void kw_client_user_append_setuser(struct kw_str *out, const char *name, const char *password) {
    const struct kw_serving *row;
    char rule[24];
    size_t count = 0;
    for (size_t n = 0; (row = kw_serving_row(n)); n++) count += (row->traits & KW_TRAIT_CLIENT_USER) != 0;
    kw_resp_command_start(out, count + 1, "ACL SETUSER %s reset on ~* &* +@all -@admin -@dangerous", name);
    for (size_t n = 0; (row = kw_serving_row(n)); n++) {
        if (!(row->traits & KW_TRAIT_CLIENT_USER)) continue;
        snprintf(rule, sizeof(rule), "+%s", row->name);
        kw_str_resp_text(out, rule);
    }
    if (password[0]) {
        kw_str_printf(out, "$%zu\r\n>%s\r\n", strlen(password) + 1, password);
    } else {
        kw_str_resp_text(out, "nopass");
    }
}
