/*
 * Merges INFO output. A field's name selects the rule that combines two values. Lists such as "a=1,b=2" are merged
 * entry by entry. Non-numeric values come from the first server.
 */
#include "proxy/commands/info_merge.h"

#include <ctype.h>
#include <stdarg.h>
#include <stdckdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "cluster/nodes/node_info.h"

enum { NAME_SIZE = 64 };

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
    size_t name_len;
    enum combine rule;
    struct kw_str value; /* of a header: the lines that replace its fields */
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

/* Copies as much of the text as fits, with a terminator. */
static void copy_text(char out[static NAME_SIZE], struct kw_arg text) {
    size_t len = text.len < NAME_SIZE ? text.len : NAME_SIZE - 1;
    memcpy(out, text.data, len);
    out[len] = '\0';
}

static enum combine find_rule(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rules); i++) {
        if (matches(rules[i].pattern, name)) return rules[i].combine;
    }
    return NO_RULE;
}

/* Every INFO has the same few hundred names, and matching them against the rules would take most of its time. */
static enum combine rule_of(struct kw_arg name) {
    static thread_local struct {
        uint64_t hash;
        enum combine rule;
    } cache[2048];
    uint64_t hash = kw_fnv1a64_bytes(KW_FNV1A64_INIT, name.data, name.len);
    auto entry = &cache[(hash >> 32) % KW_ARRAY_LEN(cache)];
    if (entry->hash != hash) {
        char text[NAME_SIZE];
        copy_text(text, name);
        entry->hash = hash;
        entry->rule = find_rule(text);
    }
    return entry->rule;
}

/* Returns true for a name such as "slave0" or "listener1". */
static bool is_numbered(const char *name, const char *prefix) {
    return strncmp(name, prefix, strlen(prefix)) == 0 && isdigit((unsigned char)name[strlen(prefix)]);
}

/* Returns true if the set of fields in this section can differ between servers. */
static bool has_dynamic_fields(const char *section) {
    return strcasecmp(section, "Keyspace") == 0 || strcasecmp(section, "Keysizes") == 0 ||
           strcasecmp(section, "Latencystats") == 0;
}

static bool is_other_database(const char *name) {
    return is_numbered(name, "db") && (name[2] != '0' || isdigit((unsigned char)name[3]));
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
    char copy[NAME_SIZE];
    copy_text(copy, (struct kw_arg){text, at});
    number.integer = strtoll(copy, NULL, 10);
    number.value = point || number.integer == INT64_MAX ? strtod(copy, NULL) : (double)number.integer;
    number.decimals = point ? (int)(at - point - 1) : 0;
    return number;
}

/* Adds with saturation, because a server prints an underflowed counter as a huge unsigned number. */
static long long saturating_add(long long a, long long b) {
    long long out;
    return ckd_add(&out, a, b) ? INT64_MAX : out;
}

/* Appends the combination of two numbers. Returns false if either is not a number. */
static bool combine_numbers(struct kw_str *out, enum combine method, struct kw_arg a, struct kw_arg b) {
    const char *tail, *other;
    struct number x = parse_number(a.data, a.len, &tail), y = parse_number(b.data, b.len, &other);
    if (x.decimals < 0 || y.decimals < 0) return false;
    bool x_unset = x.integer == -1 && !x.decimals, y_unset = y.integer == -1 && !y.decimals;
    bool adds = (method == SUM || (method == LIMIT && x.integer && y.integer)) && !x_unset && !y_unset;
    bool lowest = method == MIN || method == LIMIT;
    bool take_x = method == FIRST || (lowest ? x.value <= y.value : x.value >= y.value);
    if (!adds) {
        kw_str_append(out, take_x ? a.data : b.data, take_x ? a.len : b.len);
    } else if (x.decimals || y.decimals) {
        kw_str_printf(out, "%.*f%s", x.decimals > y.decimals ? x.decimals : y.decimals, x.value + y.value, tail);
    } else {
        kw_str_printf(out, "%lld%s", saturating_add(x.integer, y.integer), tail);
    }
    return true;
}

/* ---- "a=1,b=2" */

struct pair {
    struct kw_arg name, value; /* borrowed */
};

/* Parses the next pair and advances `list` past it. Returns false at the end. */
static bool next_pair(struct kw_arg *list, struct pair *pair) {
    if (!list->len) return false;
    pair->value = kw_arg_cut(list, ',');
    pair->name = kw_arg_cut(&pair->value, '=');
    return true;
}

/* Returns the value of that name, whose data is NULL if the list has none. */
static struct kw_arg find_value(struct kw_arg list, struct kw_arg name) {
    for (struct pair pair; next_pair(&list, &pair);) {
        if (kw_arg_same(pair.name, name)) return pair.value;
    }
    return (struct kw_arg){0};
}

