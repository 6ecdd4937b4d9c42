/* What the kernel knows of this process. Any thread. */
#ifndef KW_BASE_METRICS_PROCESS_H
#define KW_BASE_METRICS_PROCESS_H

#include <stdint.h>

#include "base/metrics/exposition.h"

/* 0 where /proc cannot be read. */
uint64_t kw_resident_bytes(void);

/* Writes the metrics that every Keyway process has. `started_s`: since the Unix epoch. */
void kw_expose_process(struct kw_exposition *e, const char *program, uint64_t started_s);

#endif
