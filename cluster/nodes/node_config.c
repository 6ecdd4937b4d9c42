/*
 * The previous values of the managed settings are appended to the node's `ignore-warnings` setting, a list in which the
 * server skips unknown words:
 *
 *     keyway:run=1f3a9c2e keyway:cluster-replica-no-failover=no keyway:busy-reply-threshold=5000 ...
 *
 * One atomic CONFIG SET writes this marker and the managed values. CONFIG REWRITE saves both, and a restart without it
 * loses both. A marker with the run ID of an earlier process therefore came from the configuration file.
 *
 * After a restart, the module changes the first setting by itself, and adds only that word (module/server/settings.c).
 */
#include "cluster/nodes/node_config.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/config/config.h"
#include "base/glob.h"
#include "base/secret.h"
#include "cluster/redis_reply.h"

#define MARKER_SETTING "ignore-warnings"
#define MARKER_PREFIX  "keyway:run="

enum { RUN_ID_CHARS = 8, FIELD_SIZE = 64 };

static const struct managed_setting {
    const char *name, *value;
    const char *fallback; /* restored if the marker is missing; NULL: keep the value */
} managed[KW_MANAGED_SETTINGS] = {
    /* An election by gossip would choose a second primary. */
    {"cluster-replica-no-failover", "yes", "no"},
    /* One failed shard must not stop the others. */
    {"cluster-require-full-coverage", "no", NULL},
    /* A replica must not change shards while a failover relies on it. */
    {"cluster-allow-replica-migration", "no", NULL},
    /* A node that runs a long script must reply BUSY before it is considered failed. */
    {"busy-reply-threshold", KW_MANAGED_BUSY_THRESHOLD, "5000"},
};

/* ---- managed settings */

void kw_node_config_query(const char *argv[KW_NODE_CONFIG_QUERY_ARGS]) {
    argv[0] = "CONFIG";
    argv[1] = "GET";
    argv[2] = MARKER_SETTING;
    for (size_t i = 0; i < KW_MANAGED_SETTINGS; i++) argv[3 + i] = managed[i].name;
}

/* Returns NULL if the server does not have the setting. */
static const char *current_value(const redisReply *config, const char *name) {
    return kw_redis_reply_text(kw_redis_reply_map_get(config, name));
}

static const char *find_word(const redisReply *config, const char *prefix) {
    const char *value = current_value(config, MARKER_SETTING);
    return value ? strstr(value, prefix) : NULL;
}

static const char *run_id_of(const char *info) {
    const char *field = strstr(info, "\nrun_id:");
    return field ? field + strlen("\nrun_id:") : "unknown";
}

/* Returns true if the node is managed, but its marker was overwritten. */
static bool lost_marker(const redisReply *config) {
    for (size_t i = 0; i < KW_MANAGED_SETTINGS; i++) {
        const char *value = current_value(config, managed[i].name);
        if (value && strcmp(value, managed[i].value) != 0) return false;
    }
    return !find_word(config, "keyway:");
}

/* Fills plan->saved with the values that the node had before it was managed. */
static void read_saved_values(struct kw_node_config_plan *plan, const redisReply *config) {
    for (size_t i = 0; i < KW_MANAGED_SETTINGS; i++) {
        char field[FIELD_SIZE];
        int field_len = snprintf(field, sizeof(field), "keyway:%s=", managed[i].name);
        const char *found = find_word(config, field);
        const char *value = found ? found + field_len : current_value(config, managed[i].name);
        if (lost_marker(config) && managed[i].fallback) value = managed[i].fallback;
        if (value) snprintf(plan->saved[i], sizeof(plan->saved[i]), "%.*s", (int)strcspn(value, " "), value);
    }
}

static void plan_add(struct kw_node_config_plan *plan, const char *name, const char *value) {
    if (plan->argc == 0) {
        plan->argv[plan->argc++] = "CONFIG";
        plan->argv[plan->argc++] = "SET";
    }
    KW_ASSERT((size_t)plan->argc + 2 <= KW_ARRAY_LEN(plan->argv));
    plan->argv[plan->argc++] = name;
    plan->argv[plan->argc++] = value;
}

