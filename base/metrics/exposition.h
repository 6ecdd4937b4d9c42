/*
 * Writes metrics as Prometheus reads them: OpenMetrics 1.0, or the older text format 0.0.4. Begin a family, then write
 * its samples, each after its labels. One thread.
 */
#ifndef KW_BASE_METRICS_EXPOSITION_H
#define KW_BASE_METRICS_EXPOSITION_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/metrics/histogram.h"
#include "base/str.h"

enum kw_metric_type { KW_COUNTER, KW_GAUGE, KW_HISTOGRAM };

struct kw_exposition {
    struct kw_str *out; /* borrowed */
    bool open_metrics;
    const char *name;     /* borrowed; of the family that is being written */
    struct kw_str labels; /* own; of the next sample */
};

/* A family with one sample and no labels. */
struct kw_metric {
    const char *name;
    enum kw_metric_type type;
    uint64_t value;
    const char *help;
};

/* The name of a counter ends in _total. `help` has no backslash, double quote or newline. */
void kw_expose_family(struct kw_exposition *e, const char *name, enum kw_metric_type type, const char *help);

/* Gives the next sample a label. Bytes that are not printable ASCII are written as %XX, and so is the percent sign. */
void kw_expose_label(struct kw_exposition *e, const char *name, const char *value);
void kw_expose_label_number(struct kw_exposition *e, const char *name, uint64_t value);

void kw_expose_value(struct kw_exposition *e, uint64_t value);
void kw_expose_seconds(struct kw_exposition *e, uint64_t us);
/* In seconds, with buckets from 32 microseconds to 8 seconds. */
void kw_expose_histogram(struct kw_exposition *e, const struct kw_histogram *histogram);

void kw_expose_table(struct kw_exposition *e, const struct kw_metric *rows, size_t count);

/* Ends the text, and frees what `e` owns. */
void kw_expose_end(struct kw_exposition *e);

#endif
