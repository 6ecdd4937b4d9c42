/*
 * The files of a backup log, and the framing of their records. docs/internals/backup-log.md describes the format.
 *
 * A record is a JSON object, its head, and an optional compressed body. They have separate checksums, so that a reader
 * can skip the bodies. The files are untrusted. Any thread.
 */
#pragma once

#include "base/arg.h"
#include "base/json.h"

enum { KW_SEGMENT_FORMAT = 1, KW_SEGMENT_LOG_ID_SIZE = 21, KW_SEGMENT_FILE_SIZE = 96 };

#define KW_SEGMENT_BASE_PREFIX "base-"

struct kw_segment_name {
    char log[KW_SEGMENT_LOG_ID_SIZE]; /* starts with the time of the log's creation, so newer logs sort last */
    int64_t number;                   /* from 1 */
    bool is_open;                     /* it is being written, and may end with a torn record */
};

struct kw_segment_file {
    char text[KW_SEGMENT_FILE_SIZE];
};

struct kw_segment_file kw_segment_file(struct kw_segment_name name);
/* Returns the name of a base that was requested while this segment was open. `attempt` keeps such names apart. */
struct kw_segment_file kw_segment_base_file(struct kw_segment_name name, const char *shard, uint32_t attempt);
/* Returns the number of that segment if the file is a base of this log, finished or not, and otherwise 0. */
int64_t kw_segment_of_base(const char *log, const char *file);

/* Calls `visit` with each name in the directory. Returns false with errno set. */
bool kw_segment_visit_files(int dir_fd, void (*visit)(void *ctx, const char *file), void *ctx);

struct kw_segment_list {
    struct kw_segment_name *at; /* owned; in order, and without the open copies of sealed segments */
    size_t count;
};

/* Returns false with errno set. */
bool kw_segment_list(int dir_fd, struct kw_segment_list *list);

/* Appends a record. */
void kw_segment_encode(struct kw_str *out, const json_t *head, struct kw_arg body);

struct kw_segment_reader {
    json_t *head;    /* owned; of the current record */
    uint64_t offset; /* of the end of that record */
    uint64_t size;   /* of the file */
    int error;       /* errno if the file could not be read, and otherwise 0 */

    /* Private. */
    int fd;
    uint32_t stored_bytes, plain_bytes;
    uint64_t body_checksum;
};

/* Follows a segment that has been sealed since it was listed. Call kw_segment_close even if `error` is set. */
void kw_segment_open(struct kw_segment_reader *reader, int dir_fd, struct kw_segment_name name);
void kw_segment_close(struct kw_segment_reader *reader);

/* Reads the next head. Returns false at the end of the file, or at a record that is damaged or incomplete. */
bool kw_segment_next(struct kw_segment_reader *reader);

/* Checks the current record's body, and appends its contents to `out` unless that is NULL. False if it is damaged. */
bool kw_segment_read_body(struct kw_segment_reader *reader, struct kw_str *out);

/* ---- The members of a head. A missing or mistyped one reads as "" or 0, and so does a number out of range. */

const char *kw_segment_text(const json_t *head, const char *name);
int64_t kw_segment_number(const json_t *head, const char *name);
bool kw_segment_is(const json_t *head, const char *type);
