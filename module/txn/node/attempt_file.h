/*
 * The file keyway-<node ID>.attempt in the data directory. It shows the next process which transaction this one may
 * have died in: see parking.c. It is created when a node first repeats a step. Main thread only.
 */
#pragma once

#include <stdint.h>

/* The file, in the host's byte order. */
struct kw_attempt_record {
    int64_t process, primary_since_ms; /* see kw_step_node */
    int64_t last_started;              /* a hash of the transaction whose recorded attempt it started last, or 0 */
};

/* Returns what this process, or else an earlier one, has saved. It is all zeros if that is unknown. */
struct kw_attempt_record kw_attempt_file_load(void);

/* Replaces the record. The first one of each term is always synced. A failure is logged, and deletes the file. */
void kw_attempt_file_save(struct kw_attempt_record record, bool must_sync);
