/*
 * Copies large keys in parts while clients use them. A node runs one session at a time, for a slot migration or for a
 * change of the key families. See docs/internals/migration.md.
 */
#pragma once

#include "module/mover/transfer.h"

/* The owner of a session. Its functions are optional. */
struct kw_follower {
    void (*on_drop)(struct kw_text name); /* the key is no longer followed, because it is gone, small or indivisible */
    void (*on_command)(rm_command *command); /* any that leaves the filter */
    long long large_bytes;                   /* a key below half of this is dropped */
    void (*on_event)(struct kw_text name);   /* of any key */
    void (*on_stop)(void);                   /* the session has ended, for whatever reason */
};

struct kw_followed_keys_mode {
    bool is_locked;    /* no client can write to the keys */
    bool sets_expiry;  /* the copies get their keys' expiry times; otherwise, they have none */
    bool is_foreign;   /* the target does not import the slot yet, and cannot run commands there */
    bool closes_multi; /* see kw_queued_commands_update() */
};

struct kw_followed_keys_status {
    bool is_ready;           /* with this round, the copies are equal, except for those of the waiting keys */
    bool has_failed;         /* a key cannot be copied even while it is locked */
    long long waiting_bytes; /* of the keys that can be copied only under a lock, or only in another mode */
    long long unread_bytes;  /* of the other keys that are not ready */
    long long copied_bytes;  /* an estimate for all keys, in bytes of their memory usage */
    long long change_cost;   /* in bytes, like a part's budget */
};

extern const struct kw_follower *kw_followed_keys_owner; /* NULL while there is no session */

/* Passes the node's keyspace events to `listener`, unless it is NULL, from now on. Returns false on failure. */
bool kw_followed_keys_subscribe(rm_key_event_fn *listener);
/* Replaces the session, and starts its transfer to these nodes. `owner` stays borrowed. Returns false on failure. */
bool kw_followed_keys_start(const struct kw_follower *owner, struct kw_text_list targets);
void kw_followed_keys_stop(void);
/* Stops if the leader has abandoned the session. Call it from the periodic timer. */
void kw_followed_keys_tick(void);
/* Notes that the leader still uses the session, although it runs no round. */
void kw_followed_keys_renew(void);

/* Starts to copy a key, unless it is already followed. `bytes` is its size, or 0. */
void kw_followed_keys_add(struct kw_text name, struct kw_text copy, size_t target, long long bytes);
/* Returns true if the key is followed, and has not been deleted since the last round. */
bool kw_followed_keys_contain(struct kw_text name);
/* Returns the name of each key, followed by that of its copy. */
struct kw_text_list kw_followed_keys_list(struct kw_arena *arena);
/* Adds the changes and the next elements to a new round of the transfer. `ack` is the latest acknowledgment. */
struct kw_followed_keys_status kw_followed_keys_read(struct kw_part *part, struct kw_text ack,
                                                     struct kw_followed_keys_mode mode);
/* Call it with every command that leaves the filter during a session. */
void kw_followed_keys_note_command(rm_command *command);