void kw_node_config_plan_manage(struct kw_node_config_plan *plan, const char *info, const redisReply *config) {
    const char *ignored = current_value(config, MARKER_SETTING);
    *plan = (struct kw_node_config_plan){0};
    read_saved_values(plan, config);
    for (size_t i = 0; i < KW_MANAGED_SETTINGS; i++) {
        const char *value = current_value(config, managed[i].name);
        if (value && strcmp(value, managed[i].value) != 0) plan_add(plan, managed[i].name, managed[i].value);
    }
    if (!ignored || find_word(config, MARKER_PREFIX)) return;
    kw_str_printf(&plan->marker, "%s%s" MARKER_PREFIX "%.*s", ignored, ignored[0] ? " " : "", RUN_ID_CHARS,
                  lost_marker(config) ? "unknown" : run_id_of(info));
    for (size_t i = 0; i < KW_MANAGED_SETTINGS; i++) {
        kw_str_printf(&plan->marker, " keyway:%s=%s", managed[i].name, plan->saved[i]);
    }
    plan_add(plan, MARKER_SETTING, plan->marker.data);
}

/* The file is unaffected only if the node did not start with the managed values, and has provably not rewritten it. */
static bool is_file_affected(const char *info, const redisReply *config) {
    const char *marker = find_word(config, MARKER_PREFIX);
    if (strstr(info, "\nconfig_file:\r")) return false;
    if (marker && strncmp(marker + strlen(MARKER_PREFIX), run_id_of(info), RUN_ID_CHARS) != 0) return true;
    return lost_marker(config) || strstr(info, "cmdstat_config|rewrite:") || strstr(info, "cmdstat_config|resetstat:");
}

void kw_node_config_plan_restore(struct kw_node_config_plan *plan, const char *info, const redisReply *config) {
    const char *ignored = current_value(config, MARKER_SETTING), *marker = find_word(config, "keyway:");
    *plan = (struct kw_node_config_plan){.file_affected = is_file_affected(info, config)};
    read_saved_values(plan, config);
    for (size_t i = 0; i < KW_MANAGED_SETTINGS; i++) {
        const char *value = current_value(config, managed[i].name);
        /* Keep a value that an operator has changed since. */
        bool unchanged = value && strcmp(value, managed[i].value) == 0;
        if (unchanged && strcmp(value, plan->saved[i]) != 0) plan_add(plan, managed[i].name, plan->saved[i]);
    }
    if (!marker || !ignored) return;
    if (marker > ignored) kw_str_append(&plan->marker, ignored, (size_t)(marker - ignored) - 1);
    plan_add(plan, MARKER_SETTING, plan->marker.len ? plan->marker.data : "");
}

void kw_node_config_plan_deinit(struct kw_node_config_plan *plan) {
    kw_str_deinit(&plan->marker);
}

/* ---- stored settings */

bool kw_node_config_is_progress_key(const void *key, size_t len) {
    return kw_starts_with(key, len, KW_NODE_PROGRESS_PREFIX);
}

/* Copies the next character or alias of a name. Returns how many bytes it consumed. */
static size_t append_canonical(struct kw_str *out, const char *text, size_t len) {
    static const char *const aliases[][2] = {
        {"slave", "replica"}, {"ziplist", "listpack"}, {"lua-time-limit", "busy-reply-threshold"}};
    for (size_t i = 0; i < KW_ARRAY_LEN(aliases); i++) {
        size_t alias_len = strlen(aliases[i][0]);
        if (len < alias_len || strncasecmp(text, aliases[i][0], alias_len) != 0) continue;
        kw_str_append_text(out, aliases[i][1]);
        return alias_len;
    }
    char lower = (char)tolower((unsigned char)text[0]);
    kw_str_append(out, &lower, 1);
    return 1;
}

void kw_node_config_canonical_name(struct kw_str *out, const struct kw_arg *name) {
    kw_str_clear(out);
    for (size_t at = 0; at < name->len;) at += append_canonical(out, name->data + at, name->len - at);
}

bool kw_node_config_is_storable(const struct kw_arg *name) {
    static const char *const per_node[] = {
        "bind*",
        "port",
        "*-port",
        "tls-*",
        "rdma-*",
        "unixsocket*",
        "dir",
        "*file",
        "*name",
        "*announce*",
        "*cpulist",
        "replica-priority",
        "availability-zone",
        "proc-title-template",
        "aof-disable-auto-gc",
        MARKER_SETTING,
    };
    struct kw_str canonical = {0};
    kw_node_config_canonical_name(&canonical, name);
    bool storable = canonical.len > 0 && !kw_secret_name(canonical.data, canonical.len) &&
                    !kw_node_config_is_progress_key(canonical.data, canonical.len);
    for (size_t i = 0; storable && i < KW_ARRAY_LEN(per_node); i++) {
        storable = !kw_glob_match(per_node[i], strlen(per_node[i]), canonical.data, canonical.len, false);
    }
    for (size_t i = 0; storable && i < KW_MANAGED_SETTINGS; i++) {
        storable = strcmp(canonical.data, managed[i].name) != 0;
    }
    kw_str_deinit(&canonical);
    return storable;
}

