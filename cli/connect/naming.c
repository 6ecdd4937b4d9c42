/* Applies the mappings of cluster/keyspace/ to the names that keyway-cli reads from the nodes or writes to them. */
#include "cli/connect/naming.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/printable.h"
#include "cli/connect/link.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"

void kw_cli_naming_shorten(struct kw_str *out, const char *name, size_t len, size_t max_len) {
    kw_printable_append(out, (struct kw_arg){name, len < max_len ? len : max_len});
    if (len > max_len) kw_str_append_text(out, "...");
}

void kw_cli_naming_format(struct kw_str *out, const char *name, size_t len, size_t max_len) {
    const struct kw_namespace *space = kw_namespace_of_stored(name, len);
    char *buffer = kw_malloc(len + 1);
    struct kw_arg client_name = space != NULL ? kw_namespace_restore(space, name, len, buffer) : (struct kw_arg){0};
    struct kw_arg shown =
        client_name.data != NULL ? client_name : kw_family_patterns_strip_learned((struct kw_arg){name, len});
    kw_cli_naming_shorten(out, shown.data, shown.len, max_len);
    if (client_name.data != NULL && space->database > 0) kw_str_printf(out, " (database %u)", space->database);
    kw_free(buffer);
}

enum { WORDS_MAX = 24, WHY_SIZE = 200 };

/* Returns `families` with a row of KEYWAY FAMILY LIST appended, or NULL. Frees `families`. */
static struct kw_families *append_row(struct kw_families *families, const redisReply *row, char why[WHY_SIZE]) {
    const char *name = kw_redis_reply_map_string(row, "name"), *pattern = kw_redis_reply_map_string(row, "pattern");
    const char *rules = kw_redis_reply_map_string(row, "options");
    struct kw_arg words[WORDS_MAX] = {{name, strlen(name)}, {pattern, strlen(pattern)}}, rest = {rules, strlen(rules)};
    size_t count = 2;
    while (rest.len > 0 && count < WORDS_MAX) words[count++] = kw_arg_cut(&rest, ' ');
    struct kw_families *longer = kw_family_change_edit(families, words, count, why, WHY_SIZE);
    kw_families_free(families);
    return longer;
}

/* Queries a proxy, because only proxies know these settings in a deployment without the metadata service. */
bool kw_cli_naming_read(struct kw_cli_naming *naming, redisContext *proxy) {
    char why[WHY_SIZE] = "no response";
    redisReply *config = kw_cli_link_command(proxy, "CONFIG GET databases databases-spread");
    redisReply *list = kw_cli_link_command(proxy, "KEYWAY FAMILY LIST");
    *naming = (struct kw_cli_naming){.databases =
                                         (unsigned)strtoul(kw_redis_reply_map_string(config, "databases"), NULL, 10)};
    if (naming->databases > 0 &&
        kw_namespace_parse_spread(kw_redis_reply_map_string(config, "databases-spread"), &naming->spread) &&
        list != NULL && list->type == REDIS_REPLY_ARRAY)
        naming->families = kw_families_new("", why, sizeof(why));
    for (size_t i = 0; i < kw_redis_reply_len(list) && naming->families != NULL; i++)
        naming->families = append_row(naming->families, kw_redis_reply_at(list, i), why);
    if (naming->families != NULL)
        kw_namespace_set_spread(naming->spread);
    else
        kw_report_error("Cannot read the databases and key families from the proxy: %s",
                        kw_cli_link_explain_proxy_error(kw_redis_reply_error(config, kw_redis_reply_error(list, why))));
    freeReplyObject(config);
    freeReplyObject(list);
    return naming->families != NULL;
}

void kw_cli_naming_deinit(struct kw_cli_naming *naming) {
    kw_families_free(naming->families);
    naming->families = NULL;
}

int kw_cli_naming_database(const struct kw_cli_naming *naming, struct kw_arg stored) {
    if (kw_namespace_is_internal(stored.data, stored.len)) return -1;
    return naming->databases > 1 ? (int)kw_namespace_database_of(stored.data, stored.len) : 0;
}

bool kw_cli_naming_store(const struct kw_families *families, struct kw_arg name, struct kw_str *out) {
    if (kw_families_classify(families, name.data, name.len) > KW_FAMILY_TAGGED) return false;
    kw_namespace_append_stored(&(struct kw_namespace){.families = families}, &name, out);
    return true;
}
