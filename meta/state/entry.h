/* A log entry is a checksummed batch of records. The reader treats its input as untrusted. No I/O; thread-safe. */
#pragma once

#include "meta/state/record.h"

/*
 * To build an entry, call begin (which clears `entry`), append encoded records, and call end. That pads to a multiple
 * of 8 bytes for libraft, and fills in the count and checksum. `time_ms` is the leader's wall clock, which is the floor
 * for versions when a service is created or a backup is restored.
 */
void kw_entry_begin(struct kw_str *entry, uint64_t time_ms);
void kw_entry_end(struct kw_str *entry, unsigned record_count);

struct kw_entry_reader {
    const unsigned char *at, *end;
    unsigned left; /* records */
    uint64_t time_ms;
};
/* Returns 0, KW_EPROTOCOL (truncated or corrupt) or KW_EUNKNOWN (newer format). */
int kw_entry_open(struct kw_entry_reader *reader, const void *bytes, size_t len);
/* Reads the next record. Returns 1, 0 at the end, or the error of kw_meta_record_decode. */
int kw_entry_next(struct kw_entry_reader *reader, struct kw_meta_record *out);
/* Returns the first version that can read an entry that failed with KW_EUNKNOWN, or 0 if it is unknown. */
uint32_t kw_entry_since(const void *bytes, size_t len);
