/*
 * Copies values with ordinary commands, for a destination that cannot read the source's DUMP format.
 *
 * Each key is a job that advances in rounds. In a round, a job reads one batch from the source, and its handler queues
 * the writes for that batch and the next read. The jobs of a page share their round trips.
 *
 * A key that changes between two batches can be copied incorrectly. The replication stream reports that change, so the
 * key is copied again. Main thread.
 */
#ifndef KW_CLI_IMPORT_REBUILD_H
#define KW_CLI_IMPORT_REBUILD_H

#include "base/str.h"
#include "cli/import/import.h"

enum { KW_REBUILD_BATCH = 1000 }; /* the maximum number of elements in one read */

/* Commands that have not been sent yet, in RESP. */
struct kw_rebuild_queue {
    struct kw_str bytes;
    unsigned count;
};

struct kw_rebuild;
struct kw_rebuild_stream;

/* Handles the reply to a job's last read, which is never an error. The job ends unless the handler reads again. */
typedef void kw_rebuild_handler(struct kw_rebuild *job, const redisReply *reply);

struct kw_rebuild {
    const struct kw_import_key *key; /* borrowed */
    struct kw_rebuild_queue reads, writes;
    kw_rebuild_handler *handler;
    size_t batch;                     /* elements to request in the next read */
    size_t position;                  /* elements copied so far; bytes for a string */
    redisReply *reply;                /* owned; the reply that is being handled */
    redisReply *saved;                /* owned; see kw_rebuild_save_reply() */
    struct kw_rebuild_stream *stream; /* owned; NULL for other types */
    bool has_field_ttls;              /* the source supports HPEXPIRETIME */
    bool abandoned;                   /* a read failed, and the failure has been handled */
    char error[KW_IMPORT_REASON];     /* why the key cannot be written; "" if it can */
};

/*
 * Replaces each key on the destination with the source's value, and reports it to kw_import_record_result().
 * `bytes` is the approximate size of all keys together. The keys are borrowed.
 */
void kw_import_rebuild(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, long long bytes);

/* ---- For handlers. Formats are those of hiredis. */

/* Queues a command for the source. If a round has several, the last one's handler receives the last reply. */
void kw_rebuild_read(struct kw_rebuild *job, kw_rebuild_handler *handler, const char *format, ...);

/* Queues a command for the destination. */
void kw_rebuild_write(struct kw_rebuild *job, const char *format, ...);

/* Starts a command in `queue` with its name and the key. The caller appends `arguments` more bulk strings. */
void kw_rebuild_begin_command(const struct kw_rebuild *job, struct kw_rebuild_queue *queue, const char *name,
                              size_t arguments);

/* Appends every element of `list` to `queue` as a bulk string. */
void kw_rebuild_append_all(struct kw_rebuild_queue *queue, const redisReply *list);

/* Keeps the current reply in `job->saved`, and frees the one that was saved before. */
void kw_rebuild_save_reply(struct kw_rebuild *job);

/* Queues the last step of every value, which copies the key's TTL. */
void kw_rebuild_finish(struct kw_rebuild *job);

/* Queues the first step for a stream. */
void kw_rebuild_stream_start(struct kw_rebuild *job);
void kw_rebuild_stream_free(struct kw_rebuild_stream *stream); /* NULL is allowed */

#endif
