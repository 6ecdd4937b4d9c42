/*
 * The primary's lease (Gray and Cheriton, 1989), as a pure state machine. See docs/internals/failover.md.
 *
 * The metadata leader tells a primary which replicas may replace it: its members. Ten times per second, each replica
 * reports its replication offset and echoes the last stamp that it got, which is a time on the primary's clock. The
 * echo is a promise not to take over for the length of a lease. The lease runs from the latest time for which every
 * member has both promised and received all writes. Therefore:
 *
 *   - Once the promise of any one member has ended, the primary no longer serves.
 *   - Every member has each write that is two seconds older than the primary's last one.
 *   - The lease needs no leader while the members are healthy, and never ends if there are none.
 *
 * The leader can stand in for a member that lags. It is then responsible for the first two guarantees.
 *
 * A restarted process may have lost data, so only the leader starts its lease.
 *
 * The node's role comes from an order, which names the shard's primary for a term. The server's gossip can make the
 * node follow another one, but that changes neither its lease nor its promises. Without an order, gossip decides.
 *
 * No clock, I/O or allocation. Times are milliseconds on the node's own monotonic clock, and are never 0.
 */
#pragma once

#include <stdint.h>

enum {
    KW_LEASE_RULE_ID_LEN = 40,
    KW_LEASE_RULE_MEMBERS_MAX = 16,
    KW_LEASE_RULE_SAMPLES = 32,
};

enum kw_lease_rule_status {
    KW_LEASE_RULE_OFF,     /* the node is not managed, and serves without a lease */
    KW_LEASE_RULE_HELD,    /* also the status of a managed replica */
    KW_LEASE_RULE_EXPIRED, /* the members can renew it */
    KW_LEASE_RULE_WAITING, /* the process has restarted as a primary */
};

struct kw_node_id {
    char bytes[KW_LEASE_RULE_ID_LEN + 1];
};

struct kw_lease_order {
    uint64_t term; /* 0 if there is no order */
    struct kw_node_id primary;
};

struct kw_lease_rule_member {
    struct kw_node_id id;
    uint64_t promised_ms; /* the latest stamp that it has echoed */
    uint64_t copied_ms;   /* it has the writes up to this time */
    long long offset;     /* the last that it has reported in this history, or 0 */
    bool confirmed;       /* both times come from its reports, not from the start of its membership */
};

struct kw_lease_rule {
    bool enabled;     /* the metadata service manages the node */
    bool started;     /* false while a restarted primary waits for the leader */
    bool replica;     /* false for a `demoted` primary, although its server is a replica */
    uint64_t serial;  /* changes with each grant, so that a delayed one has no effect */
    uint64_t ran_ms;  /* of the last kw_lease_rule_run() */
    uint64_t woke_ms; /* when the last stall ended, or 0 */

    struct kw_node_id self;
    struct kw_lease_order order;
    uint64_t prepared_term; /* a promotion makes this replica the primary of that term; or 0 */
    bool demoted;           /* it is the primary of its order, but the server has become a replica */
    uint64_t step_down_ms;  /* a primary whose order names another node has no lease from then on */
    uint64_t deferred_term; /* of the last order for which a stall has moved that time */

    /* As a primary. On a replica, the members are those that it will have once it is promoted. */
    struct kw_lease_rule_member members[KW_LEASE_RULE_MEMBERS_MAX];
    unsigned member_count;
    long long covered_offset; /* no member is promoted without the writes up to it, as the leader has said; or 0 */
    uint64_t covered_ms;      /* the stamp of the last such offset, which outlasts the grant; or 0 */
    struct {
        uint64_t at_ms;
        long long offset;
    } samples[KW_LEASE_RULE_SAMPLES]; /* a ring */
    unsigned sample_count;

    /* As a replica. */
    uint64_t stamp, stamp_ms;  /* the last stamp, and when it arrived */
    uint64_t promise_end_ms;   /* the replica must not be promoted before then */
    uint64_t revoked_until_ms; /* it makes no new promise before then */
};

/*
 * Initializes the state of a new process. `saved` is the order from before a restart, or NULL if the rule was not
 * enabled. `replica` is the server's role, and `serial` is random.
 */
void kw_lease_rule_init(struct kw_lease_rule *rule, const struct kw_node_id *self, const struct kw_lease_order *saved,
                        bool replica, uint64_t serial, uint64_t now_ms);
