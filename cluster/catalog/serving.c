/* Expands serve_table.inc into an array of struct kw_serving, and derives the restricted user's rules from it. */
#include "cluster/catalog/serving.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "cluster/catalog/client_user.h"

static const struct kw_serving rows[] = {
#define LOCAL(name_, function, when_, traits_)                                                                         \
    {.name = name_,                                                                                                    \
     .how = KW_SERVE_LOCAL,                                                                                            \
     .traits = traits_,                                                                                                \
     .handler = KW_HANDLER_##function,                                                                                 \
     .when = KW_WHEN_##when_},
#define CONTAINER(name_, traits_) {.name = name_, .how = KW_SERVE_LOCAL, .traits = traits_},
#define SHARDS(name_, merge_, traits_)                                                                                 \
    {.name = name_, .how = KW_SERVE_SHARDS, .traits = traits_, .merge = KW_MERGE_##merge_},
#define SPLIT(name_, merge_) {.name = name_, .how = KW_SERVE_SPLIT_##merge_},
#define BLOCKING(name_, timeout_, popped_)                                                                             \
    {.name = name_, .how = KW_SERVE_BLOCKING, .timeout = KW_TIMEOUT_##timeout_, .popped = KW_POPPED_##popped_},
#define FORWARD(name_, to, traits_)    {.name = name_, .how = KW_SERVE_##to, .traits = traits_},
#define REJECTED(name_, traits_, why_) {.name = name_, .how = KW_SERVE_REJECTED, .traits = traits_, .why = why_},
#include "cluster/catalog/serve_table.inc"
};

const struct kw_serving kw_serving_by_keys = {.how = KW_SERVE_KEYS};

const struct kw_serving *kw_serving_row(size_t n) {
    return n < KW_ARRAY_LEN(rows) ? &rows[n] : NULL;
}

const struct kw_serving *kw_serving_find(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (strcmp(rows[i].name, name) == 0) return &rows[i];
    }
    return NULL;
}

/* ---- the restricted user ---- */

/* The node expands @admin and @dangerous, so commands that a newer server adds to them are denied without a change
 * here. */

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
