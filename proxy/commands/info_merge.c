/*
 * Merges INFO output. A field's name selects the rule that combines two values. Lists such as "a=1,b=2" are merged
 * entry by entry. Non-numeric values come from the first server.
 */
#include "proxy/commands/info_merge.h"

#include <ctype.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/nodes/node_info.h"

enum combine {
    NO_RULE, /* MAX for a number; in a list, the name of each entry selects its rule */
    SUM,     /* ignores the sentinel -1 */
    LIMIT,   /* the sum, but 0 (unlimited) if any shard has 0 */
    MAX,
    MIN,
    FIRST,
    SAME,  /* empty unless all shards agree */
    WORST, /* any value other than "ok" or "none" wins */
};

struct kw_info_line {
    bool header; /* a line such as "# Memory"; `name` is "Memory" */
    char *name;  /* owned */
    enum combine rule;
    struct kw_str value;
};

/*
 * The first matching rule applies. A pattern can start or end with a wildcard. Fields without a rule take the maximum:
 * unlike a sum, it is a value that some shard really has, which suits flags, versions, settings, ratios and timestamps.
 */
static const struct {
    const char *pattern;
    enum combine combine;
} rules[] = {
    /* Identity and configuration. */
    {"module", FIRST},
    {"listener0", FIRST},
    {"port", FIRST},
    {"*_version", FIRST},
    {"*_id", FIRST},
    {"*_git_*", FIRST},
    {"master_replid*", FIRST},
    {"second_repl_offset", FIRST},
    {"lru_clock", FIRST},
    {"availability_zone", SAME},
    {"maxmemory", LIMIT},
    {"total_system_memory", MAX},
    {"engines_count", MAX},
    {"tracking_total_prefixes", MAX},

    /* A guarantee is only as strong as on the weakest shard. */
    {"*_status", WORST},
    {"paused_reason", WORST},
    {"paused_actions", WORST},
    {"aof_enabled", MIN},
    {"rdb_last_save_time", MIN},
    {"min_slaves_good_slaves", MIN},
    {"*_expires_in_seconds", MIN},

    /* Exceptions to the sums below. */
    {"latency_percentiles_*", MAX},
    {"*_max", MAX},
    {"*_max_*", MAX},
    {"*_perc", MAX},
    {"*_ratio", MAX},
    {"*_peak_time", MAX},
    {"*_age", MAX},
    {"*_duration_usec", MAX},

    /* Keys and operations. */
    {"db*", SUM},
    {"total_*", SUM},
    {"*_total", SUM},
    {"*_total_*", SUM},
    {"*_count", SUM},
    {"*_cnt", SUM},
    {"*_sum", SUM},
    {"*_processed", SUM},
    {"*_hits", SUM},
    {"*_misses", SUM},
    {"*_keys", SUM},
    {"*_keys_*", SUM},
    {"*_objects", SUM},
    {"expired_*", SUM},
    {"evicted_*", SUM},
    {"instantaneous_*", SUM},
    {"sync_*", SUM},
    {"eventloop_cycles*", SUM},
    {"io_thread_*", SUM},
    {"acl_access_denied_*", SUM},
    {"reply_buffer_*", SUM},
    {"*_disconnections", SUM},
    {"*_replies", SUM},
    {"*_sanitizations", SUM},
    {"*_sockets", SUM},
    {"*_clients", SUM},
    {"clients_in_timeout_table", SUM},
    {"rdb_changes_since_last_save", SUM},
    {"aof_delayed_fsync", SUM},
    {"aof_pending_bio_fsync", SUM},
    {"expire_cycle_cpu_milliseconds", SUM},
    {"hotkeys-cmd-cpu-time", SUM},

    /* Bytes. */
    {"*used_memory*", SUM},
    {"*memory_overhead", SUM},
    {"mem_*", SUM},
    {"allocator_*", SUM},
    {"*_bytes", SUM},
    {"*_cow_*", SUM},
    {"aof_current_size", SUM},
    {"aof_base_size", SUM},
    {"aof_buffer_length", SUM},
    {"*offset", SUM},
};

