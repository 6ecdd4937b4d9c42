/*
 * Appends to a backup log, and locks its directory. The streams' threads may append. Everything else belongs to the
 * main thread.
 */
#pragma once

#include <pthread.h>

#include "cli/backup/log/segment.h"

struct kw_log_writer {
    const char *path; /* borrowed */
    int dir_fd;
    int64_t first_segment;   /* the oldest one at the start */
    int64_t sealed_segment;  /* the newest sealed one, or 0 */
    int64_t sealed_point_ms; /* the last restore point in a sealed segment */
    char log[KW_SEGMENT_LOG_ID_SIZE];

    /* Private. */
    pthread_mutex_t mutex; /* protects the rest */
    json_t *positions;     /* owned */
    int fd;                /* of the open segment, or -1 */
    uint64_t size, opened_ms;
    bool is_listed; /* the directory has been synced since that segment was created */
    int error;      /* errno of the last write, or 0 */
};

/*
 * Creates the directory or continues its log, and seals what a crash has left. Returns false after reporting an error.
 * Call kw_log_writer_close in either case.
 */
bool kw_log_writer_open(struct kw_log_writer *writer, const char *path);
void kw_log_writer_close(struct kw_log_writer *writer);

/* Takes `head`. Returns false, and leaves the log as it was, if the record cannot be written. */
bool kw_log_writer_append(struct kw_log_writer *writer, json_t *head, struct kw_arg body);

/* Returns the errno of the last write, or 0 if it has succeeded. */
int kw_log_writer_error(struct kw_log_writer *writer);

/* Returns a copy of the positions (positions.h) after the last record. */
json_t *kw_log_writer_positions(struct kw_log_writer *writer);

/* Returns the name of the segment that gets the next record. */
struct kw_segment_name kw_log_writer_segment(const struct kw_log_writer *writer);

/*
 * Syncs the open segment, and seals it if it has reached this age. Returns false after reporting an error, which must
 * end the process: the kernel may have dropped the data, so a later sync would prove nothing.
 */
bool kw_log_writer_sync(struct kw_log_writer *writer, unsigned seal_after_ms);
