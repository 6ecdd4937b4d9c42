/*
 * Prometheus exposition, and the metrics that every Keyway process has. The two formats differ only in counter family
 * names, UNIT lines and the final line.
 */
#include "base/metrics/exposition.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/file.h"
#include "base/log.h"
#include "base/tls/tls.h"
#include "base/version.h"

enum { BUCKET_FIRST = 5, BUCKET_LAST = 23, US = 1000 * 1000 };

static bool ends_with(const char *name, size_t len, const char *end) {
    return len >= strlen(end) && strncmp(name + len - strlen(end), end, strlen(end)) == 0;
}

void kw_exposition_family(struct kw_exposition *e, const char *name, enum kw_metric_type type, const char *help) {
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

void kw_exposition_label(struct kw_exposition *e, const char *name, const char *value) {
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

void kw_exposition_label_number(struct kw_exposition *e, const char *name, uint64_t value) {
    char text[24];
    snprintf(text, sizeof(text), "%" PRIu64, value);
    kw_exposition_label(e, name, text);
}

static void put_name(struct kw_exposition *e, const char *suffix) {
    KW_ASSERT(e->name); /* a sample belongs to a metric family */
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

void kw_exposition_value(struct kw_exposition *e, uint64_t value) {
    put_count(e, "", value);
    kw_str_clear(&e->labels);
}

void kw_exposition_seconds(struct kw_exposition *e, uint64_t us) {
    put_seconds(e, "", us);
    kw_str_clear(&e->labels);
}

void kw_exposition_histogram(struct kw_exposition *e, const struct kw_histogram *histogram) {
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

void kw_exposition_table(struct kw_exposition *e, const struct kw_metric *rows, size_t count) {
    for (size_t i = 0; i < count; i++) {
        kw_exposition_family(e, rows[i].name, rows[i].type, rows[i].help);
        kw_exposition_value(e, rows[i].value);
    }
}

void kw_exposition_end(struct kw_exposition *e) {
    if (e->open_metrics) kw_str_append_text(e->out, "# EOF\n");
    kw_str_deinit(&e->labels);
}

void kw_exposition_reply(struct kw_str *out, int resp, void (*write)(void *ctx, struct kw_exposition *e), void *ctx) {
    struct kw_str text = {0};
    struct kw_exposition e = {.out = &text};
    write(ctx, &e);
    kw_exposition_end(&e);
    kw_str_resp_verbatim(out, resp, text.data, text.len);
    kw_str_deinit(&text);
}

/* ---- process metrics, named as in the Prometheus client libraries ---- */

uint64_t kw_exposition_resident_bytes(void) {
    long pages = 0;
    char text[128];
    (void)kw_file_read_text(AT_FDCWD, "/proc/self/statm", text, sizeof(text));
    if (sscanf(text, "%*s %ld", &pages) != 1) return 0;
    return (uint64_t)(pages * sysconf(_SC_PAGESIZE));
}

static void expose_tls(struct kw_exposition *e) {
    static const char *const outcomes[KW_TLS_OUTCOMES] = {
        [KW_TLS_FULL] = "full", [KW_TLS_RESUMED] = "resumed", [KW_TLS_FAILED] = "failed"};
    struct kw_tls_stats tls = kw_tls_stats();
    const struct {
        const char *name;
        const uint64_t *handshakes;
        int64_t expires_s;
    } roles[] = {{"server", tls.accepted, tls.expiry.server_s}, {"client", tls.opened, tls.expiry.client_s}};
    kw_exposition_family(e, "keyway_tls_handshakes_total", KW_COUNTER,
                         "TLS handshakes by outcome: full, resumed or failed.");
    for (size_t i = 0; tls.enabled && i < KW_ARRAY_LEN(roles); i++) {
        for (size_t outcome = 0; outcome < KW_TLS_OUTCOMES; outcome++) {
            kw_exposition_label(e, "role", roles[i].name);
            kw_exposition_label(e, "outcome", outcomes[outcome]);
            kw_exposition_value(e, roles[i].handshakes[outcome]);
        }
    }
    kw_exposition_family(e, "keyway_tls_certificate_expiry_timestamp_seconds", KW_GAUGE,
                         "Unix time at which this process's certificate, or that of its CA, expires.");
    for (size_t i = 0; i < KW_ARRAY_LEN(roles); i++) {
        if (roles[i].expires_s <= 0) continue;
        kw_exposition_label(e, "role", roles[i].name);
        kw_exposition_value(e, (uint64_t)roles[i].expires_s);
    }
    if (tls.expiry.ca_s > 0) {
        kw_exposition_label(e, "role", "ca");
        kw_exposition_value(e, (uint64_t)tls.expiry.ca_s);
    }
}

void kw_exposition_process(struct kw_exposition *e, const char *program, uint64_t started_s) {
    struct rusage usage = {0};
    struct timeval cpu;
    getrusage(RUSAGE_SELF, &usage);
    timeradd(&usage.ru_utime, &usage.ru_stime, &cpu);
    struct kw_log_counts log = kw_log_counts();
    const struct kw_metric rows[] = {
        {"process_start_time_seconds", KW_GAUGE, started_s, "Unix time at which the process started."},
        {"process_resident_memory_bytes", KW_GAUGE, kw_exposition_resident_bytes(), "Resident memory size."},
        {"keyway_allocated_bytes", KW_GAUGE, kw_alloc_used_bytes(), "Heap memory in use."},
        {"keyway_log_warnings_total", KW_COUNTER, log.warnings, "Warnings logged."},
        {"keyway_log_dropped_lines_total", KW_COUNTER, log.dropped,
         "Log lines dropped by the rate limit or after a write error."},
    };
    kw_exposition_family(e, "keyway_build_info", KW_GAUGE,
                         "Always 1. The labels identify the program and its version.");
    kw_exposition_label(e, "program", program);
    kw_exposition_label(e, "version", kw_version);
    kw_exposition_value(e, 1);
    kw_exposition_family(e, "process_cpu_seconds_total", KW_COUNTER, "User and system CPU time.");
    kw_exposition_seconds(e, (uint64_t)cpu.tv_sec * 1000000 + (uint64_t)cpu.tv_usec);
    kw_exposition_table(e, rows, KW_ARRAY_LEN(rows));
    expose_tls(e);
}