static double pair_number(struct kw_arg list, const char *name) {
    const char *value = find_value(list, kw_arg_of(name)).data;
    return value ? strtod(value, NULL) : 0;
}

/* Returns the mean TTL, weighted by the number of keys with an expiry. */
static double mean_ttl(struct kw_arg a, struct kw_arg b) {
    double x = pair_number(a, "expires"), y = pair_number(b, "expires");
    return x + y > 0 ? (x * pair_number(a, "avg_ttl") + y * pair_number(b, "avg_ttl")) / (x + y) : 0;
}

static void append_pair(struct kw_str *out, enum combine method, const struct pair *pair, struct kw_arg a,
                        struct kw_arg b) {
    if (method == NO_RULE) method = rule_of(pair->name);
    kw_str_printf(out, "%s%.*s=", out->len ? "," : "", (int)pair->name.len, pair->name.data);
    if (kw_arg_equals(pair->name, "avg_ttl")) {
        kw_str_printf(out, "%.0f", mean_ttl(a, b));
    } else if (!combine_numbers(out, method, pair->value, find_value(b, pair->name))) {
        kw_str_append(out, pair->value.data, pair->value.len);
    }
}

/* Returns the size of a Keysizes bucket name ("512", "2K"), or -1 for any other name. */
static double bucket_size(const struct pair *pair) {
    static const char units[] = "KMGT";
    if (!isdigit((unsigned char)pair->name.data[0])) return -1;
    char *end;
    double size = strtod(pair->name.data, &end);
    const char *unit = *end ? strchr(units, *end) : NULL;
    for (const char *u = units; unit && u <= unit; u++) size *= 1024;
    return size;
}

/* Merges two lists of pairs. A pair that only `b` has is inserted in size order, or appended. */
static void combine_pairs(struct kw_str *out, enum combine method, struct kw_arg a, struct kw_arg b) {
    struct pair left, right;
    struct kw_arg rest = b;
    bool more = next_pair(&rest, &right);
    for (struct kw_arg at = a; next_pair(&at, &left);) {
        for (; more && bucket_size(&right) < bucket_size(&left); more = next_pair(&rest, &right)) {
            if (!find_value(a, right.name).data) append_pair(out, method, &right, a, kw_arg_of(""));
        }
        append_pair(out, method, &left, a, b);
    }
    for (; more; more = next_pair(&rest, &right)) {
        if (!find_value(a, right.name).data) append_pair(out, method, &right, a, kw_arg_of(""));
    }
}

static void combine(struct kw_info_line *line, const char *value) {
    enum combine method = line->rule;
    const char *current = line->value.data;
    if (method == FIRST || (method == WORST && (strcmp(value, "ok") == 0 || strcmp(value, "none") == 0))) return;
    bool adds = (method == SUM || method == LIMIT) && strcmp(value, "0") != 0;
    if (!adds && strcmp(current, value) == 0 && !strchr(value, '=')) return;
    struct kw_str out = {0};
    kw_str_append_text(&out, "");
    if (method == WORST) {
        kw_str_append_text(&out, value);
    } else if (method == SAME) {
        if (strcmp(current, value) == 0) kw_str_append_text(&out, value);
    } else if (strchr(current, '=') && strchr(value, '=')) {
        combine_pairs(&out, method, kw_arg_of(current), kw_arg_of(value));
    } else if (!combine_numbers(&out, method, kw_arg_of(current), kw_arg_of(value))) {
        kw_str_append_text(&out, current);
    }
    kw_str_deinit(&line->value);
    line->value = out;
}

/* ---- Lines. */

static void insert(struct kw_info_merge *merge, size_t at, bool header, struct kw_arg name, struct kw_arg value) {
    if (merge->count == merge->cap) {
        merge->cap = merge->cap ? merge->cap * 2 : 256;
        merge->lines = kw_realloc(merge->lines, merge->cap * sizeof(*merge->lines));
    }
    memmove(&merge->lines[at + 1], &merge->lines[at], (merge->count - at) * sizeof(*merge->lines));
    merge->count++;
    struct kw_info_line *line = &merge->lines[at];
    *line = (struct kw_info_line){
        .header = header, .name = kw_strndup(name.data, name.len), .name_len = name.len, .rule = rule_of(name)};
    kw_str_append(&line->value, value.data, value.len);
}

static void line_free(struct kw_info_line *line) {
    kw_free(line->name);
    kw_str_deinit(&line->value);
}

