/* The proxy reports only facts. The wording and the threshold are here. */
#include "cli/inspect/order_advice.h"

#include <string.h>

#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/acl/user.h"

enum { REQUESTS_MIN = 500 }; /* in the last minute; occasional conflicts are normal, and need no remedy */

static const struct cause {
    const char *name, *effect, *remedy;
} causes[] = {
    {"queued", "waited for other batches on the same keys",
     "Give the keys that are used together one hash tag or key family, or spread a hot key over several keys."},
    {"repeated", "had to be read again, because the keys had just changed",
     "Give the keys that are read together one hash tag or key family, or read the hot keys outside of the pipeline."},
    {"alone", "could not join a batch, and took a round trip each in a pipeline",
     "If several callers share the connection, give them a pool. Otherwise, give neighboring keys one hash tag or key "
     "family."},
};

static const struct cause *find_cause(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(causes); i++) {
        if (strcmp(causes[i].name, name) == 0) return &causes[i];
    }
    return NULL;
}

static void append_keys(const redisReply *row, struct kw_str *reason) {
    const redisReply *keys = kw_redis_reply_map_get(row, "keys");
    if (kw_redis_reply_len(keys) == 0) return;
    kw_str_append_text(reason, " Keys: ");
    kw_cli_json_append(reason, kw_cli_json_value(keys)); /* names may have any bytes */
    kw_str_append_text(reason, ".");
}

static void explain(const redisReply *row, const struct cause *cause, struct kw_str *reason) {
    const char *user = kw_redis_reply_map_string(row, "user");
    kw_str_printf(reason, "About %lld '%s' commands of user '%s' (%lld per second) %s.",
                  kw_redis_reply_map_int(row, "requests", 0), kw_redis_reply_map_string(row, "command"), user,
                  kw_redis_reply_map_int(row, "per_second", 0), cause->effect);
    append_keys(row, reason);
    bool is_everyone = strcmp(user, KW_DEFAULT_USER) == 0;
    kw_str_printf(reason, " %s If these clients need no order or atomicity across slots, %s:", cause->remedy,
                  is_everyone ? "give them a user that opts out" : "let their user opt out");
}

static void explain_token(const redisReply *rows, const char *proxy, json_t *list, struct kw_str *text) {
    static const char remedy[] = "Declare all keys in KEYS, or give them one hash tag or key family. See "
                                 "docs/develop/cross-slot.md#undeclared-keys.";
    size_t others = json_array_size(list);
    KW_REDIS_REPLY_FOREACH (row, rows) {
        if (strcmp(kw_redis_reply_map_string(row, "cause"), "token") != 0) continue;
        long long calls = kw_redis_reply_map_int(row, "requests", 0);
        struct kw_str reason = {0};
        kw_str_printf(&reason, "%s took the token in %lld call%s of user '%s' in the last minute.",
                      kw_redis_reply_map_string(row, "command"), calls, KW_CLI_PLURAL(calls),
                      kw_redis_reply_map_string(row, "user"));
        append_keys(row, &reason);
        kw_str_printf(&reason, " %s", remedy);
        if (json_array_size(list) == others)
            kw_cli_format_line(text, "These scripts and functions on proxy %s take turns in the whole cluster:", proxy);
        kw_cli_format_paragraph(text, "- ", kw_arg_of(reason.data));
        json_array_append_new(
            list, kw_cli_json_add(kw_cli_json_map(row), "{so ss}", "reason", kw_json_text(reason.data), "fix", ""));
        kw_str_deinit(&reason);
    }
}

json_t *kw_cli_order_advice_explain(const redisReply *rows, const char *proxy, struct kw_str *text) {
    json_t *list = json_array();
    KW_REDIS_REPLY_FOREACH (row, rows) {
        const struct cause *cause = find_cause(kw_redis_reply_map_string(row, "cause"));
        if (!cause || kw_redis_reply_map_int(row, "requests", 0) < REQUESTS_MIN) continue;
        const char *user = kw_redis_reply_map_string(row, "user");
        struct kw_str reason = {0}, fix = {0};
        explain(row, cause, &reason);
        kw_str_printf(&fix, "ACL SETUSER %s consistency=per-slot", strcmp(user, KW_DEFAULT_USER) == 0 ? "USER" : user);
        if (json_array_size(list) == 0)
            kw_cli_format_line(text, "Strict order delays these commands on proxy %s:", proxy);
        kw_cli_format_paragraph(text, "- ", kw_arg_of(reason.data));
        kw_cli_format_line(text, "    %s", fix.data);
        json_t *object = kw_cli_json_map(row);
        kw_cli_json_add(object, "{so so}", "reason", kw_json_text(reason.data), "fix", kw_json_text(fix.data));
        json_array_append_new(list, object);
        kw_str_deinit(&reason);
        kw_str_deinit(&fix);
    }
    explain_token(rows, proxy, list, text);
    return list;
}
