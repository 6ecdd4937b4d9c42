/* The state of a hop: the step that runs a transaction's program as far as one node can. */
#pragma once

#include "module/lib/arena_map.h"
#include "module/lib/builder.h"
#include "module/txn/hop/coroutine.h"
#include "module/txn/hop/hop_key.h"
#include "module/txn/hop/journal.h"
#include "module/txn/hop/merged_scripts.h"
#include "module/txn/step/step.h"
#include "module/txn/undo/undo.h"

enum kw_hop_kind {
    KW_HOP_FIRST,     /* commits, unless the program finishes here and no other shard holds locks for it */
    KW_HOP_LATER,     /* continues a committed transaction at a key that it has locked, or at its record */
    KW_HOP_WATCHED,   /* reads without locks, and only the request's keys, which the coordinator is watching */
    KW_HOP_FORWARDED, /* runs one script without a coordinator, and is undone if that cannot finish here */
};

enum kw_hop_state {
    KW_HOP_RUNNING,   /* runs the program, or has paused while hop.lua runs a client's script */
    KW_HOP_STORING,   /* the program has stopped, and the hop has asked hop.lua for what the record needs */
    KW_HOP_REPEATING, /* it has run before, and has paused to pass its stored results to hop.lua */
};

/* The letters of enum kw_txn_kind in a request. A command with any other letter is emulated. */
enum { KW_HOP_READ = 'r', KW_HOP_WRITE = 'w', KW_HOP_SCRIPT = 's' };

struct kw_hop {
    struct kw_step *step;
    enum kw_hop_kind kind;
    enum kw_hop_state state;
    struct kw_text number, max_bytes, database_prefixes;
    int entry_slot;       /* where it stores its result */
    const char *obstacle; /* why the first hop cannot take locks, or NULL */

    /* The program. `kinds` has a letter for each frame. `sources` alternates digests and texts. */
    struct kw_text kinds;
    struct kw_text_list frames, sources, segments;
    size_t finished;           /* commands */
    struct kw_builder replies; /* theirs */
    size_t script_runs;        /* in this hop */
    bool has_results;          /* some script has finished */
    struct kw_text packed_results;

    struct kw_arena_map keys; /* of kw_hop_key */
    struct kw_hop_key *used, **last_used;
    struct kw_hop_brief_key *brief; /* a list, which may repeat a key */
    struct kw_hop_key *entry;       /* where a later hop starts; NULL in any other */
    struct kw_hop_key *deadlocked;  /* NULL, or the key whose calls a 0.2.0 proxy fails to break a deadlock */
    struct kw_builder wanted; /* the names of the keys that it could not use; the next hop starts at the first one */
    bool holds_wanted;

    struct kw_arena_map copies; /* see key_copy.c */
    size_t copy_calls;          /* the script's calls that have run on them */
    struct kw_builder deferred; /* the frames of those that wrote */
    struct kw_text first_copy;  /* the first key whose copy a call has used; without data if there is none */

    struct kw_merged_scripts merged;
    struct kw_coroutine coroutine;

    struct {
        bool is_needed;              /* the current command copies a value in parts, so it holds its keys for long */
        struct kw_text source, copy; /* without data unless the coordinator must copy one now */
        long long dumped_bytes;      /* of the values that this hop has copied whole */
    } large;

    struct kw_journal journal;
    struct kw_undo undo;    /* while it is active, no later hop continues this one, so the journal stays empty */
    long long time_us;      /* the last reply to TIME */
    int resp;               /* of the current script's calls */
    bool is_read_only;      /* the current script is */
    bool is_in_database_0;  /* the current script is */
    bool needs_token;       /* it has stopped at a call that it could not have undone */
    bool can_lock;          /* locks can protect the keys that it has written */
    bool has_written;       /* the transaction has changed something, in this hop or before */
    bool is_suspended;      /* the current command cannot make more calls */
    bool is_refused;        /* the step has its reply, and cannot continue */
    struct kw_text failure; /* the error that ends the current command */
};

/* Returns true if the current command, which must exist, is a script. */
static inline bool kw_hop_is_at_script(const struct kw_hop *h) {
    return h->kinds.data[h->finished] == KW_HOP_SCRIPT;
}

/* Returns true if no command of the program follows the current one. */
bool kw_hop_is_at_last_command(const struct kw_hop *h);
/* Returns true if the current command can stop here, and continue under its locks in another hop. */
bool kw_hop_can_continue_later(const struct kw_hop *h);
/*
 * Call this before doing what the active undo log cannot take back. Returns false, and suspends the command, if the
 * program must start over with the token. If it could take no locks anyway, its writes become final instead.
 */
bool kw_hop_leave_undo(struct kw_hop *h);
/* Stops the current script with an error that it cannot catch. That is `reason`, what remains written, and `fix`. */
void kw_hop_reject_script(struct kw_hop *h, struct kw_text reason, struct kw_text fix);
/* Ends the step with this status. */
void kw_hop_refuse(struct kw_hop *h, const char *status);
/* Returns the keys in the arguments of a script's frame. If those are invalid, the step fails and there are none. */
struct kw_text_list kw_hop_script_keys(struct kw_hop *h, struct kw_text_list argv);
/*
 * Starts a reply to lua/scripts/txn/hop.lua, which describes the actions, in `scratch`. `count` elements must follow.
 */
struct kw_builder kw_hop_start_message(struct kw_hop *h, const char *action, size_t count);
