/*
 * Keeps multi-key commands pipelined. Once a slot starts to migrate, a node can reject one with TRYAGAIN, and run the
 * next command. Later requests therefore wait for its reply, unless a pass sends them together with it, as a bundle. No
 * member of a bundle runs after one that the node has rejected. The requests of a strict client use bundles for the
 * same reason (strict.h).
 *
 * A bundle is normally a chain, which the module enforces (module/filter/bundle.h). Its members are ordinary commands,
 * so the node serves blocked clients between them. It rejects them as a lock does. A bundle uses MULTI instead:
 *
 * - If the node has no module, or one that is too old.
 * - For a script whose errors cannot be marked (`needs_multi`). A real rejection then fails the transaction, and an
 *   error inside the reply to EXEC is the script's own.
 *
 * A script that must have its entire slot (KW_GUARD_WANTED) is always bundled, even alone. Its MULTI ends with a guard,
 * which is a command on a key that never exists. A migrating slot rejects the guard, and thus the transaction.
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/routing.h"

enum { KW_BUNDLE_MAX_MEMBERS = 64 };

struct kw_order_bundle {
    struct kw_request *members[KW_BUNDLE_MAX_MEMBERS]; /* borrowed; parked requests for one slot, in order */
    unsigned count;
    bool is_chain;   /* its members, or its EXECs, carry the tag of a chain */
    bool uses_multi; /* kw_order_bundle_next_multi() divides it into transactions */
};

/* One transaction of a bundle. All zeros precedes the first. */
struct kw_order_multi {
    struct kw_request *const *members;
    unsigned count;
    bool has_guard;
    bool stands_alone; /* only its first member holds back later requests, because no other MULTI precedes it */
};

/* Records what a script call needs, before it becomes active. Either need requires KW_REQF_MULTIKEY. */
void kw_order_bundle_require(struct kw_request *req, bool needs_guard, bool needs_multi);

/* Collects the candidates for a request whose link a pass has accepted. Returns false if it is simply sent alone. */
bool kw_order_bundle_collect(struct kw_order_bundle *bundle, struct kw_request *first);
/* Chooses the members and the form. `can_chain` says whether the link supports chains. Returns false as above. */
bool kw_order_bundle_plan(struct kw_order_bundle *bundle, enum kw_module_state module, bool can_chain);

/* Advances to the bundle's next transaction. Returns false after the last. */
bool kw_order_bundle_next_multi(const struct kw_order_bundle *bundle, struct kw_order_multi *multi);
/* Call it once that transaction has been sent. */
void kw_order_bundle_note_multi_sent(const struct kw_order_multi *multi);

/*
 * Parks a member of a transaction that the node has rejected with the error in `text`. It is resent alone, to get its
 * own redirect. If the cause was a lock, pass no text.
 */
void kw_order_bundle_resend_member(struct kw_request *req, const char *text, size_t len);
/* Makes a script run without MULTI. A node above maxmemory queues nothing, but still runs one that only deletes. */
void kw_order_bundle_drop_multi(struct kw_request *req);
