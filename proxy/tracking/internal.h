/*
 * Private state of CLIENT TRACKING, shared by the files in this directory. Worker thread only.
 *
 *   tracking.c   the tracking clients, and the messages to them
 *   feed.c       the connections on which the nodes report changes
 *   redirect.c   the delivery of invalidations to REDIRECT targets
 *   reads.c      which client has read which key, and what each request means for that
 *   probe.c      what makes Redis 7.0 track the reads of a cross-slot request
 *
 * Key names are stored names, until a message is written to a client.
 */
#pragma once

#include <sys/queue.h>

#include "base/args.h"
#include "base/table.h"
#include "proxy/meta/peer_task.h"
#include "proxy/tracking/tracking.h"

enum kw_tracking_feed_kind {
    KW_FEED_READS,    /* carries the requests of clients in the default mode */
    KW_FEED_PREFIXES, /* BCAST; carries no requests */
    KW_FEED_NOLOOP,   /* BCAST with NOLOOP; carries its clients' requests, so that the node omits their writes */
    KW_FEED_KINDS,
};

/*
 * A worker's links with the same CLIENT TRACKING options, one for each node in use. In the default mode, each protocol
 * has its own feeds. With BCAST, clients of both protocols share one, so HELLO does not interrupt their invalidations.
 */
struct kw_tracking_feed {
    struct kw_worker *worker;
    enum kw_tracking_feed_kind kind;
    int resp;
    LIST_HEAD(, kw_tracker) listeners;       /* borrowed; they get its invalidations, whatever they have read */
    LIST_HEAD(, kw_tracker) leavers;         /* borrowed; they get them until their new feed has taken over */
    LIST_HEAD(, kw_tracking_source) sources; /* owned */
    struct kw_tracking_source **current;     /* owned array, by node->index; the sources that have not been replaced */
    unsigned current_size;
    struct kw_args prefixes; /* BCAST: they cover those of all listeners, and do not overlap */
    uint64_t prune_us;       /* when to drop the prefixes of listeners that have left; 0: none has */
    uint64_t flush_due_us;   /* BCAST: when to pass on a node's flush without waiting for the others; 0: none waits */
};

/* A client with CLIENT TRACKING. Its session owns it. */
struct kw_tracker {
    LIST_ENTRY(kw_tracker) entry, listener_entry, leaver_entry;
    struct kw_session *session; /* borrowed */
    struct kw_tracking_options options;
    struct kw_tracking_feed *feed;       /* the feed that it listens to, or NULL */
    struct kw_tracking_feed *old_feed;   /* the feed that it is leaving because NOLOOP has changed, or NULL */
    struct kw_args prefixes;             /* BCAST: those that the stored names of its keys can have */
    LIST_HEAD(, kw_tracking_read) reads; /* owned */
    enum kw_caching caching_next;        /* pending CLIENT CACHING for the next command */
    struct kw_request *confirm;          /* borrowed; CLIENT TRACKING, completed when all nodes confirm */
    uint64_t confirm_due_us;
    uint64_t gap_due_us;     /* with `has_gap`: when to flush its cache without waiting longer; 0: not due */
    uint32_t flushed_at;     /* worker->tracking_clock at its last flush; earlier reads are void */
    struct kw_args repeated; /* with `reads_any_key`: keys that were invalidated while requests were pending */
    struct kw_args held;     /* invalidated keys that wait for the reply to the client's own write across slots */
    uint64_t held_until_us;  /* when to send them without that reply */
    bool reads_any_key;      /* it has run a script that may read undeclared keys */
    bool acknowledged;       /* it has received the reply to CLIENT TRACKING ON */
    bool broken;             /* its REDIRECT target has disconnected */
    bool flushed;            /* its cache was flushed, and it has read nothing since */
    bool has_gap;            /* BCAST: invalidations may be missed until all nodes confirm */
    bool drains_old_feed;    /* the new feed is confirmed, and the old one is delivering its last invalidations */
    bool after_reply;        /* messages must follow the reply that is about to be written */
    bool flush_queued;       /* an outbox has a flush for its target, which covers any further invalidations */
    bool must_close;         /* a message could not be delivered, so the next tick closes it */
};

/* A client that receives redirected invalidations. */
struct kw_tracking_target {
    struct kw_session *session; /* borrowed */
    bool is_remote;             /* a client of another proxy redirects to it */
};

enum { KW_RECENT_BUCKETS = 4096 };
enum { KW_TRACKING_FLUSH_DELAY_US = 200 * 1000 }; /* how long a slow node can delay a flush for a client with BCAST */

struct kw_tracking_state {
    LIST_HEAD(, kw_tracker) trackers;
    struct kw_tracking_feed feeds[KW_FEED_KINDS][2]; /* RESP2 and RESP3 */
    bool denied;                                     /* a node has rejected CLIENT TRACKING */

    /* redirect.c */
    struct kw_tracking_target *targets; /* owned array */
    size_t target_count;
    LIST_HEAD(, kw_tracking_outbox) outboxes; /* owned */