static bool matches(const char *pattern, const char *name) {
    bool any_start = pattern[0] == '*';
    pattern += any_start;
    size_t len = strlen(pattern), name_len = strlen(name);
    bool any_end = pattern[len - 1] == '*';
    len -= any_end;
    if (name_len < len) return false;
    if (any_start && any_end) return memmem(name, name_len, pattern, len) != NULL;
    if (any_start) return memcmp(name + name_len - len, pattern, len) == 0;
    return memcmp(name, pattern, len) == 0 && (any_end || name_len == len);
}

static enum combine rule_of(const char *name, size_t len) {
    char text[64];
    snprintf(text, sizeof(text), "%.*s", (int)len, name);
    for (size_t i = 0; i < KW_ARRAY_LEN(rules); i++) {
        if (matches(rules[i].pattern, text)) return rules[i].combine;
    }
    return NO_RULE;
}

/* Returns true for a name such as "slave0" or "listener1". */
static bool is_numbered(const char *name, const char *prefix) {
    return strncmp(name, prefix, strlen(prefix)) == 0 && isdigit((unsigned char)name[strlen(prefix)]);
}

/* Returns true if the set of fields in this section can differ between servers. */
static bool has_dynamic_fields(const char *section) {
    static const char *const dynamic[] = {"Keyspace", "Keysizes", "Latencystats"};
    for (size_t i = 0; i < KW_ARRAY_LEN(dynamic); i++) {
        if (strcasecmp(dynamic[i], section) == 0) return true;
    }
    return false;
}

static bool is_other_database(const char *name) {
    return name[0] == 'd' && name[1] == 'b' && isdigit((unsigned char)name[2]) &&
           (name[2] != '0' || isdigit((unsigned char)name[3]));
}

/* ---- Values. */

struct number {
    long long integer;
    double value;
    int decimals; /* -1 if not a number */
};

/* Parses all of `text` as a number. Allows a trailing %, which is returned in *tail. */
static struct number parse_number(const char *text, size_t len, const char **tail) {
    struct number number = {.decimals = -1};
    size_t at = len && text[0] == '-', digits = at, point = 0;
    for (; at < len && (isdigit((unsigned char)text[at]) || (text[at] == '.' && !point && at > digits)); at++) {
        if (text[at] == '.') point = at;
    }
    *tail = at + 1 == len && text[at] == '%' ? "%" : "";
    if (at == digits || (at < len && !**tail)) return number;
    char copy[64];
    snprintf(copy, sizeof(copy), "%.*s", (int)at, text);
    number.integer = strtoll(copy, NULL, 10);
    number.value = strtod(copy, NULL);
    number.decimals = point ? (int)(at - point - 1) : 0;
    return number;
}

/* Adds with saturation, because a server prints an underflowed counter as a huge unsigned number. */
static long long saturating_add(long long a, long long b) {
    long long out;
    return __builtin_add_overflow(a, b, &out) ? INT64_MAX : out;
}

/* Appends the combination of two numbers. Returns false if either is not a number. */
static bool combine_numbers(struct kw_str *out, enum combine method, const char *a, size_t a_len, const char *b,
                            size_t b_len) {
    const char *tail, *other;
    struct number x = parse_number(a, a_len, &tail), y = parse_number(b, b_len, &other);
    if (x.decimals < 0 || y.decimals < 0) return false;
    bool x_unset = x.integer == -1 && !x.decimals, y_unset = y.integer == -1 && !y.decimals;
    bool adds = (method == SUM || (method == LIMIT && x.integer && y.integer)) && !x_unset && !y_unset;
    bool lowest = method == MIN || method == LIMIT;
    bool take_x = method == FIRST || (lowest ? x.value <= y.value : x.value >= y.value);
    if (!adds) {
        kw_str_append(out, take_x ? a : b, take_x ? a_len : b_len);
    } else if (x.decimals || y.decimals) {
        kw_str_printf(out, "%.*f%s", x.decimals > y.decimals ? x.decimals : y.decimals, x.value + y.value, tail);
    } else {
        kw_str_printf(out, "%lld%s", saturating_add(x.integer, y.integer), tail);
    }
    return true;
}