/* Returns the index of the section's header, or merge->count if it is missing. */
static size_t find_section(const struct kw_info_merge *merge, struct kw_arg name) {
    for (size_t i = 0; i < merge->count; i++) {
        if (merge->lines[i].header && kw_arg_is(&name, merge->lines[i].name)) return i;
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
static void merge_field(struct kw_info_merge *merge, size_t section, struct kw_arg name, struct kw_arg value) {
    size_t end = section_end(merge, section);
    for (size_t at = section + 1; at < end; at++) {
        if (merge->lines[at].name_len != name.len || !kw_arg_equals(name, merge->lines[at].name)) continue;
        char *text = kw_strndup(value.data, value.len);
        combine(&merge->lines[at], text);
        kw_free(text);
        return;
    }
    if (has_dynamic_fields(merge->lines[section].name)) insert(merge, end, false, name, value);
}

/* Parses one "name:value" line. `replicas` counts this server's online replicas so far. */
static void parse_field(struct kw_info_merge *merge, size_t section, struct kw_arg line, unsigned *replicas) {
    struct kw_arg value = line, name = kw_arg_cut(&value, ':');
    char text[NAME_SIZE];
    if (name.len == 0 || name.len == line.len) return;
    copy_text(text, name);
    if ((is_numbered(text, "listener") && strcmp(text, "listener0") != 0) || is_other_database(text)) return;
    /*
     * Replicas are counted but not listed, because clients connect to the listed addresses. A node has only some of the
     * keys. Given the proxy's own address, Nchan concludes that its primary was demoted, and reconnects forever.
     */
    if (is_numbered(text, "slave")) {
        /* WAIT does not count a follower, or a replica that is still synchronizing. */
        if (!memmem(value.data, value.len, "state=online", strlen("state=online"))) return;
        if (kw_node_info_is_follower(line.data, line.len)) return;
        (*replicas)++;
        return;
    }
    if (merge->merged == 0) {
        insert(merge, merge->count, false, name, value);
    } else if (section < merge->count) {
        merge_field(merge, section, name, value);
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

void kw_info_merge_add(struct kw_info_merge *merge, const char *text, size_t len) {
    size_t section = merge->count;
    unsigned replicas = 0;
    for (struct kw_arg rest = {text, len}; rest.len;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (line.len && line.data[line.len - 1] == '\r') line.len--;
        if (line.len > 2 && line.data[0] == '#' && !kw_starts_with(line.data, line.len, "# keyway")) {
            struct kw_arg name = {line.data + 2, line.len - 2};
            if (merge->merged == 0) insert(merge, merge->count, true, name, kw_arg_of(""));
            section = find_section(merge, name);
        } else if (line.data[0] != '#' && !is_keyway_module_line(line.data, line.len)) {
            parse_field(merge, section, line, &replicas);
        }
    }
    if (merge->merged == 0 || replicas < merge->replicas) merge->replicas = replicas;
    kw_info_merge_set(merge, "connected_slaves", "%u", merge->replicas);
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
        if (!line->header && line->name_len == len && memcmp(line->name, name, len) == 0) return line;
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
    kw_str_clear(&line->value);
    va_list args;
    va_start(args, fmt);
    kw_str_vprintf(&line->value, fmt, args);
    va_end(args);
}

void kw_info_merge_set_section(struct kw_info_merge *merge, const char *section, const struct kw_str *lines) {
    size_t header = find_section(merge, kw_arg_of(section));
    if (header == merge->count) return;
    size_t end = section_end(merge, header);
    for (size_t i = header + 1; i < end; i++) line_free(&merge->lines[i]);
    memmove(&merge->lines[header + 1], &merge->lines[end], (merge->count - end) * sizeof(*merge->lines));
    merge->count -= end - header - 1;
    kw_str_set(&merge->lines[header].value, lines->data, lines->len);
}

/* ---- Derived fields. */

static double field_value(const struct kw_info_merge *merge, const char *name) {
    const struct kw_info_line *line = find_field(merge, name, strlen(name));
    return line ? strtod(line->value.data, NULL) : 0;
}

/* Formats a number of bytes as the servers do in *_human fields. */
static void print_human(struct kw_str *out, double value) {
    static const char units[] = "BKMGTP";
    size_t unit = 0;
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
            kw_str_printf(out, "%s# %s\r\n%s", out->len ? "\r\n" : "", line->name, line->value.data);
        } else {
            kw_str_append(out, line->name, line->name_len);
            kw_str_append(out, ":", 1);
            kw_str_append(out, line->value.data, line->value.len);
            kw_str_append(out, "\r\n", 2);
        }
    }
}

bool kw_info_merge_wants_section(const struct kw_arg *argv, size_t argc, const char *section) {
    for (size_t i = 0; i < argc; i++) {
        if (kw_arg_is(&argv[i], section)) return true;
    }
    return false;
}
