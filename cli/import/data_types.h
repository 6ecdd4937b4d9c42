/*
 * Turns a key of the source into commands for the target: one RESTORE, or ordinary commands if the key is large or the
 * target cannot read the source's DUMP format.
 *
 * Each key is a job that advances in rounds (copy_keys.c). In a round, a job reads once from the source, and its
 * handler writes the reply to the target and prepares the next read. Main thread.
 */
#pragma once

#include "base/str.h"
#include "cli/import/job.h"

struct kw_rebuild;

/* Handles the reply to a job's read, which is never an error. The job ends unless the handler reads again. */
typedef void kw_rebuild_handler(struct kw_rebuild *job, const redisReply *reply);

struct kw_rebuild {
    struct kw_import_key *key; /* borrowed; its `reason` is set if it cannot be written */
    struct kw_str read;        /* the next command for the source, in RESP; empty once the key is written */
    kw_rebuild_handler *handler;
    redisReply *reply, *ttl; /* owned; the replies of the current round. `ttl` is an integer while a handler runs. */
    redisReply *saved;       /* owned; the reply of an earlier round that a handler has kept */
    const struct kw_rebuild_type *type;
    struct kw_rebuild_stream *stream; /* owned; may be NULL */
    size_t size;                      /* the key's memory usage in bytes */
    size_t position, length;          /* elements copied so far, and in total if `in_parts`; bytes for a string */
    size_t batch;                     /* elements to request in the next part */
    unsigned repeats;                 /* of the current read */
    uint64_t begun_ms;
    bool reads_twice;    /* `read` has two commands. The first reply goes to `saved`, and may be an error. */
    bool in_parts;       /* the value is read with many short commands */
    bool only_groups;    /* the key is tracked, and only the counters of its groups are copied */
    bool is_stream;      /* or of an unknown type, which may be a newer stream */
    bool has_written;    /* the old copy has been replaced */
    bool has_field_ttls; /* the target may expire fields, so no command can be replayed */
    bool done, spoiled;  /* `spoiled`: it ended because a command could not be replayed on the parts */
};

/* Prepares the first read. Set `key`, `size`, `in_parts` and `only_groups`, and leave the rest zero. */
void kw_rebuild_start(struct kw_rebuild *job);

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
/* Deletes the old copy, unless that has been done. */
void kw_rebuild_replace(struct kw_rebuild *job);
/* Copies the key's TTL, which is the last step for every value. */
void kw_rebuild_finish(struct kw_rebuild *job);

/* Prepares the first read of a stream that is not copied with DUMP. */
void kw_rebuild_stream_start(struct kw_rebuild *job);

/* Handles the reply to XINFO GROUPS. */
kw_rebuild_handler kw_rebuild_group_counters;