/* ---- "a=1,b=2" */

struct pair {
    const char *name, *value; /* borrowed */
    size_t name_len, value_len;
};

/* Parses the next pair and advances *text past it. Returns false at the end. */
static bool next_pair(const char **text, struct pair *pair) {
    if (!**text) return false;
    size_t len = strcspn(*text, ","), name = strcspn(*text, "=,");
    size_t skip = name < len;
    *pair = (struct pair){*text, *text + name + skip, name, len - name - skip};
    *text += len + ((*text)[len] == ',');
    return true;
}

static bool find_pair(const char *text, const struct pair *key, struct pair *found) {
    while (next_pair(&text, found)) {
        if (found->name_len == key->name_len && memcmp(found->name, key->name, key->name_len) == 0) return true;
    }
    return false;
}

static double pair_number(const char *text, const char *name) {
    struct pair found, key = {.name = name, .name_len = strlen(name)};
    return find_pair(text, &key, &found) ? strtod(found.value, NULL) : 0;
}

/* Returns the mean TTL, weighted by the number of keys with an expiry. */
static double mean_ttl(const char *a, const char *b) {
    double x = pair_number(a, "expires"), y = pair_number(b, "expires");
    return x + y > 0 ? (x * pair_number(a, "avg_ttl") + y * pair_number(b, "avg_ttl")) / (x + y) : 0;
}

static void append_pair(struct kw_str *out, enum combine method, const struct pair *pair, const char *a,
                        const char *b) {
    struct pair other;
    if (method == NO_RULE) method = rule_of(pair->name, pair->name_len);
    if (out->len) kw_str_append(out, ",", 1);
    kw_str_append(out, pair->name, pair->name_len);
    kw_str_append(out, "=", 1);
    if (pair->name_len == 7 && memcmp(pair->name, "avg_ttl", 7) == 0) {
        kw_str_printf(out, "%.0f", mean_ttl(a, b));
    } else if (!find_pair(b, pair, &other) ||
               !combine_numbers(out, method, pair->value, pair->value_len, other.value, other.value_len)) {
        kw_str_append(out, pair->value, pair->value_len);
    }
}

/* Returns the size of a Keysizes bucket name ("512", "2K"), or -1 for any other name. */
static double bucket_size(const struct pair *pair) {
    static const char units[] = "KMGT";
    if (!isdigit((unsigned char)pair->name[0])) return -1;
    char *end;
    double size = strtod(pair->name, &end);
    const char *unit = *end ? strchr(units, *end) : NULL;
    for (const char *u = units; unit && u <= unit; u++) size *= 1024;
    return size;
}

/* Merges two lists of pairs. A pair that only `b` has is inserted in size order, or appended. */
static void combine_pairs(struct kw_str *out, enum combine method, const char *a, const char *b) {
    struct pair left, right, found;
    const char *rest = b;
    bool more = next_pair(&rest, &right);
    for (const char *at = a; next_pair(&at, &left);) {
        for (; more && bucket_size(&right) < bucket_size(&left); more = next_pair(&rest, &right)) {
            if (!find_pair(a, &right, &found)) append_pair(out, method, &right, a, "");
        }
        append_pair(out, method, &left, a, b);
    }
    for (; more; more = next_pair(&rest, &right)) {
        if (!find_pair(a, &right, &found)) append_pair(out, method, &right, a, "");
    }
}

