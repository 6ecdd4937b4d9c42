/*
 * Drop-in mode for lock libraries (docs/develop/locks.md): the commands and scripts by which they take, keep and give
 * back locks are carried out in the replicated state, on names that match `lock-prefix`. Replies are those of
 * Redis 7.0.
 *
 * There is one clock. Each record brings the leader's time; the state's clock follows it, never goes back, and stands
 * while nobody leads. So no lease ends early. It began as the wall clock of the first record, so that TIME looks like
 * one.
 *
 * A script that fails keeps what it has written, as in Redis. One that asks for what is not served here, or exceeds its
 * budget, is refused: then nothing was written.
 *
 * Pure and deterministic, as all of raft/state: what a command or a script does must never change within a format
 * level, or members of different versions would differ.
 */
#ifndef KW_RAFT_STATE_EMULATION_EMULATION_H
#define KW_RAFT_STATE_EMULATION_EMULATION_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"
#include "raft/state/state.h"

enum {
    KW_RECIPE_LEVEL = 4,              /* the format level from which there are recipes */
    KW_RECIPE_CONFIRM_LEVEL = 6,      /* the format level from which reading a grant prevents its rollback */
    KW_RECIPE_WORDS_MAX = 1024,       /* of one command */
    KW_RECIPE_BYTES_MAX = 128 * 1024, /* of all its words */
    KW_RECIPE_NAME_MAX = 1024,        /* bytes of a key's name */
    KW_RECIPE_VALUE_MAX = 64 * 1024,  /* bytes of a key's value, and of a script */
    KW_RECIPE_REPLY_MAX = 128 * 1024, /* bytes */
    KW_RECIPE_ANSWERS_MAX = 65536,    /* that are remembered */
    KW_RECIPE_SCRIPTS_MAX = 512,      /* texts; those that were not used for long leave */
    KW_RECIPE_DATABASES = 16,
    KW_RECIPE_LIMITS_LEVEL = 6,     /* the format level from which work is metered and quotas apply */
    KW_RECIPE_WORK_MAX = 4000000,   /* work units of one command (meter.c) */
    KW_RECIPE_BATCH_WORK = 2000000, /* work units after which a log entry starts no more commands */
    KW_RECIPE_USER_MAX = 255,       /* bytes of a user name that identify it for quotas */
    KW_RECIPE_RESERVE_DIVISOR = 8,  /* a command that releases a lock may exceed a quota by this fraction */
};

#define KW_RECIPE_ANSWER_BYTES_MAX (UINT64_C(64) << 20) /* of all cached replies */

/* Storage on the lock prefix, either used or allowed. */
struct kw_recipe_usage {
    uint64_t total_bytes, user_bytes;
};

/* ---- requests: the value of a RECIPE record ---- */

enum kw_recipe_op {
    KW_RECIPE_RUN = 1,       /* a client's command. The result's `version` names the answer (kw_recipe_answer) */
    KW_RECIPE_TAKE_BACK = 2, /* nobody was told of what the request `id` took: it is given back, unless another
                                command has since read or changed any of its keys. `version`: how many keys */
    KW_RECIPE_TICK = 3       /* time goes on, and what is over leaves */
};

struct kw_recipe_request {
    enum kw_recipe_op op;
    uint64_t now_ms; /* the leader's time */
    unsigned db;     /* below KW_RECIPE_DATABASES */
    unsigned char id[KW_REQUEST_ID_SIZE];
    unsigned count;
    struct kw_arg words[KW_RECIPE_WORDS_MAX];
    /* RUN, from KW_RECIPE_LIMITS_LEVEL: the ACL user to charge (borrowed), and the quotas. Empty: no quota applies. */
    struct kw_arg user;
    struct kw_recipe_usage quota;
};

/* Appends the value of the record. */
void kw_recipe_request_write(struct kw_str *out, const struct kw_recipe_request *request);
/* The words point into `bytes`. False: no request, or one that no state would carry out. */
bool kw_recipe_request_read(struct kw_recipe_request *request, const void *bytes, size_t len);

/*
 * Whether the command would change nothing now, such as the poll for a lock that is taken. Its reply is appended to
 * `out` then, and need not go through the log; the caller makes sure that the state is current. In either case,
 * `work` is set to the work units that this trial run used.
 */
bool kw_recipe_look(const struct kw_meta_state *state, const struct kw_recipe_request *request, struct kw_str *out,
                    uint64_t *work);

/* Returns the bytes that count against the total quota. */
uint64_t kw_recipe_stored_bytes(const struct kw_meta_state *state);
/* Returns the bytes of the user who stores the most, or 0. `user` is borrowed until the next change. */
uint64_t kw_recipe_largest_user(const struct kw_meta_state *state, struct kw_arg *user);

/* ---- answers ---- */

struct kw_recipe_answer {
    struct kw_arg reply;    /* RESP2; borrowed until the next change, as all here */
    struct kw_arg messages; /* that it published: RESP bulk strings, a channel and a text in turn */
    unsigned message_count;
    bool took; /* it took something that TAKE_BACK can give back */
};

/* False: it is too long ago. */
bool kw_recipe_answer(const struct kw_meta_state *state, uint64_t version, struct kw_recipe_answer *answer);

/* ---- time ---- */

/* The state's clock; 0: it has not begun. */
uint64_t kw_recipe_clock(const struct kw_meta_state *state);
/* Whether anything there will be over some day, so that the leader lets the clock go on. */
bool kw_recipe_needs_time(const struct kw_meta_state *state);

/* ---- names ---- */

/*
 * Whether a name is on the prefix. `prefixes` is what `lock-prefix` says: words, separated by blanks. One without * ? [
 * stands at the name's beginning or behind anything but a letter, a digit or _, since libraries wrap names: `lock:`
 * matches lock:a, mutex:lock:a and latch:{lock:a}, but not block:a. One with such signs is a pattern for the whole
 * name.
 */
bool kw_recipe_name_matches(const struct kw_arg *prefixes, const struct kw_arg *name);
#define KW_RECIPE_PREFIX_SETTING "lock-prefix" /* in the table of settings of the whole */

/* Whether only RECIPE records may write that table. */
bool kw_recipe_has_table(unsigned table);

#endif
