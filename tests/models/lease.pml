/*
 * A model of the primary's lease (module/lease/rule.c) and of the leader's part in it (meta/failover/lease.c), for
 * spin. One shard has a primary and two replicas. tests/models/check.sh runs it.
 *
 * Each step is atomic, and any step may be postponed forever. That covers pauses, partitions, and delayed or lost
 * messages. Times are the numbers of ticks that remain, which keeps the state finite. The model ends with the first
 * promotion, and has no writes. The failover simulator covers those.
 *
 * A TAKEOVER starts to expire at its quorum read (meta/leader/confirmation.h), so a pause of the leader only delays it.
 *
 * Each of these switches removes one rule, and must yield a counterexample:
 *
 *   NO_SERIAL    the primary accepts a grant with an old serial
 *   NO_PROMISE   REVOKE does not wait for the replica's promise
 *   NO_JOINING   a replica enters the in-sync set in one step
 *   NO_CONFIRM   any report confirms a new member, even if its promise ends before the member's first lease
 *   NO_RESTART   a restarted replica forgets that it may have made a promise
 *   NO_FENCE     a revoked replica may promise again at once
 *   NO_WAIT      the leader promotes a member although it has just extended the lease in its place
 *   NO_HANDOVER  a new leader does not assume such an extension by its predecessor
 */
#define LEASE 2 /* ticks */
#define FENCE 1 /* for how long a replica stays revoked, and a TAKEOVER stays valid */

#define OUT     0
#define JOINING 1
#define IN      2

#define BIT(i)       (1 << (i))
#define HAS(mask, i) (((mask) & BIT(i)) != 0)
#define SENT         4 /* in a grant, in addition to the bits of its members */

/* The primary. */
bool started = true;
byte members, confirmed; /* masks */
byte lease[2];           /* as far as this member is concerned */

/* The replicas. */
byte promise[2], revoked[2];
byte promoted; /* mask */

/* The committed state. */
byte place[2];
bool failing_over;
bool lags; /* replica 0 has an owed offset; the other one never has, which keeps the model small */

/* The leader. */
bool has_serial; /* its last INFO has the primary's current serial */
byte granted;    /* mask: the primary has accepted a grant that this leader sent after the replica began to join */
byte extension;  /* until the last extension has ended, as far as this leader knows */

/* Messages in flight. A grant is dropped as soon as its serial is out of date. */
byte echo[2];       /* the lease that the stamp in a report is worth */
byte takeover[2];   /* until it expires */
byte extend;        /* the lease that the stamp in an EXTEND is worth */
byte grant;         /* the leader's latest one */
byte grant_joining; /* mask: the members that have been joining since before it was sent */
byte late_grant;    /* an earlier one, or one from a deposed leader */

#define RENEWED(i) (!HAS(members, i) || lease[i] > 0)
#define SERVING    (started && RENEWED(0) && RENEWED(1))
#define COVERED(i) (place[i] != IN || HAS(members, i))

inline count_down(ticks) {
    ticks = (ticks > 0 -> ticks - 1 : 0)
}

inline tick(i) {
    count_down(lease[i]);
    count_down(promise[i]);
    count_down(revoked[i]);
    count_down(echo[i]);
    count_down(takeover[i])
}

inline change_serial() {
#ifndef NO_SERIAL
    grant = 0;
    grant_joining = 0;
    late_grant = 0;
#endif
    extend = 0;
    has_serial = false
}

/* A member that stays keeps its time. A new one starts with a whole lease. */
inline set_member(i, mask) {
    lease[i] = (!HAS(mask, i) -> 0 : (HAS(members, i) -> lease[i] : LEASE))
}

inline set_members(mask) {
    set_member(0, mask);
    set_member(1, mask);
    members = mask & (SENT - 1);
    confirmed = confirmed & members
}

inline set_place(i, value) {
    place[i] = value;
    lags = lags && i != 0;
    extension = (lags -> extension : 0);
    granted = granted & ~BIT(i);
    grant_joining = grant_joining & ~BIT(i)
}

inline postpone_grant() {
    late_grant = (grant -> grant : late_grant);
    grant = 0;
    grant_joining = 0
}

/* The stamp may be of any age. The promise is the shortest possible one, as if the stamp had arrived at once. */
inline report(i, ticks) {
    echo[i] = ticks;
    promise[i] = (ticks > promise[i] -> ticks : promise[i])
}