static void combine(struct kw_info_line *line, const char *value) {
    enum combine method = line->rule;
    const char *current = line->value.data;
    if (method == FIRST || (method == WORST && (strcmp(value, "ok") == 0 || strcmp(value, "none") == 0))) return;
    struct kw_str out = {0};
    kw_str_append_text(&out, "");
    if (method == WORST) {
        kw_str_append_text(&out, value);
    } else if (method == SAME) {
        if (strcmp(current, value) == 0) kw_str_append_text(&out, value);
    } else if (strchr(current, '=') && strchr(value, '=')) {
        combine_pairs(&out, method, current, value);
    } else if (!combine_numbers(&out, method, current, strlen(current), value, strlen(value))) {
        kw_str_append_text(&out, current);
    }
    kw_str_deinit(&line->value);
    line->value = out;
}

/* ---- Lines. */

static void insert(struct kw_info_merge *merge, size_t at, bool header, const char *name, size_t name_len,
                   const char *value, size_t value_len) {
    if (merge->count == merge->cap) {
        merge->cap = merge->cap ? merge->cap * 2 : 256;
        merge->lines = kw_realloc(merge->lines, merge->cap * sizeof(*merge->lines));
    }
    memmove(&merge->lines[at + 1], &merge->lines[at], (merge->count - at) * sizeof(*merge->lines));
    merge->count++;
    struct kw_info_line *line = &merge->lines[at];
    *line =
        (struct kw_info_line){.header = header, .name = kw_strndup(name, name_len), .rule = rule_of(name, name_len)};
    kw_str_append(&line->value, value, value_len);
}

static void line_free(struct kw_info_line *line) {
    kw_free(line->name);
    kw_str_deinit(&line->value);
}

/* Returns the index of the section's header, or merge->count if it is missing. */
static size_t find_section(const struct kw_info_merge *merge, const char *name, size_t len) {
    for (size_t i = 0; i < merge->count; i++) {
        const struct kw_info_line *line = &merge->lines[i];
        if (line->header && strncasecmp(line->name, name, len) == 0 && line->name[len] == '\0') return i;
    }
    return merge->count;
}

/* Returns the index after the last field of the section that starts at `header`. */
static size_t section_end(const struct kw_info_merge *merge, size_t header) {
    size_t at = header + 1;
    while (at < merge->count && !merge->lines[at].header) at++;
    return at;
}

/* Merges a field from a later server. `section` is the index of its header. */
static void merge_field(struct kw_info_merge *merge, size_t section, const char *name, size_t name_len,
                        const char *value, size_t value_len) {
    size_t end = section_end(merge, section);
    for (size_t at = section + 1; at < end; at++) {
        struct kw_info_line *line = &merge->lines[at];
        if (strncmp(line->name, name, name_len) != 0 || line->name[name_len] != '\0') continue;
        char *text = kw_strndup(value, value_len);
        combine(line, text);
        kw_free(text);
        return;
    }
    if (has_dynamic_fields(merge->lines[section].name)) insert(merge, end, false, name, name_len, value, value_len);
}

/* Parses one "name:value" line. `replicas` counts this server's online replicas so far. */
static void parse_field(struct kw_info_merge *merge, size_t section, const char *line, size_t len, unsigned *replicas) {
    const char *colon = memchr(line, ':', len);
    char name[64];
    if (!colon || colon == line) return;
    size_t name_len = (size_t)(colon - line);
    snprintf(name, sizeof(name), "%.*s", (int)name_len, line);
    if ((is_numbered(name, "listener") && strcmp(name, "listener0") != 0) || is_other_database(name)) return;
    const char *value = colon + 1;
    size_t value_len = len - name_len - 1;
    if (is_numbered(name, "slave")) {
        /* WAIT does not count a follower, or a replica that is still synchronizing. */
        if (!memmem(value, value_len, "state=online", strlen("state=online")) || kw_node_info_is_follower(line, len))
            return;
        name_len = (size_t)snprintf(name, sizeof(name), "slave%u", (*replicas)++);
        line = name;
    }
    if (merge->merged == 0) {
        insert(merge, merge->count, false, line, name_len, value, value_len);
    } else if (section < merge->count) {
        merge_field(merge, section, line, name_len, value, value_len);
    }
}

