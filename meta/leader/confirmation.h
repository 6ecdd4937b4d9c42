/*
 * The rule that keeps a former leader from changing the nodes: a leader acts only on a recent confirmation by a quorum.
 *
 * A confirmation proves that no successor had been elected when the leader asked for it. It therefore counts from the
 * request, and never from the reply. Otherwise:
 *
 *   1. Leader A asks for a confirmation, and its process is paused. The followers' replies wait in its sockets.
 *   2. Leader B is elected. It starts a planned failover, and pauses the writes of a primary.
 *   3. A resumes, reads the replies, and takes them for recent. It sends that primary a CLIENT UNPAUSE that was due.
 *   4. The primary acknowledges writes while B promotes its replica, and they are lost.
 *
 * No clock or I/O. Times are in milliseconds, on a clock that keeps running during a pause.
 */
#pragma once

#include "base/base.h"

enum {
    KW_CONFIRMATION_RENEW_MAX_MS = 50,
};

/* A zeroed one is that of a follower. */
struct kw_confirmation {
    uint64_t since_ms;  /* when this leadership began; 0 if there is none */
    uint64_t asked_ms;  /* when it asked for its latest confirmation; 0 before the first */
    unsigned window_ms; /* for how long a confirmation is recent */
};

/* Begins a leadership, which has no confirmation yet. `election_ms` is the setting 'election-timeout'. */
void kw_confirmation_begin(struct kw_confirmation *confirmation, uint64_t now_ms, unsigned election_ms);
/* Ends the leadership, and voids its confirmation. */
void kw_confirmation_end(struct kw_confirmation *confirmation);

/* Returns the interval between the leader's requests. It leaves most of the window for a reply to arrive. */
unsigned kw_confirmation_renew_ms(const struct kw_confirmation *confirmation);

/* Records that a quorum has confirmed the request from `asked_ms`. One from an earlier leadership does not count. */
void kw_confirmation_record(struct kw_confirmation *confirmation, uint64_t asked_ms);

/* Returns true if the leader may change a node now. */
bool kw_confirmation_is_recent(const struct kw_confirmation *confirmation, uint64_t now_ms);

/*
 * Returns for how much longer a command that expires `expire_ms` after the confirmation may take effect. The result is
 * negative if it has expired, or if there is no confirmation. A successor that waits for `expire_ms` after its election
 * is therefore safe from such commands, whenever they are sent.
 */
long long kw_confirmation_left_ms(const struct kw_confirmation *confirmation, uint64_t now_ms, unsigned expire_ms);
