/*
 * The protocol between a backend connection and the node's Keyway module (module/), which rejects commands on locked
 * keys. order/locks.h decides when to retry. Call these functions on the worker's thread.
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/routing.h"

enum { KW_ORDER_TAG_MAX = 64 };

struct kw_key_locks {
    uint64_t sequence;      /* of the last rejection that this connection has read */
    uint64_t connection_id; /* the reply to KW.BUNDLE; 0 until the node has accepted that command */
    bool is_identifying;    /* see kw_key_locks_identify() */
    bool refuses_bundles;   /* the node lacks the module, or the user may not run KW.BUNDLE */
    uint8_t module;         /* enum kw_module_state */
    bool blocking_declared; /* the node remembers a KW.BLOCKING for this connection */
    /* The last KW.AFTER tag, as a RESP bulk string. */
    uint8_t tag_len; /* 0: none */
    char tag[KW_ORDER_TAG_MAX];
};

static inline bool kw_key_locks_enforced(const struct kw_key_locks *locks) {
    return locks->module >= KW_MODULE_LOADED;
}

/*
 * Returns true if the reply that begins with `text` means that a lock kept the command, or the entire MULTI, from
 * running. Returns false for an error raised inside a script, which may follow some of the script's writes.
 */
bool kw_key_locks_is_rejection(const char *text, size_t len);
/* Also returns true for a script that hit a lock halfway. */
bool kw_key_locks_caused_error(const char *text, size_t len);

/* Queues the probe for the module as part of the connection's setup. */
void kw_key_locks_probe(struct kw_link *link);
/* Returns true if the nodes are known to have the module. */
bool kw_key_locks_have_module(const struct kw_worker *worker);
/* Returns true if the nodes are known not to have the module. Only a read-only command can then span slots. */
bool kw_key_locks_lack_module(const struct kw_worker *worker);
/* Like link->locks.module, but falls back to the node's last known state until the probe returns. */
enum kw_module_state kw_key_locks_expected(const struct kw_link *link);

/* Records the sequence number of a rejection, if it has one. */
void kw_key_locks_note_rejection(struct kw_link *link, const char *text, size_t len);

/* Sends an empty bundle if the connection's ID is not known yet, and the node may have one. */
void kw_key_locks_identify(struct kw_link *link);
/* Records the reply to KW.BUNDLE. */
void kw_key_locks_note_bundle(struct kw_link *link, const char *text, size_t len);
/* Returns the tag for the members of a bundle, as a RESP bulk string in `buffer`. It requires locks.connection_id. */
struct kw_arg kw_key_locks_chain_tag(const struct kw_link *link, int slot, char buffer[KW_ORDER_TAG_MAX]);

/* Returns the prefix of a follower: see kw_link_request_send_follower(). It is valid until the next call. */
struct kw_arg kw_key_locks_follower_tag(struct kw_link *link, int slot);

/* The functions below queue commands and return 0 or KW_ENOMEM. */

/* Keeps the restricted user's scripts from calling the module's commands. Call it before the link's first request. */
void kw_key_locks_restrict(struct kw_link *link);

/* If a command that started at `since_us` is starving, keeps newer transactions off its slot until its next retry. */
int kw_key_locks_reserve(struct kw_link *link, int slot, uint64_t since_us, unsigned rejections);
/* Call before MULTI. If the node needs it, watches the slot's locks so that a change makes EXEC return nil. */
int kw_key_locks_watch(struct kw_link *link, int slot, bool *watching);
/* Call before a blocking command. If the node needs it, declares the command so that the module can evict it. */
int kw_key_locks_declare_blocking(struct kw_link *link, const struct kw_request *req);
/* Call before WAIT, which the module must not evict. */
int kw_key_locks_clear_blocking(struct kw_link *link);