/* Keyway's module is hidden from clients. */
static bool is_keyway_module_line(const char *line, size_t len) {
    static const char *const prefixes[] = {"module:name=keyway,", "keyway_", "latency_percentiles_usec_kw."};
    for (size_t i = 0; i < KW_ARRAY_LEN(prefixes); i++) {
        if (len >= strlen(prefixes[i]) && strncasecmp(line, prefixes[i], strlen(prefixes[i])) == 0) return true;
    }
    return false;
}

/* Keeps at most `count` replicas, so that the result has as many as the shard with the fewest. */
static void limit_replicas(struct kw_info_merge *merge, unsigned count) {
    size_t kept = 0;
    unsigned replicas = 0;
    for (size_t i = 0; i < merge->count; i++) {
        bool is_replica = is_numbered(merge->lines[i].name, "slave");
        if (is_replica && replicas == count) {
            line_free(&merge->lines[i]);
        } else {
            replicas += is_replica;
            merge->lines[kept++] = merge->lines[i];
        }
    }
    merge->count = kept;
    kw_info_merge_set(merge, "connected_slaves", "%u", replicas);
}

void kw_info_merge_add(struct kw_info_merge *merge, const char *text, size_t len) {
    const char *end = text + len;
    size_t section = merge->count;
    unsigned replicas = 0;
    while (text < end) {
        const char *stop = memchr(text, '\n', (size_t)(end - text));
        size_t line = (size_t)((stop ? stop : end) - text);
        size_t trimmed = line && text[line - 1] == '\r' ? line - 1 : line;
        if (trimmed > 2 && text[0] == '#' && !kw_arg_equals((struct kw_arg){text, trimmed}, "# keyway")) {
            if (merge->merged == 0) insert(merge, merge->count, true, text + 2, trimmed - 2, "", 0);
            section = find_section(merge, text + 2, trimmed - 2);
        } else if (text[0] != '#' && !is_keyway_module_line(text, trimmed)) {
            parse_field(merge, section, text, trimmed, &replicas);
        }
        text += line + (stop != NULL);
    }
    limit_replicas(merge, replicas);
    merge->merged++;
}

void kw_info_merge_deinit(struct kw_info_merge *merge) {
    for (size_t i = 0; i < merge->count; i++) line_free(&merge->lines[i]);
    kw_free(merge->lines);
    *merge = (struct kw_info_merge){0};
}

/* ---- Setting values. */

static struct kw_info_line *find_field(const struct kw_info_merge *merge, const char *name, size_t len) {
    for (size_t i = 0; i < merge->count; i++) {
        struct kw_info_line *line = &merge->lines[i];
        if (!line->header && strncmp(line->name, name, len) == 0 && line->name[len] == '\0') return line;
    }
    return NULL;
}

const char *kw_info_merge_get(const struct kw_info_merge *merge, const char *field) {
    const struct kw_info_line *line = find_field(merge, field, strlen(field));
    return line ? line->value.data : NULL;
}

void kw_info_merge_set(struct kw_info_merge *merge, const char *field, const char *fmt, ...) {
    struct kw_info_line *line = find_field(merge, field, strlen(field));
    if (!line) return;
    char text[1024];
    va_list args;
    va_start(args, fmt);
    vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    kw_str_clear(&line->value);
    kw_str_append_text(&line->value, text);
}

void kw_info_merge_set_replica_address(struct kw_info_merge *merge, const char *host, unsigned port) {
    for (size_t i = 0; i < merge->count; i++) {
        struct kw_info_line *line = &merge->lines[i];
        if (!is_numbered(line->name, "slave")) continue;
        const char *rest = strstr(line->value.data, ",state=");
        struct kw_str value = {0};
        kw_str_printf(&value, "ip=%s,port=%u%s", host, port, rest ? rest : "");
        kw_str_deinit(&line->value);
        line->value = value;
    }
}