    /* reads.c */
    struct kw_table keys, reads;
    TAILQ_HEAD(, kw_tracking_key) by_age; /* owned; the least recently read key is first */
    size_t bytes;                         /* of the keys and reads */
    struct kw_recent_change {
        uint32_t hash, at;  /* of the last invalidated key in this bucket, and worker->tracking_clock then */
        uint32_t others_at; /* the same for any other key */
    } recent[KW_RECENT_BUCKETS];
};

/* ---- tracking.c. None of these functions closes a client or frees a tracker. */

/* Returns the session's tracker, or NULL. */
struct kw_tracker *kw_tracking_tracker_of(const struct kw_session *session);
/* Returns a stored prefix in the form that the client sent. */
struct kw_arg kw_tracking_client_prefix(const struct kw_arg *prefix);
/* Returns true if the name starts with one of the prefixes. */
bool kw_tracking_prefixes_match(const struct kw_args *prefixes, struct kw_arg name);
/* Invalidates those of the keys that can concern the client, with one message unless some must wait for a reply. */
void kw_tracking_invalidate(struct kw_tracker *tracker, const struct kw_arg *keys, size_t count);
/* Sends the held invalidations. */
void kw_tracking_release(struct kw_tracker *tracker);
/* Tells the client, once, that its REDIRECT target has disconnected. */
void kw_tracking_on_target_gone(struct kw_tracker *tracker);
/* Invalidates the client's entire cache, and the replies to its pending reads. */
void kw_tracking_flush(struct kw_tracker *tracker);
/* Does that for every client that depends on the feed. With BCAST, it sends a message even right after another. */
void kw_tracking_flush_feed(struct kw_tracking_feed *feed);
/* Distributes a feed's invalidation. `except` is a client to leave out, or NULL. */
void kw_tracking_on_change(struct kw_tracking_feed *feed, const struct kw_arg *keys, size_t count,
                           const struct kw_tracker *except);
/* Call when a node has confirmed a BCAST feed's prefixes. `after_gap`: it has not reported changes until now. */
void kw_tracking_on_confirmed(struct kw_tracking_feed *feed, bool after_gap);
/* Call when kw_tracking_feed_drain() has finished. */
void kw_tracking_on_drained(struct kw_tracking_feed *feed);

/* ---- redirect.c */

#define KW_INVALIDATE_HEAD ">2\r\n$10\r\ninvalidate\r\n"
#define KW_FLUSH_FRAME     KW_INVALIDATE_HEAD "_\r\n"

/* Makes the session a REDIRECT target, for a client of this proxy or of another one. */
void kw_tracking_redirect_add_target(struct kw_session *session, bool is_remote);
/* Does that for a client of another proxy. If it exists, the count is positive and the text has `redirect_proxy`. */
void kw_tracking_redirect_add_remote_target(struct kw_worker *worker, uint64_t id, kw_peer_results_fn *on_results,
                                            void *ctx);
/* Sends a copy of `frame`, a RESP3 invalidation, to the client's REDIRECT target. Never closes a client. */
void kw_tracking_redirect_forward(struct kw_tracker *tracker, struct kw_arg frame);
/* Closes the targets that other proxies can no longer reach, so that their clients flush their caches. */
void kw_tracking_redirect_check_targets(struct kw_worker *worker);

/* ---- feed.c */

static inline bool kw_tracking_feed_is_bcast(const struct kw_tracking_feed *feed) {
    return feed->kind >= KW_FEED_PREFIXES;
}

/* Returns the feed's link for requests to the node, borrowed, or NULL if it is not ready. */
struct kw_link *kw_tracking_feed_link(struct kw_tracking_feed *feed, struct kw_node *node);
/* Opens the feed's missing links to the nodes that may have keys. */
void kw_tracking_feed_open_all(struct kw_tracking_feed *feed);
/* Makes every primary report changes under these prefixes too. */
void kw_tracking_feed_add_prefixes(struct kw_tracking_feed *feed, const struct kw_args *prefixes);
/* Returns true if every primary has confirmed the feed's prefixes. */
bool kw_tracking_feed_is_confirmed(const struct kw_tracking_feed *feed);
/* Sends PING on the feed's links. Once all have replied, the feed has reported every change from before this call. */
void kw_tracking_feed_drain(struct kw_tracking_feed *feed);
/* Returns true if no such PING is in flight. */
bool kw_tracking_feed_is_drained(const struct kw_tracking_feed *feed);
/* Opens missing links, and closes those that are not needed, which is all of them unless `is_used`. */
void kw_tracking_feed_tick(struct kw_tracking_feed *feed, bool is_used);

/* ---- reads.c */

/* Records that the key has changed, and invalidates it for the clients that have read it if `notifies`. */
void kw_tracking_reads_on_change(struct kw_worker *worker, struct kw_arg key, bool notifies);
/*
 * Returns true if the client's oldest request is a write that waits to be confirmed, or a small one across slots that
 * has this key.
 */
bool kw_tracking_reads_is_writing(const struct kw_tracker *tracker, struct kw_arg key);
/* Forgets all of the client's reads. */
void kw_tracking_reads_forget(struct kw_tracker *tracker);
/* Call when a feed's link has the reply to a request. `in_order`: that link has delivered all earlier invalidations. */
void kw_tracking_reads_on_answer(struct kw_tracking_feed *feed, struct kw_request *req, bool in_order);
