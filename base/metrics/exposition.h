/*
 * Writes Prometheus metrics in OpenMetrics 1.0 or the older 0.0.4 text format. Begin a family, then write each sample's
 * labels followed by its value. Not thread-safe.
 */
#pragma once

#include "base/metrics/histogram.h"
#include "base/str.h"

enum kw_metric_type { KW_COUNTER, KW_GAUGE, KW_HISTOGRAM };

struct kw_exposition {
    struct kw_str *out; /* borrowed */
    bool open_metrics;
    const char *name;     /* borrowed; the current family */
    struct kw_str labels; /* owned; labels for the next sample */
};

/* A family with one sample and no labels. */
struct kw_metric {
    const char *name;
    enum kw_metric_type type;
    uint64_t value;
    const char *help;
};

/* Begins a family. A counter's name must end in _total. `help` must have no backslash, double quote or newline. */
void kw_exposition_family(struct kw_exposition *e, const char *name, enum kw_metric_type type, const char *help);

/* Adds a label to the next sample. Percent signs and bytes other than printable ASCII are encoded as %XX. */
void kw_exposition_label(struct kw_exposition *e, const char *name, const char *value);
void kw_exposition_label_number(struct kw_exposition *e, const char *name, uint64_t value);

void kw_exposition_value(struct kw_exposition *e, uint64_t value);
void kw_exposition_seconds(struct kw_exposition *e, uint64_t us);
/* Writes a histogram in seconds, with buckets from 32 microseconds to 8 seconds. */
void kw_exposition_histogram(struct kw_exposition *e, const struct kw_histogram *histogram);

void kw_exposition_table(struct kw_exposition *e, const struct kw_metric *rows, size_t count);

/* Finishes the output and frees the memory that `e` owns. */
void kw_exposition_end(struct kw_exposition *e);

/* Appends the metrics that `write` produces as one string in RESP version `resp`. */
void kw_exposition_reply(struct kw_str *out, int resp, void (*write)(void *ctx, struct kw_exposition *e), void *ctx);

/* ---- process-level metrics: CPU, memory, logging and TLS. Thread-safe. ---- */

/* Returns the resident set size, or 0 if /proc cannot be read. */
uint64_t kw_exposition_resident_bytes(void);

/* Writes the metrics common to all Keyway processes. `started_s` is a Unix timestamp. */
void kw_exposition_process(struct kw_exposition *e, const char *program, uint64_t started_s);