void kw_info_merge_set_section(struct kw_info_merge *merge, const char *section, const struct kw_str *lines) {
    size_t header = find_section(merge, section, strlen(section));
    if (header == merge->count) return;
    size_t end = section_end(merge, header);
    for (size_t i = header + 1; i < end; i++) line_free(&merge->lines[i]);
    memmove(&merge->lines[header + 1], &merge->lines[end], (merge->count - end) * sizeof(*merge->lines));
    merge->count -= end - header - 1;
    size_t at = header;
    for (const char *text = lines->data; text && *text; text += strcspn(text, "\n"), text += *text == '\n') {
        size_t len = strcspn(text, "\r\n"), name = strcspn(text, ":");
        if (name < len) insert(merge, ++at, false, text, name, text + name + 1, len - name - 1);
    }
}

/* ---- Derived fields. */

static double field_value(const struct kw_info_merge *merge, const char *name) {
    const struct kw_info_line *line = find_field(merge, name, strlen(name));
    return line ? strtod(line->value.data, NULL) : 0;
}

/* Formats a number of bytes as the servers do in *_human fields. */
static void print_human(struct kw_str *out, double bytes) {
    static const char units[] = "BKMGTP";
    size_t unit = 0;
    double value = bytes;
    while (value >= 1024 && unit + 2 < sizeof(units)) {
        value /= 1024;
        unit++;
    }
    kw_str_printf(out, "%.*f%c", unit ? 2 : 0, value, units[unit]);
}

/* Each field is numerator / (denominator - excluded), as a percentage if its name ends with _perc. */
static const struct {
    const char *name, *numerator, *denominator, *excluded;
} quotients[] = {
    {"used_memory_peak_perc", "used_memory", "used_memory_peak", ""},
    {"used_memory_dataset_perc", "used_memory_dataset", "used_memory", "used_memory_startup"},
    {"allocator_frag_ratio", "allocator_active", "allocator_allocated", ""},
    {"allocator_rss_ratio", "allocator_resident", "allocator_active", ""},
    {"rss_overhead_ratio", "used_memory_rss", "allocator_resident", ""},
    {"mem_fragmentation_ratio", "used_memory_rss", "used_memory", ""},
    {"avg_pipeline_length", "avg_pipeline_length_sum", "avg_pipeline_length_cnt", ""},
};

void kw_info_merge_derive(struct kw_info_merge *merge) {
    if (merge->merged < 2) return;
    for (size_t i = 0; i < KW_ARRAY_LEN(quotients); i++) {
        double denominator = field_value(merge, quotients[i].denominator) - field_value(merge, quotients[i].excluded);
        double value = denominator > 0 ? field_value(merge, quotients[i].numerator) / denominator : 0;
        bool percent = strstr(quotients[i].name, "_perc") != NULL;
        kw_info_merge_set(merge, quotients[i].name, percent ? "%.2f%%" : "%.2f", percent ? value * 100 : value);
    }
    for (size_t i = 0; i < merge->count; i++) {
        struct kw_info_line *line = &merge->lines[i];
        const char *end = strstr(line->name, "_human");
        const struct kw_info_line *bytes = end ? find_field(merge, line->name, (size_t)(end - line->name)) : NULL;
        if (line->header || !bytes) continue;
        kw_str_clear(&line->value);
        print_human(&line->value, strtod(bytes->value.data, NULL));
    }
}

/* ---- Output. */

void kw_info_merge_print(const struct kw_info_merge *merge, struct kw_str *out) {
    for (size_t i = 0; i < merge->count; i++) {
        const struct kw_info_line *line = &merge->lines[i];
        if (line->header) {
            kw_str_printf(out, "%s# %s\r\n", out->len ? "\r\n" : "", line->name);
        } else {
            kw_str_printf(out, "%s:%s\r\n", line->name, line->value.data);
        }
    }
}

bool kw_info_has_section(const struct kw_arg *argv, size_t argc, const char *section) {
    for (size_t i = 0; i < argc; i++) {
        if (kw_arg_is(&argv[i], section)) return true;
    }
    return false;
}
