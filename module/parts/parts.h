/*
 * Copies a value in parts: reads each part on one node, and applies it on another. Slot migrations, changes of the key
 * families and cross-slot commands all use this. See docs/decisions/0029-copy-in-parts.md.
 *
 * A part is a sequence of steps, each an array of bulk strings. A step is a command without its key, or one of the
 * operations in apply.c. This code reaches the server only through `call`. Main thread only.
 */
#pragma once

#include "module/lib/arena.h"

enum { KW_ELEMENT_COST = 64 }; /* an element takes about as long to copy as this many bytes */

/* A part that is being read or applied. */
typedef struct {
    kw_text (*call)(kw_arena *arena, kw_list argv, unsigned flags); /* returns a reply in RESP2 */
    unsigned flags;
    kw_arena *arena;
    long long now_ms; /* wall clock */
    long long budget; /* the bytes that may still be read. Changes are free, so that the copy catches up. */
    kw_buffer steps;
    kw_text error; /* the first error reply, after which the copy must start over */
    /* Optional. Reads the scores of the members that ZREVRANGE has returned, in binary. Returns false on failure. */
    bool (*read_scores)(kw_text key, kw_list members, double *scores);
} kw_part;

typedef struct {
    uint64_t ms, sequence;
} kw_stream_id;

/* All that is needed to continue with a value that does not change. It starts as all zeros. */
typedef struct {
    uint64_t position; /* the elements or bytes that have been read, or the cursor of a scan */
    uint64_t chunk;    /* the elements to read next, or 0 before the first read */
    kw_stream_id last;
} kw_value_cursor;

/* The progress of one copy. Set the first two members, and clear `arena` at the end. */
typedef struct {
    kw_text name;
    const struct kw_value_type *type;
    kw_value_cursor cursor;
    bool is_complete; /* the steps so far make the copy equal, unless `is_inexact` */
    bool is_inexact;  /* kw_value_follow() has more pending entries to compare */
    bool has_expiring_fields;

    kw_arena arena;
    bool has_ended;
    long long length, free_elements; /* at the last read, and added since */
    uint64_t read_elements;
    kw_buffer last_member; /* of a sorted set or a list: the one before the cursor */
    double last_score;
    long long appended;    /* to the unread end of a list, since the last kw_value_follow() */
    long long search_debt; /* in bytes: searches of a list add to it, and reads pay it off */
    kw_table groups;       /* of a stream */
    long long entries_added;
    kw_stream_id trimmed; /* the copy has no earlier entry */
} kw_value;

/* A keyspace event. It proves a change, but names no element. */
typedef struct {
    kw_text name;
    kw_text steps; /* from kw_value_record() */
} kw_event;

/* A keyspace event of a list, at the moment when it happens. */
typedef struct {
    kw_text name;
    long long length; /* afterward */
    kw_list command;  /* that has caused it, or empty if that is unknown */
    /* Returns elements of the list, or fewer than `count` at its end. An event handler cannot run commands. */
    kw_list (*read)(kw_arena *arena, kw_text key, long long first, long long count);
} kw_list_event;

/* What has happened to a key. A command names elements, but may have failed, or may not have run yet. */
typedef struct {
    const kw_event *events;
    size_t event_count;
    const kw_list *commands;
    size_t command_count;
} kw_changes;

typedef struct kw_value_type {
    const char *name, *length_command;
    const char *events;  /* that it can follow, each with a space after it */
    bool is_scanned;     /* its position is valid in one process only, and starting over is harmless */
    bool needs_commands; /* the module API cannot write it */
    bool (*read)(kw_part *part, kw_value *value); /* copies the next chunk, and returns true at the end */
    bool (*follow)(kw_part *part, kw_value *value, const kw_changes *changes);
    void (*finish)(kw_part *part, kw_value *value); /* optional; runs whenever the copy has reached the end */
} kw_value_type;

/* Returns the key's memory usage in bytes, or 0 if it is missing. The result is exact up to about `limit`. */
long long kw_value_size(kw_part *part, kw_text name, long long limit);
/* Returns NULL if the key is missing, or if only DUMP can read it. */
const kw_value_type *kw_value_type_of(kw_part *part, kw_text name);
/* Adds steps until the value is complete or the budget is spent. They do not include its expiry time. */
void kw_value_read(kw_part *part, kw_value *value);
/* Estimates the share of the value that has been read, from 0 to 1. */
double kw_value_progress(const kw_value *value);
/* Returns true if kw_value_follow() works only after kw_value_record() has seen every event. That is so for a list. */
bool kw_value_needs_records(const kw_value *value);
/* Adds the steps for one event, without using `call`. Returns false if the copy must start over. */
bool kw_value_record(kw_part *part, kw_value *value, const kw_list_event *event);
/* Adds the steps that update what has been copied. Returns false if the copy must start over. */
bool kw_value_follow(kw_part *part, kw_value *value, const kw_changes *changes);

/* Runs a command. A failure sets `error`, and nothing runs after it. */
kw_text kw_part_call(kw_part *part, kw_list argv);
/* Applies untrusted steps to the key `copy`. Sets `error` if one fails, or shows that the copy differs. */
void kw_part_apply(kw_part *part, kw_text copy, kw_text steps);
