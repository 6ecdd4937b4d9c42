/* The state of an undo log (undo.h), and what the rules for each data type need in order to add to it. */
#pragma once

#include "module/lib/arena_map.h"
#include "module/txn/step/step.h"

enum {
    KW_UNDO_MAX_BYTES = 32 << 20, /* of the log, before a write */
    KW_UNDO_MAX_RANGE = 100000,   /* the elements that one call may remove from a range */
};

/* A key that the step has written to. */
struct kw_undo_key {
    struct kw_text name;
    struct kw_undo_key *next;
    long long expiry_ms;               /* before the first write: a Unix time, KW_NO_EXPIRY or KW_NO_KEY */
    bool is_whole;                     /* the log replaces the entire value, so later writes need no inverse */
    struct kw_undo_removals *removals; /* NULL unless it is a stream that loses entries at the commit */
    bool has_saved_length;             /* of a string */
    struct kw_undo_counted *counted;   /* NULL unless it is a stream whose oldest entries have been counted */
};

/* A client's call, and one of its keys. */
struct kw_undo_call {
    struct kw_undo *undo;
    struct kw_text_list argv, keys;
    size_t index;            /* of that key in `keys` */
    struct kw_undo_key *key; /* NULL if the call has none */
    struct kw_key_info info; /* of that key, before the call */
};

/* Adds the inverse of the call for one existing key. Returns false if only saving the whole value would do. */
typedef bool kw_undo_save_fn(struct kw_undo_call *call);
/* Runs the call, adds the inverse that follows from its reply, and returns that reply. */
typedef struct kw_text kw_undo_run_fn(struct kw_undo_call *call, unsigned flags);
/* An inverse that is more than one command. */
typedef void kw_undo_inverse_fn(struct kw_undo *undo, struct kw_text_list args);

struct kw_undo {
    struct kw_step *step;
    bool is_active;              /* it has neither been committed nor rolled back */
    bool is_marked;              /* the proxies hold back this step's keyspace notifications */
    bool has_removals;           /* some key has had them */
    bool has_failed;             /* one of its own writes has */
    struct kw_undo_record *last; /* the inverses, newest first */
    size_t bytes;
    struct kw_arena_map keys; /* of kw_undo_key */
    struct kw_undo_key *first_key;
    struct kw_builder messages; /* the frames of the postponed PUBLISH and SPUBLISH calls */

    struct kw_undo_call call; /* the one that was prepared last */
    kw_undo_run_fn *run;      /* NULL if that runs as usual */
};

/* Adds a copy of an inverse command. */
void kw_undo_log_add(struct kw_undo *undo, struct kw_text_list argv);
/* Adds a function, which gets a copy of these arguments. */
void kw_undo_log_add_function(struct kw_undo *undo, kw_undo_inverse_fn *inverse, struct kw_text_list args);
/* Runs the inverses, newest first. Resets `scratch`. */
void kw_undo_log_replay(struct kw_undo *undo);

/* These run one of the log's own commands, without the client's permissions. A write that fails sets `has_failed`. */
struct kw_text kw_undo_log_read(struct kw_undo *undo, struct kw_text_list argv);
void kw_undo_log_write(struct kw_undo *undo, struct kw_text_list argv);
/* Returns the strings in the reply to a read. The list is empty after an error. */
struct kw_text_list kw_undo_log_read_strings(struct kw_undo *undo, struct kw_text_list argv);

static inline struct kw_text kw_undo_log_number(struct kw_undo *undo, long long number) {
    return kw_arena_integer(&undo->step->scratch, number);
}

/* Returns the letter at this position of the command's name, in lowercase. */
static inline char kw_undo_log_name_letter(const struct kw_undo_call *call, size_t at) {
    return (char)(call->argv.items[0].data[at] | ' ');
}

/* Consecutive elements of a list or a sorted set. */
struct kw_undo_range {
    long long first, count;
};

/* Resolves two indexes as LRANGE does. Returns false unless both are integers. */
bool kw_undo_log_parse_range(const struct kw_text bounds[2], long long length, struct kw_undo_range *range);
/* Returns the arguments after the keys of LMPOP, ZMPOP or one of their blocking forms. */
struct kw_text_list kw_undo_log_multi_pop_options(const struct kw_undo_call *call);
