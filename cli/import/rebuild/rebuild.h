/*
 * Turns a key of the source into commands for the target: one RESTORE, or ordinary commands if the key is large or the
 * target cannot read the source's DUMP format.
 *
 * Each key is a job that advances in rounds (copy.c). In a round, a job reads once from the source, and its
 * handler writes the reply to the target and prepares the next read. Main thread.
 */
#pragma once

#include "base/str.h"
#include "cli/import/state/job.h"

enum {
    KW_REBUILD_PART_BYTES = 1024 * 1024, /* the target size of one reply or command */
    KW_REBUILD_PART_ELEMENTS = 2048,
};

struct kw_rebuild;

/* Handles the reply to a job's read, which is never an error. The job ends unless the handler reads again. */
typedef void kw_rebuild_handler(struct kw_rebuild *job, const redisReply *reply);

/* The commands that copy one data type. value.c has the table. */
struct kw_rebuild_type {
    const char *name;
    kw_rebuild_handler *handler;
    const char *read_all, *length; /* formats that take the key */
    const char *scan;              /* NULL if parts are ranges */
    const char *add;
    size_t step; /* reply elements for each element of the value */
};

/* A list that is copied in parts. */
struct kw_rebuild_list {
    long long length;     /* of the original, or KW_IMPORT_UNKNOWN until the next part */
    long long first;      /* the index at which the current read starts */
    long long overlap;    /* elements that it reads on each side of its part */
    long long added;      /* elements that were appended or inserted since the last part */
    bool has_popped_tail; /* since then, so the copy may end with elements that are gone */
};

struct kw_rebuild {
    struct kw_import_key *key;   /* borrowed; its `reason` is set if it cannot be written */
    struct kw_str read;          /* the next commands for the source, in RESP */
    size_t read_count;           /* their number */
    kw_rebuild_handler *handler; /* gets the reply to the last one */
    /* Optional. Builds each read just before it is sent, instead of the handler, until kw_rebuild_finish(). */
    void (*prepare)(struct kw_rebuild *job);
    /*
     * Optional. Handles a command of the stream on the partial copy, and returns false if that must start over. For
     * half of a list move, a push has no element, and the caller writes that of LPUSH.
     */
    bool (*follow)(struct kw_rebuild *job, const struct kw_arg *argv, size_t argc);
    redisReply **earlier; /* owned; the other replies of the current round */
    size_t earlier_count;
    redisReply *reply, *ttl; /* owned; the replies of the current round. `ttl` is an integer while a handler runs. */
    redisReply *saved;       /* owned; the reply of an earlier round that a handler has kept */
    const struct kw_rebuild_type *type;
    struct kw_rebuild_stream *stream; /* owned; may be NULL */
    struct kw_rebuild_board *board;   /* likewise */
    struct kw_import_key *feeder;     /* likewise; another list that moves its elements to the end of this one */
    struct kw_rebuild_list list;
    size_t size;             /* the key's memory usage in bytes */
    size_t position, length; /* elements copied so far, and in total if `in_parts`; bytes for a string */
    size_t batch;            /* elements to request in the next part */
    unsigned repeats;        /* of the current read */
    uint64_t begun_ms;
    bool is_exact;   /* no command has changed the key during the read. Otherwise, only boards and repairs proceed. */
    bool is_retry;   /* an earlier attempt was spoiled */
    bool is_list;    /* and is copied in parts */
    bool in_parts;   /* the value is read with many short commands */
    bool is_repair;  /* the key is tracked, so only a list's gaps or the counters of a stream's groups are copied */
    bool fills_gaps; /* it is the repair of a list */
    struct kw_import_gaps unread; /* the outer parts of the gaps, which this repair leaves for the next */
    bool is_stream;               /* or of an unknown type, which may be a newer stream */
    bool has_written;             /* the old copy has been replaced */
    bool has_field_ttls;          /* the target may expire fields, so no command can be replayed */
    bool done, spoiled;           /* `spoiled`: it ended because a command could not be replayed on the parts */
};

/* Appends a command in the format of hiredis. */
void kw_rebuild_format(struct kw_str *out, const char *format, ...);
/* Appends a command that looks up every `step`th of `elements` in a key, such as HMGET. */
void kw_rebuild_format_lookup(struct kw_str *out, const char *command, struct kw_arg key, const redisReply *elements,
                              size_t step);

/* ---- For handlers */

/* Adds a command in the format of hiredis to the next read. */
void kw_rebuild_read(struct kw_rebuild *job, kw_rebuild_handler *handler, const char *format, ...);
/* Adjusts `batch` after a part of this many bytes. */
void kw_rebuild_adjust_batch(struct kw_rebuild *job, size_t bytes);
/* Writes a command in the format of hiredis to the target. */
void kw_rebuild_write(struct kw_rebuild *job, const char *format, ...);
/* Does the same, and waits for the reply, which is valid until the next call. Returns NULL after an error. */
const redisReply *kw_rebuild_ask(struct kw_rebuild *job, const char *format, ...);
/* Appends a command whose first argument is the name of the copy. */
void kw_rebuild_format_for_copy(struct kw_str *out, const struct kw_rebuild *job, const char *command,
                                const struct kw_arg *argv, size_t argc);
/* Adds the elements with short commands, and advances `position`. Returns the bytes written. */
size_t kw_rebuild_write_elements(struct kw_rebuild *job, const redisReply *list);
/* Ends this attempt to copy in parts. The last attempt reads the value with one command. */
void kw_rebuild_spoil(struct kw_rebuild *job);
/* Deletes the old copy, unless that has been done. */
void kw_rebuild_replace(struct kw_rebuild *job);
/* Copies the key's TTL, which is the last step for every value. */
void kw_rebuild_finish(struct kw_rebuild *job);
