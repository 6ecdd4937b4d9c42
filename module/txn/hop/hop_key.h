/* The keys that a hop uses. It locks them only at its end, and only if the transaction continues in another step. */
#pragma once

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

/* Returns the hop's entry for this name, which it creates if needed. The entry lasts as long as the step. */
struct kw_hop_key *kw_hop_key_get(struct kw_hop *h, struct kw_text name);
/* Marks these keys as declared by the program. */
void kw_hop_key_declare(struct kw_hop *h, struct kw_text_list names);
/* Declares some of the keys of the current and the following commands, and returns them in `scratch`. */
struct kw_text_list kw_hop_key_declare_upcoming(struct kw_hop *h);

/* Returns true if the script must not use the key until a blocked client has popped from it. */
bool kw_hop_key_is_owed(struct kw_hop *h, const struct kw_hop_key *key);
/* Returns true if this hop can use the key. It is then locked when the hop leaves locks behind. */
bool kw_hop_key_acquire(struct kw_hop *h, struct kw_hop_key *key);
/* Like kw_hop_key_acquire(), but needs little or no memory once the hop knows many keys. */
bool kw_hop_key_use(struct kw_hop *h, struct kw_text name, bool writes);
/* Call this before each write. Returns false, and suspends the command, if the hop must not write. */
bool kw_hop_key_prepare_write(struct kw_hop *h, struct kw_text_list names);
/* Clears `can_lock` if the node has no room for the hop's journal. Refuses a hop whose other shards hold locks. */
void kw_hop_key_check_room(struct kw_hop *h);

/* Locks the keys that the hop has used, and adds their slots to `slots`. `continues` means that another hop follows. */
void kw_hop_key_lock_used(struct kw_hop *h, struct kw_builder *slots, bool continues);