/* A server that has all ordinary classes prints "A", and then omits every class but "m", even those outside of "A". */
static bool event_flags_match(const char *stored, const char *reported) {
    bool reports_all = strchr(reported, 'A'), stores_all = true;
    for (const char *flag = "g$lshzxetd"; *flag; flag++) stores_all = stores_all && strchr(stored, *flag);
    for (const char *flag = stored; *flag; flag++) {
        bool is_omitted = reports_all && *flag != 'm' && !isupper((unsigned char)*flag);
        if (!is_omitted && !strchr(reported, *flag)) return false;
    }
    for (const char *flag = reported; *flag; flag++) {
        if (!strchr(stored, *flag) && !(*flag == 'A' && stores_all)) return false;
    }
    return true;
}

/* Appends a word as the servers understand it: a size in bytes, a number in one format, or a canonical name. */
static void append_word(struct kw_str *out, struct kw_arg word) {
    struct kw_str name = {0};
    long long bytes;
    char *end;
    kw_node_config_canonical_name(&name, &word);
    double number = strtod(name.data, &end);
    if (kw_config_syntax_parse_bytes(word.data, word.len, &bytes))
        kw_str_printf(out, "%lld.000000 ", bytes);
    else if (end > name.data)
        kw_str_printf(out, "%f%s ", number, number == 0 && *end == '%' ? "" : end);
    else
        kw_str_printf(out, "%s ", name.data);
    kw_str_deinit(&name);
}

/* Appends the canonical words of a value, with a space before and after each. */
static void append_words(struct kw_str *out, const char *value) {
    kw_str_append_text(out, " ");
    for (struct kw_arg rest = kw_arg_of(value); rest.len;) {
        struct kw_arg word = kw_arg_cut(&rest, ' ');
        if (word.len) append_word(out, word);
    }
}

/* Returns true if each group of `size` words in `part` occurs in `whole`. Both come from append_words(). */
static bool has_groups(const struct kw_str *whole, const struct kw_str *part, unsigned size) {
    const char *start = part->data;
    unsigned words = 0;
    for (const char *space = start; (space = strchr(space + 1, ' '));) {
        if (++words % size) continue;
        size_t len = (size_t)(space - start) + 1;
        bool is_default = kw_arg_equals((struct kw_arg){start, len}, " default "); /* the name of no flags */
        if (!is_default && !memmem(whole->data, whole->len, start, len)) return false;
        start = space;
    }
    return true;
}

/* Returns the value that a server substitutes for the stored one, or else the stored one. */
static const char *effective_value(const char *name, const char *stored) {
    long long number;
    if (strcmp(name, "oom-score-adj") == 0 && strcasecmp(stored, "relative") == 0) return "yes";
    if (!kw_config_syntax_parse_bytes(stored, strlen(stored), &number)) return stored;
    if (strcmp(name, "hz") == 0) return number < 1 ? "1" : number > 500 ? "500" : stored;
    return strcmp(name, "repl-backlog-size") == 0 && number < 16384 ? "16384" : stored;
}

bool kw_node_config_matches(const char *name, const char *stored, const char *reported) {
    struct kw_str wanted = {0}, actual = {0};
    bool matches;
    append_words(&wanted, effective_value(name, stored));
    append_words(&actual, reported);
    if (strcmp(name, "notify-keyspace-events") == 0)
        matches = event_flags_match(stored, reported);
    else if (strcmp(name, "client-output-buffer-limit") == 0) /* it may set only some classes of clients */
        matches = has_groups(&actual, &wanted, 4);
    else if (strstr(name, "shutdown-on-")) /* flags in any order */
        matches = has_groups(&actual, &wanted, 1) && has_groups(&wanted, &actual, 1);
    else /* an empty size is 0 */
        matches = strcmp(wanted.data, actual.data) == 0 || (!stored[0] && strcmp(reported, "0") == 0);
    kw_str_deinit(&wanted);
    kw_str_deinit(&actual);
    return matches;
}