/* Call it when the server is promoted, is demoted, or starts to follow another primary. */
void kw_lease_rule_change_role(struct kw_lease_rule *rule, bool replica, uint64_t now_ms);
/* Returns true if the node has an order that names itself. */
bool kw_lease_rule_leads(const struct kw_lease_rule *rule);
/* Records that the process is running. A long gap between calls is a stall. */
void kw_lease_rule_run(struct kw_lease_rule *rule, uint64_t now_ms);
enum kw_lease_rule_status kw_lease_rule_status_at(const struct kw_lease_rule *rule, uint64_t now_ms);
/* Returns true if a stall has just ended, so that the members' reports are out of date through no fault of theirs. */
bool kw_lease_rule_is_waking(const struct kw_lease_rule *rule, uint64_t now_ms);

/* ---- Commands of the metadata leader; `ids` has at most KW_LEASE_RULE_MEMBERS_MAX entries */

/*
 * Accepts an order, which the primary that it names may also pass on. A term of 0 withdraws the order. Returns false,
 * and changes nothing, if the node has a later one, or if it names this replica, which needs kw_lease_rule_prepare().
 */
bool kw_lease_rule_order(struct kw_lease_rule *rule, const struct kw_lease_order *order, uint64_t now_ms);
/*
 * Enables the rule, accepts the order, and replaces the members if it names this node, even with a term of 0. Returns
 * false, and changes nothing, if `serial` or the order is out of date, or if the status is KW_LEASE_RULE_WAITING and
 * there are members. The leader must first give up the copies of the earlier process.
 */
bool kw_lease_rule_grant(struct kw_lease_rule *rule, uint64_t serial, const struct kw_lease_order *order,
                         const struct kw_node_id *ids, unsigned count, uint64_t now_ms);
/*
 * Renews the lease on behalf of a member, from `stamp` on. Returns false, and changes nothing, if `serial` is out of
 * date. The leader must first make sure that the member is promoted only after that lease, and with the writes up to
 * `offset`, which the primary had at `stamp`. If no transaction waits, it passes 0, and only bounds the age of the
 * loss.
 */
bool kw_lease_rule_extend(struct kw_lease_rule *rule, uint64_t serial, const struct kw_node_id *id, uint64_t stamp,
                          long long offset, uint64_t now_ms);
/*
 * Sets the term and the members that a replica will have once it is promoted. Returns false, and changes nothing, on a
 * primary, or if the term is out of date. A term of 0 withdraws the order.
 */
bool kw_lease_rule_prepare(struct kw_lease_rule *rule, uint64_t term, const struct kw_node_id *ids, unsigned count);
/*
 * Stops the replica from renewing its promise for a short time, and returns the rest of the promise in milliseconds.
 * After a result of 0, the primary has no lease for at least one more second, unless the leader has extended it.
 */
uint64_t kw_lease_rule_revoke(struct kw_lease_rule *rule, uint64_t now_ms);
void kw_lease_rule_disable(struct kw_lease_rule *rule, uint64_t now_ms);

/* ---- The primary */

/* Records the replication offset. Call it on every tick, and before kw_lease_rule_on_report(). */
void kw_lease_rule_sample(struct kw_lease_rule *rule, long long offset, uint64_t now_ms);
/* Handles a replica's report. `offset` is -1 if the replica has another replication history. */
void kw_lease_rule_on_report(struct kw_lease_rule *rule, const struct kw_node_id *sender, uint64_t echo,
                             long long offset, uint64_t now_ms);
/* Returns the lowest offset that a member has reported. The primary must have a member. */
long long kw_lease_rule_members_offset(const struct kw_lease_rule *rule);
/* Returns true if the member endangers the lease, so that the leader should remove it. */
bool kw_lease_rule_is_overdue(const struct kw_lease_rule *rule, unsigned member, uint64_t now_ms);
/* Returns true if the server may be promoted. A demoted primary gains no lease by that. */
bool kw_lease_rule_may_take_over(const struct kw_lease_rule *rule);
/* Returns true if replicas may copy the node: it has not restarted, and no member can have replaced it. */
bool kw_lease_rule_may_be_copied(const struct kw_lease_rule *rule, uint64_t now_ms);

/* ---- A replica */

void kw_lease_rule_on_stamp(struct kw_lease_rule *rule, uint64_t stamp, uint64_t now_ms);
/* Makes the promise for the next report, and returns the stamp to echo. Returns 0 if there is no promise. */
uint64_t kw_lease_rule_promise(struct kw_lease_rule *rule, uint64_t now_ms);
