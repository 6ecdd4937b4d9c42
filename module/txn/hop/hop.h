/* A hop: the step that runs a transaction's program as far as one node can. */
#pragma once

#include "module/lib/arena_map.h"
#include "module/lib/builder.h"
#include "module/txn/hop/journal.h"
#include "module/txn/hop/merged_scripts.h"
#include "module/txn/hop/point_command.h"
#include "module/txn/step/step.h"

struct kw_hop_key {
    struct kw_text name;
    struct kw_hop_key *next_used;
    enum { KW_KEY_UNTRIED, KW_KEY_AVAILABLE, KW_KEY_UNAVAILABLE } state; /* in this hop */
    bool is_declared, is_watched, is_written;
    struct kw_text detail;                  /* of the transaction's lock; without data if it has none */
    size_t last_use, last_write, last_push; /* positions in the journal, or 0 */
    long long length;                       /* of the list after `last_push` */
    enum kw_point_scope write_scope;        /* of all writes after the position `scope_since` */
    size_t scope_since;
};

/* A free key that a hop has used after many others, and of which it keeps only what is needed to lock it. */
struct kw_hop_brief_key {
    struct kw_hop_brief_key *next;
    uint32_t length;
    bool is_written;
    char name[];
};

struct kw_hop {
    struct kw_step *step;
    void (*finish)(struct kw_hop *h);
    struct kw_text number, max_bytes, database_prefixes;
    int entry_slot;
    const char *obstacle; /* why the first hop cannot take locks, or NULL */

    /* The program. A kind is a letter of enum kw_txn_kind. `sources` alternates digests and texts. */
    struct kw_text kinds;
    struct kw_text_list frames, sources, segments;
    size_t finished;           /* commands */
    struct kw_builder replies; /* theirs */
    size_t script_runs;        /* in this hop */
    bool has_results;          /* some script has finished */
    bool is_storing;           /* it has paused to get what the record needs from the script */
    struct kw_text packed_results;

    struct kw_arena_map keys; /* of kw_hop_key */
    struct kw_hop_key *used, **last_used;
    struct kw_hop_brief_key *brief; /* a list, which may repeat a key */
    struct kw_hop_key *entry, *deadlocked;
    struct kw_builder wanted; /* the names of the keys that it could not use; the next hop starts at the first one */
    bool holds_wanted;

    struct kw_arena_map copies; /* see key_copy.c */
    size_t copy_calls;          /* the script's calls that have run on them */
    struct kw_builder deferred; /* the frames of those that wrote */
    struct kw_text first_copy;  /* the first key whose copy a call has used; without data if there is none */

    struct kw_merged_scripts merged;

    struct {
        bool is_needed;              /* the current command copies a value in parts, so it holds its keys for long */
        struct kw_text source, copy; /* without data unless the coordinator must copy one now */
        long long dumped_bytes;      /* of the values that this hop has copied whole */
    } large;

    struct kw_journal journal;
    long long time_us; /* the last reply to TIME */
    int resp;          /* of the current script's calls */
    bool is_read_only; /* the current script is */
    bool is_forwarded, is_watched, has_full_id;
    bool can_lock;          /* locks can protect the keys that it has written */
    bool has_written;       /* the transaction has changed something, in this hop or before */
    bool is_suspended;      /* the current command cannot make more calls */
    bool is_refused;        /* the step has its reply, and cannot continue */
    struct kw_text failure; /* the error that ends the current command */
};

/* These return true if the step has paused and replied. */
bool kw_hop_start(struct kw_step *s, struct kw_text name);
bool kw_hop_resume(struct kw_hop *h, struct kw_text_list args);

/* Handles a call of the client's script, in the protocol version that the script has chosen. */
void kw_hop_call(struct kw_step *step, struct kw_text_list argv, int resp);

/* Returns true if the server must count this call as a write, after which the script cannot be killed. */
bool kw_hop_call_writes(const struct kw_step *step, const struct kw_server_command *command);

struct kw_hop_key *kw_hop_get_key(struct kw_hop *h, struct kw_text name);
/* Returns true if this hop can use the key. It is then locked when the hop leaves locks behind. */
bool kw_hop_acquire(struct kw_hop *h, struct kw_hop_key *key);
/* Like kw_hop_acquire(), but needs little or no memory once the hop knows many keys. */
bool kw_hop_use(struct kw_hop *h, struct kw_text name, bool writes);
/* Returns true if no command of the program follows the current one. */
bool kw_hop_is_at_last_command(const struct kw_hop *h);
/* Returns false, and suspends the command, if the hop must not write. */
bool kw_hop_prepare_write(struct kw_hop *h, struct kw_text_list keys);
/* A forwarded hop's request has only the unique part of the ID. Call this before anything stores the ID. */
void kw_hop_complete_id(struct kw_hop *h);
/* Returns some of the keys that the current and the following commands declare, in `scratch`. */
struct kw_text_list kw_hop_upcoming_keys(struct kw_hop *h);
/* Ends the step with this status. */
void kw_hop_refuse(struct kw_hop *h, const char *status);
