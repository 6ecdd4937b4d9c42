/* Records the calls of a script or an emulated command, so that later hops replay them instead of running them. */
#pragma once

#include "base/journal_note.h"
#include "module/lib/arena_map.h"
#include "module/lib/builder.h"
#include "module/txn/hop/script_time.h"
#include "module/txn/step/step.h"

struct kw_hop_key;

/* A reply that an earlier hop has recorded. */
struct kw_journal_entry {
    struct kw_text id; /* the call's position, or a prefetched read */
    uint32_t tag;      /* the call's fingerprint, or the position at the time of the prefetch */
    struct kw_text reply;
    struct kw_text trailer; /* what the call has recorded after its reply */
};

/* The calls of one command of the program. They are numbered from 1, in the order in which they are made. */
struct kw_journal {
    struct kw_arena_map past; /* of kw_journal_entry */
    size_t past_bytes;        /* of their segments */
    struct kw_builder log;    /* the new entries */
    size_t position, last_flush;
    size_t last_recorded;        /* the highest position in `past` */
    struct kw_arena_map members; /* that the calls have written: see prediction.c */
    size_t member_bytes;
    size_t largest_reply;
    size_t lock_bytes;             /* an estimate for the keys that the calls have used in this hop */
    bool is_full;                  /* it has stopped recording, so the command cannot be resumed */
    uint32_t fingerprint;          /* of the current call */
    struct kw_hop_key *deferred;   /* the first key with a write that a later hop must run */
    struct kw_loop_prefetch *loop; /* NULL unless this hop looks for a loop */
    struct kw_script_time time;
    size_t dry_run_start; /* the length of `log` before a dry run, which adds only its replies to TIME */
    bool has_prefetched;  /* an earlier hop has */
    bool is_overdue;      /* it has KW_NOTE_OVERDUE */
    bool is_aborted;      /* it has KW_NOTE_ABORTED */
    bool is_scattering;   /* a call that must wait does not stop the later ones */
    bool is_emulating;    /* the calls are not the script's own */
    bool denies_oom;      /* the script's current call does */
};

/* The reply to a call that must wait for another hop. lua/scripts/txn/redis_api.lua recognizes its code. */
#define KW_SUSPENDED TEXT("-KWSTOP The script continues on another shard\r\n")

#define KW_JOURNAL_FULL_ERROR                                                                                          \
    TEXT("-ERR The script has read too much data or used too many keys to continue on another shard. Its earlier "     \
         "writes remain. Do less per call, or give the keys a common hash tag.\r\n")

struct kw_journal_call {
    struct kw_text name;
    struct kw_text_list keys; /* it runs on the node that has them all */
    bool writes;
    struct kw_text_list argv; /* empty unless the call consists of this one command */
};

/* Adds the entries of an earlier hop to `past`. They borrow from the segment. Returns false if it is malformed. */
bool kw_journal_load(struct kw_hop *h, struct kw_text segment);
/* Records the reply to the current call, which has run, and returns it. A script's limits can suspend or fail it. */
struct kw_text kw_journal_record(struct kw_hop *h, struct kw_text reply);
/* Records that the current call has used the key, with a reply that was known in advance. */
void kw_journal_note_use(struct kw_hop *h, const struct kw_journal_call *call, struct kw_hop_key *key,
                         struct kw_text reply);
bool kw_journal_is_push(const struct kw_journal_call *call);

/* The calls between these two may run in any order, so they take one hop per shard. */
void kw_journal_begin_scatter(struct kw_hop *h);
bool kw_journal_end_scatter(struct kw_hop *h); /* returns false if some of them must wait */

/* Returns what an earlier hop has recorded at this position, or NULL. */
const struct kw_journal_entry *kw_journal_at(const struct kw_journal *journal, size_t position);
/* These copy an entry to `log`. */
void kw_journal_add(struct kw_journal *journal, struct kw_text id, uint32_t tag, struct kw_text reply);
void kw_journal_add_at(struct kw_journal *journal, size_t position, uint32_t tag, struct kw_text reply);
/* Returns true if the current call may return a predicted reply, and leave its write to a later hop. */
bool kw_journal_may_defer(const struct kw_hop *h);
/* Returns true if the suspended command may have run a call, but not yet all of the writes before it. */
bool kw_journal_owes_writes(const struct kw_journal *journal);
/* Asks for another hop at this key. */
void kw_journal_want(struct kw_hop *h, const struct kw_hop_key *key);
void kw_journal_suspend(struct kw_hop *h, const struct kw_hop_key *key); /* also stops the current command */
/* Ends the current command with this error. */
void kw_journal_fail(struct kw_hop *h, struct kw_text error);
