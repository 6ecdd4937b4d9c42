/*
 * Copies a value in parts: reads each part on one node, and applies it on another. Slot migrations, changes of the key
 * families and cross-slot commands all use this. See docs/internals/migration.md.
 *
 * A part is a sequence of steps, each an array of bulk strings. A step is a command without its key, or one of the
 * operations in apply.c. This code reaches the server only through `call`. Main thread only.
 */
#pragma once

#include "module/lib/arena.h"
#include "module/lib/arena_map.h"
#include "module/lib/builder.h"

enum { KW_ELEMENT_COST = 64 }; /* an element takes about as long to copy as this many bytes */

/* A part that is being read or applied. */
struct kw_part {
    struct kw_text (*call)(struct kw_arena *arena, struct kw_text_list argv,
                           unsigned flags); /* returns a reply in RESP2 */
    unsigned flags;
    struct kw_arena *arena;
    long long now_ms; /* wall clock */
    long long budget; /* the bytes that may still be read. Changes are free, so that the copy catches up. */
    struct kw_builder steps;
    struct kw_text error; /* the first error reply, after which the copy must start over */
    /* Optional. Reads the scores of the members that ZREVRANGE has returned, in binary. Returns false on failure. */
    bool (*read_scores)(struct kw_text key, struct kw_text_list members, double *scores);
};

struct kw_part_stream_id {
    uint64_t ms, sequence;
};

/* All that is needed to continue with a value that does not change. It starts as all zeros. */
struct kw_part_value_cursor {
    uint64_t position; /* the elements or bytes that have been read, or the cursor of a scan */
    uint64_t chunk;    /* the elements to read next, or 0 before the first read */
    struct kw_part_stream_id last;
};

/* The progress of one copy. Set the first two members, and clear `arena` at the end. */
struct kw_part_value {
    struct kw_text name;
    const struct kw_part_value_type *type;
    struct kw_part_value_cursor cursor;
    bool is_complete; /* the steps so far make the copy equal, unless `is_inexact` */
    bool is_inexact;  /* kw_part_value_follow() has more pending entries to compare */
    bool has_expiring_fields;

    struct kw_arena arena;
    bool has_ended;
    long long length, free_elements; /* at the last read, and added since */
    uint64_t read_elements;
    struct kw_builder last_member; /* of a sorted set or a list: the one before the cursor */
    double last_score;
    long long appended;         /* to the unread end of a list, since the last kw_part_value_follow() */
    long long search_debt;      /* in bytes: searches of a list add to it, and reads pay it off */
    struct kw_arena_map groups; /* of a stream */
    long long entries_added;
    struct kw_part_stream_id trimmed; /* the copy has no earlier entry */
};

/* The state of a copy after a part of a value that keeps changing. */
enum kw_part_progress { KW_PART_LOST, KW_PART_UNFINISHED, KW_PART_CAUGHT_UP };

/* A keyspace event. It proves a change, but names no element. */
struct kw_part_event {
    struct kw_text name;
    struct kw_text steps; /* from kw_part_sequence_record() */
};

/* A keyspace event of a list, at the moment when it happens. */
struct kw_part_list_event {
    struct kw_text name;
    long long length;            /* afterward */
    struct kw_text_list command; /* that has caused it, or empty if that is unknown */
    /* Returns elements of the list, or fewer than `count` at its end. An event handler cannot run commands. */
    struct kw_text_list (*read)(struct kw_arena *arena, struct kw_text key, long long first, long long count);
};

/* What has happened to a key. A command names elements, but may have failed, or may not have run yet. */
struct kw_part_changes {
    const struct kw_part_event *events;
    size_t event_count;
    const struct kw_text_list *commands;
    size_t command_count;
};

struct kw_part_value_type {
    const char *name, *length_command;
    const char *events;  /* that it can follow, each with a space after it */
    bool is_scanned;     /* its position is valid in one process only, and starting over is harmless */
    bool needs_commands; /* the module API cannot write it */
    bool (*read)(struct kw_part *part,
                 struct kw_part_value *value); /* copies the next chunk, and returns true at the end */
    bool (*follow)(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes);
    void (*finish)(struct kw_part *part,
                   struct kw_part_value *value); /* optional; runs whenever the copy has reached the end */
};

/* Returns the key's memory usage in bytes, or 0 if it is missing. The result is exact up to about `limit`. */
long long kw_part_value_size(struct kw_part *part, struct kw_text name, long long limit);
/* Returns NULL if the key is missing, or if only DUMP can read it. */
const struct kw_part_value_type *kw_part_value_type_of(struct kw_part *part, struct kw_text name);
/* Adds steps until the value is complete or the budget is spent. They do not include its expiry time. */
void kw_part_value_read(struct kw_part *part, struct kw_part_value *value);
/* Estimates the share of the value that has been read, from 0 to 1. */
double kw_part_value_progress(const struct kw_part_value *value);
/* Returns true if kw_part_value_follow() works only after kw_part_sequence_record() has seen every event. That is so
 * for a list. */
bool kw_part_sequence_needs_records(const struct kw_part_value *value);
/* Adds the steps for one event, without using `call`. Returns false if the copy must start over. */
bool kw_part_sequence_record(struct kw_part *part, struct kw_part_value *value, const struct kw_part_list_event *event);
/* Adds the steps that update what has been copied. Returns false if the copy must start over. */
bool kw_part_value_follow(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes);

/* Runs a command. A failure sets `error`, and nothing runs after it. */
struct kw_text kw_part_call(struct kw_part *part, struct kw_text_list argv);
/* Applies untrusted steps to the key `copy`. Sets `error` if one fails, or shows that the copy differs. */
void kw_part_apply(struct kw_part *part, struct kw_text copy, struct kw_text steps);
