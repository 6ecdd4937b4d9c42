/* Private state of families.c (participant in a change), family_change.c (coordinator) and family_lease.c. */
#ifndef KW_PROXY_META_FAMILIES_INTERNAL_H
#define KW_PROXY_META_FAMILIES_INTERNAL_H

#include "cluster/keyspace/family.h"
#include "proxy/meta/families.h"
#include "proxy/meta/family_epoch.h"
#include "raft/client/meta_client.h"

/* The phases in the KW_FAMILIES_CHANGE record. */
#define KW_FAMILIES_WATCHING "watch"
#define KW_FAMILIES_HOLDING  "hold"
#define KW_FAMILIES_FORCING  "force"

/* The parsed reply to FAMILY STATE. */
struct kw_families_state {
    uint64_t version; /* of the active families; 0 if none were stored */
    char *lines;      /* owned; the active families */
    uint64_t change;  /* version of the phase record; 0 if no change is in progress */
    enum kw_family_phase phase;
    char *next;  /* owned; the proposed families */
    bool others; /* there are other proxies */
};

/* A change that this proxy coordinates. */
struct kw_family_change {
    enum {
        KW_CHANGE_NONE,
        KW_CHANGE_WRITING,
        KW_CHANGE_POLLING,
        KW_CHANGE_IDLE,
        KW_CHANGE_COMMITTING,
        KW_CHANGE_APPLYING
    } step;
    enum kw_family_phase phase;
    uint64_t from;    /* version of the families to replace; 0 if none were stored */
    uint64_t version; /* of the phase record; 0 if there is none */
    char *next;       /* owned; the proposed families */
    uint64_t start_ms;
    bool polling;
    bool vetoed;                  /* a proxy wrote its veto into the record */
    char error[600];              /* reason for the failure, or "" */
    uint64_t expired;             /* version of the expiry record that is being handled, or 0 */
    struct kw_epoch_round *round; /* owned; advances the epoch, or NULL */
    uint64_t revoked_ms;          /* when the leases of the expired proxies will have ended; 0 if not known yet */
    kw_family_done_fn *done;
    void *ctx;
    uv_timer_t timer;
};

/* This proxy's permission to use its families. All times are monotonic. */
struct kw_family_lease {
    uint64_t started_ms, end_ms;
    uint64_t lapsed_ms;           /* time spent trying to renew it since it ended */
    bool rejects;                 /* commands fail instead of waiting */
    bool renewing;                /* a request to the service is in flight */
    uint64_t requested_ms;        /* when the last one was sent */
    uint64_t vouched_ms;          /* when the last successful one was sent; 0: never */
    struct kw_epoch_round *round; /* owned; reads the epoch, or NULL */
    uint64_t polled_ms;           /* when the last round started */
    uint64_t changed_ms;          /* when a change was last seen in progress, which may advance the epoch */
    uint64_t epoch_read_ms;       /* when the last round with a majority started; 0: never */
    uint64_t seen_epoch;          /* the highest on any shard */
    uint64_t accepted_epoch;      /* the highest that is known not to revoke this lease */
    uv_timer_t timer;
};

struct kw_family_sync {
    struct kw_server *server;      /* borrowed */
    struct kw_topology *topology;  /* owned reference; may be NULL */
    struct kw_meta_client *client; /* borrowed */
    const char *id;                /* borrowed */
    struct kw_family_hooks hooks;
    struct kw_families_state state;
    char *active;        /* owned; the families that are active on this proxy */
    bool config_checked; /* the configuration matches the cluster's */
    bool open;           /* clients are admitted */
    bool loaded;         /* the service's families have been applied at least once */
    bool exiting;        /* the process is exiting */
    bool reading, reread;
    bool busy;        /* a phase is being entered */
    uint64_t entered; /* version of the last phase entered, or 0 if none is active */
    bool agreed;      /* that phase was entered successfully */
    unsigned waits;   /* times this proxy has waited for another one to store families */
    uv_timer_t repeat;
    struct kw_family_change change;
    struct kw_family_lease lease;
    unsigned handles; /* timers that are still closing */
    bool closing;
};

/* Parses the reply to FAMILY STATE. Returns false if it is an error or malformed. */
bool kw_families_read_state(struct kw_families_state *state, const char *reply, size_t len);
void kw_families_state_deinit(struct kw_families_state *state);

/* Grants the initial lease and starts renewing it. The caller closes the timer after kw_family_lease_stop(). */
void kw_family_lease_start(struct kw_family_sync *sync, uv_loop_t *loop);
void kw_family_lease_stop(struct kw_family_sync *sync);

/* Notifies the coordinator that this proxy has applied new families. */
void kw_family_change_applied(struct kw_family_sync *sync);

#endif
