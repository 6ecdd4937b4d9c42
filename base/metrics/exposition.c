/* Prometheus exposition. The two formats differ only in counter family names, UNIT lines and the final line. */
#include "base/metrics/exposition.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

enum { BUCKET_FIRST = 5, BUCKET_LAST = 23, US = 1000 * 1000 };

static bool ends_with(const char *name, size_t len, const char *end) {
    return len >= strlen(end) && strncmp(name + len - strlen(end), end, strlen(end)) == 0;
}

void kw_expose_family(struct kw_exposition *e, const char *name, enum kw_metric_type type, const char *help) {
    static const char *const types[] = {[KW_COUNTER] = "counter", [KW_GAUGE] = "gauge", [KW_HISTOGRAM] = "histogram"};
    static const char *const units[] = {"seconds", "bytes"};
    size_t len = strlen(name);
    KW_ASSERT((type == KW_COUNTER) == ends_with(name, len, "_total"));
    if (e->open_metrics && type == KW_COUNTER) len -= strlen("_total");
    e->name = name;
    kw_str_printf(e->out, "# HELP %.*s %s\n# TYPE %.*s %s\n", (int)len, name, help, (int)len, name, types[type]);
    for (size_t i = 0; e->open_metrics && i < KW_ARRAY_LEN(units); i++) {
        if (ends_with(name, len, units[i])) kw_str_printf(e->out, "# UNIT %.*s %s\n", (int)len, name, units[i]);
    }
}

void kw_expose_label(struct kw_exposition *e, const char *name, const char *value) {
    kw_str_printf(&e->labels, "%s%s=\"", e->labels.len ? "," : "", name);
    for (const unsigned char *at = (const unsigned char *)value; *at; at++) {
        if (*at == '"' || *at == '\\') kw_str_append_text(&e->labels, "\\");
        if (*at < ' ' || *at > '~' || *at == '%') {
            kw_str_printf(&e->labels, "%%%02X", *at);
        } else {
            kw_str_append(&e->labels, at, 1);
        }
    }
    kw_str_append_text(&e->labels, "\"");
}

void kw_expose_label_number(struct kw_exposition *e, const char *name, uint64_t value) {
    char text[24];
    snprintf(text, sizeof(text), "%" PRIu64, value);
    kw_expose_label(e, name, text);
}

static void put_name(struct kw_exposition *e, const char *suffix) {
    kw_str_printf(e->out, "%s%s", e->name, suffix);
    if (e->labels.len) kw_str_printf(e->out, "{%s}", e->labels.data);
}

static void put_count(struct kw_exposition *e, const char *suffix, uint64_t value) {
    put_name(e, suffix);
    kw_str_printf(e->out, " %" PRIu64 "\n", value);
}

static void put_seconds(struct kw_exposition *e, const char *suffix, uint64_t us) {
    put_name(e, suffix);
    kw_str_printf(e->out, " %" PRIu64 ".%06" PRIu64 "\n", us / US, us % US);
}

static void put_bucket(struct kw_exposition *e, const char *bound, uint64_t count) {
    kw_str_printf(e->out, "%s_bucket{%s%sle=\"%s\"} %" PRIu64 "\n", e->name, e->labels.len ? e->labels.data : "",
                  e->labels.len ? "," : "", bound, count);
}

void kw_expose_value(struct kw_exposition *e, uint64_t value) {
    put_count(e, "", value);
    kw_str_clear(&e->labels);
}

void kw_expose_seconds(struct kw_exposition *e, uint64_t us) {
    put_seconds(e, "", us);
    kw_str_clear(&e->labels);
}

void kw_expose_histogram(struct kw_exposition *e, const struct kw_histogram *histogram) {
    uint64_t count = 0;
    for (unsigned i = 0; i < KW_HISTOGRAM_BUCKETS; i++) {
        char bound[24];
        count += histogram->counts[i];
        if (i < BUCKET_FIRST || i > BUCKET_LAST) continue;
        snprintf(bound, sizeof(bound), "%.7g", (double)(1U << i) / US);
        put_bucket(e, bound, count);
    }
    put_bucket(e, "+Inf", count);
    put_count(e, "_count", count);
    put_seconds(e, "_sum", histogram->sum_us);
    kw_str_clear(&e->labels);
}

void kw_expose_table(struct kw_exposition *e, const struct kw_metric *rows, size_t count) {
    for (size_t i = 0; i < count; i++) {
        kw_expose_family(e, rows[i].name, rows[i].type, rows[i].help);
        kw_expose_value(e, rows[i].value);
    }
}

void kw_expose_end(struct kw_exposition *e) {
    if (e->open_metrics) kw_str_append_text(e->out, "# EOF\n");
    kw_str_deinit(&e->labels);
}
