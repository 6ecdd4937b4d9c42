/*
 * Rules for the nodes' user of ordinary clients. See client_user.h. @admin and @dangerous are expanded by the node, so
 * that commands which a newer server adds to them are refused without a change here.
 */
#include "cluster/catalog/client_user.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/resp/command.h"

/*
 * The rules also allow the commands with KW_TRAIT_CLIENT_USER. Such a command is dangerous only to a client that
 * forgets how many keys there are. It is forwarded like any other, so that it works inside MULTI too. Every server
 * since 7.0 knows these names.
 */
bool kw_client_user_may(const struct kw_command *cmd) {
    return KW_LIKELY(!(cmd->acl_categories & (KW_ACL_ADMIN | KW_ACL_DANGEROUS))) || cmd->traits & KW_TRAIT_CLIENT_USER;
}

void kw_client_user_make(struct kw_str *out, const char *name, const char *password) {
    const struct kw_serving *row;
    char word[24];
    size_t count = 0;
    for (size_t n = 0; (row = kw_serving_row(n)); n++) count += (row->traits & KW_TRAIT_CLIENT_USER) != 0;
    kw_resp_command_start(out, count + 1, "ACL SETUSER %s reset on ~* &* +@all -@admin -@dangerous", name);
    for (size_t n = 0; (row = kw_serving_row(n)); n++) {
        if (!(row->traits & KW_TRAIT_CLIENT_USER)) continue;
        snprintf(word, sizeof(word), "+%s", row->name);
        kw_str_resp_text(out, word);
    }
    if (password[0]) {
        kw_str_printf(out, "$%zu\r\n>%s\r\n", strlen(password) + 1, password);
    } else {
        kw_str_resp_text(out, "nopass");
    }
}
