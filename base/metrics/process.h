/* Process-level metrics: CPU, memory, logging and TLS. Thread-safe. */
#ifndef KW_BASE_METRICS_PROCESS_H
#define KW_BASE_METRICS_PROCESS_H

#include <stdint.h>

#include "base/metrics/exposition.h"

/* Returns the resident set size, or 0 if /proc cannot be read. */
uint64_t kw_resident_bytes(void);

/* Writes the metrics common to all Keyway processes. `started_s` is a Unix timestamp. */
void kw_expose_process(struct kw_exposition *e, const char *program, uint64_t started_s);

#endif