#ifdef NO_WAIT
#define EXTENDED(i) false
#else
#define EXTENDED(i) (i == 0 && extension)
#endif
#define ACCEPTS(message) (message && (started || message == SENT))
#define PLACES(value)    ((place[0] == value -> 1 : 0) | (place[1] == value -> 2 : 0))

active proctype primary() {
end:
    do
    :: d_step { ACCEPTS(grant) ->
           set_members(grant);
           granted = granted | grant_joining;
           started = true;
           grant = 0;
           grant_joining = 0;
           change_serial() }
    :: d_step { ACCEPTS(late_grant) -> set_members(late_grant); started = true; late_grant = 0; change_serial() }
    :: d_step { extend && HAS(members, 0) ->
           lease[0] = (extend > lease[0] -> extend : lease[0]);
           confirmed = confirmed & ~BIT(0);
           extend = 0 }
    :: d_step { started -> set_members(0); started = false; change_serial() } /* a restart */
    od
}

/* A replica, and what the primary and the leader do for it. */
active [2] proctype replica() {
#define me (_pid - 1)
end:
    do
    :: d_step { !HAS(promoted, me) && !revoked[me] -> report(me, LEASE) }
    :: d_step { !HAS(promoted, me) && !revoked[me] -> report(me, LEASE - 1) }
    :: d_step { echo[me] && HAS(members, me) -> /* the report arrives */
#ifdef NO_CONFIRM
           confirmed = confirmed | BIT(me);
#else
           confirmed = confirmed | (echo[me] >= lease[me] -> BIT(me) : 0);
#endif
           lease[me] = (echo[me] > lease[me] -> echo[me] : lease[me]);
           echo[me] = 0 }
    :: d_step { !HAS(promoted, me) -> /* a restart, which voids a REVOKE and a TAKEOVER */
#ifdef NO_RESTART
           promise[me] = 0;
#else
           promise[me] = LEASE;
#endif
           revoked[me] = 0;
           takeover[me] = 0 }

    /* Changes of the set. The leader may remove a replica at any time. */
    :: d_step { !failing_over && place[me] != OUT -> set_place(me, OUT) }
#ifdef NO_JOINING
    :: d_step { !failing_over && place[me] == OUT -> set_place(me, IN) }
#else
    :: d_step { !failing_over && place[me] == OUT -> set_place(me, JOINING) }
    :: d_step { !failing_over && place[me] == JOINING && HAS(granted & confirmed, me) -> set_place(me, IN) }
#endif

    /* REVOKE returns 0, and the leader sends TAKEOVER. A restarted primary needs no REVOKE. */
#ifdef NO_PROMISE
    :: d_step { failing_over && !promoted && place[me] == IN ->
#else
    :: d_step { failing_over && !promoted && place[me] == IN && !promise[me] && !EXTENDED(me) ->
#endif
#ifndef NO_FENCE
           revoked[me] = FENCE;
#endif
           takeover[me] = FENCE }
    :: d_step { failing_over && !promoted && place[me] == IN && !started -> takeover[me] = FENCE }
    :: d_step { takeover[me] && !promoted -> promoted = BIT(me) }
    od
}

active proctype leader() {
end:
    do
    :: d_step { !has_serial -> has_serial = true }
    :: d_step { has_serial && !failing_over -> /* a quorum read, and then a grant */
           postpone_grant();
           grant_joining = PLACES(JOINING);
           grant = SENT | grant_joining | PLACES(IN) }
    :: d_step { has_serial && !failing_over && place[0] == IN -> lags = true; extension = LEASE; extend = LEASE }
    :: d_step { lags && !extension -> lags = false }
    :: d_step { /* a new leader */
           postpone_grant();
           has_serial = false;
#ifdef NO_HANDOVER
           extension = 0;
#else
           extension = (lags -> LEASE : 0);
#endif
           granted = 0 }
    :: d_step { !failing_over -> failing_over = true }
    :: d_step { failing_over && !promoted && !takeover[0] && !takeover[1] -> failing_over = false }
    od
}

active proctype clock() {
end:
    do
    :: d_step { tick(0); tick(1); count_down(extend); count_down(extension) }
    od
}

active proctype invariants() {
end:
    do
    :: d_step { promoted && SERVING -> assert(!promoted) }                       /* mutual exclusion */
    :: d_step { started && !(COVERED(0) && COVERED(1)) -> assert(!started) } /* the members include the set */
    od
}
