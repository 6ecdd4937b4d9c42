/*
 * A model of the orders (module/lease/rule.h), for spin. One shard has three nodes, and node 0 is its first primary.
 * tests/models/check.sh runs it.
 *
 * Each step is atomic, and any step may be postponed forever. Every order that was ever issued can arrive at any time.
 * The lease is abstract, because lease.pml covers it: a write is acknowledged once a replica that obeys the writer has
 * it, and a failover revokes the promises of all replicas that have not been replaced. There are no epochs, so every
 * claim wins. Nodes do not restart, and a slot moves atomically.
 *
 * The model assumes that the leader can query the primary and the members when it gives up a candidate.
 *
 * Each of these switches removes one rule, and must yield a counterexample:
 *
 *   NO_COPY_RULE   a replica copies whichever node gossip makes it follow
 *   NO_KEEP_ROLES  the leader records a claimant as the primary
 *   NO_HOLD        the shard gains a slot while a former primary has not rejoined
 *   NO_TERM_CHECK  a node accepts an order that is older than its own
 *   NO_VOID        the leader gives up a candidate without skipping the term that it offered
 *   NO_SUSPECT     a candidate that was given up does not count as a former primary
 *   NO_RECORD      the leader restores a primary that has stepped down for such a candidate
 */
#define TERMS  6
#define WRITES 2
#define NONE   3

#define BIT(i)       (1 << (i))
#define HAS(mask, i) (((mask) & BIT(i)) != 0)

/* The nodes. */
byte term[3] = 1, obeys[3]; /* the order */
byte follows[3];            /* by gossip; a primary follows itself */
byte data[3];               /* masks of writes */
byte revoked, has_new_slot; /* masks of nodes */

/* The committed state. */
byte map_term = 1, primary, candidate = NONE;
byte replaced; /* mask */
bool moved;

byte issued[TERMS + 1]; /* for each term, the mask of the nodes that an order has named */
byte promoted_term;     /* of the last promotion */
byte acknowledged, writes;

#define IS_PRIMARY(i) (follows[i] == i)
#define LEADS(i)      (obeys[i] == i)
#define IS_MEMBER(i)  (i != primary && !HAS(replaced, i))
#define IS_CURRENT(i) (term[i] == map_term && obeys[i] == primary)
#define COVERS(i, j)  (!IS_MEMBER(j) || (IS_CURRENT(j) && (data[j] & ~data[i]) == 0))
#define UNAWARE(i)    (!IS_MEMBER(i) || i == candidate || term[i] <= map_term)
/*
 * A promoted member ends its primary's lease until the next grant. After its own first lease, it needs the promises of
 * the members and of that primary.
 */
#define PROMISES(i, j) (HAS(replaced, i) || (obeys[i] == j && !IS_PRIMARY(i) && !HAS(revoked, i)))
#define HAS_LEASE(j)   ((j == primary && term[j] >= promoted_term) || j == candidate || \
                        (j != primary && PROMISES(0, j) && PROMISES(1, j) && PROMISES(2, j)))

#ifdef NO_COPY_RULE
#define MAY_COPY(i, j) true
#else
#define MAY_COPY(i, j) (obeys[i] == j)
#endif
#ifdef NO_HOLD
#define IS_HELD false
#else
#define IS_HELD replaced
#endif
#ifdef NO_TERM_CHECK
#define IS_LATER(t, i) (t != term[i])
#else
#define IS_LATER(t, i) (t > term[i])
#endif

inline record(node) {
    replaced = (replaced | BIT(primary)) & ~BIT(node);
    primary = node;
    map_term++;
    issued[map_term] = issued[map_term] | BIT(node);
    candidate = NONE
}

/* Only a promotion makes a replica the primary of its order. */
#define DELIVER(t) d_step { HAS(issued[t], j) && IS_LATER(t, i) && (i != j || LEADS(i) || IS_PRIMARY(i)) -> \
                            term[i] = t; obeys[i] = j; revoked = revoked & ~BIT(i) }

/* What node i does, or what node j does to it. */
#define i (_pid / 3)
#define j (_pid % 3)
active [9] proctype pair() {
    do
    :: DELIVER(2) :: DELIVER(3) :: DELIVER(4) :: DELIVER(5) :: DELIVER(6)
    /* A whole claim demotes a primary or turns a replica. A partial one deletes keys. */
    :: d_step { i != j && IS_PRIMARY(j) ->
           if
           :: IS_PRIMARY(i) && HAS(has_new_slot, i) && !HAS(has_new_slot, j) -> data[i] = 0
           :: else -> follows[i] = j
           fi }
    :: d_step { i != j && follows[i] == j && IS_PRIMARY(j) && MAY_COPY(i, j) && !HAS(revoked, i) -> data[i] = data[j] }
    :: d_step { i != j && follows[i] == j && IS_PRIMARY(j) && LEADS(j) && obeys[i] == j && IS_MEMBER(i) &&
                !HAS(revoked, i) && HAS_LEASE(j) && writes < WRITES ->
           assert((acknowledged & ~data[j]) == 0);
           data[j] = data[j] | BIT(writes);
           data[i] = data[j];
           acknowledged = acknowledged | BIT(writes);
           writes++ }
    :: d_step { i == j && LEADS(i) -> follows[i] = i } /* takes over again */
    /* The quorum of witness.c admits only a candidate that has the acknowledged writes. */
    :: d_step { i == j && candidate == NONE && map_term + 2 <= TERMS && IS_MEMBER(i) && COVERS(i, 0) && COVERS(i, 1) &&
                COVERS(i, 2) && (acknowledged & ~data[i]) == 0 ->
           candidate = i;
           revoked = 7 & ~replaced & ~BIT(primary) }
    :: d_step { i == j && candidate == i && !LEADS(i) && term[i] <= map_term -> /* PREPARE and TAKEOVER */
           term[i] = map_term + 1;
           obeys[i] = i;
           promoted_term = term[i];
           follows[i] = i;
           has_new_slot = has_new_slot | moved << i;
           assert(issued[term[i]] == 0);
           issued[term[i]] = BIT(i) }
    :: d_step { i == j && candidate == i && LEADS(i) -> record(i) }
    :: d_step { j == primary && candidate == NONE && HAS(replaced, i) && IS_CURRENT(i) && follows[i] == j ->
           replaced = replaced & ~BIT(i) }
    :: d_step { i == primary && i != j && obeys[i] == j && !IS_PRIMARY(i) && candidate == NONE && map_term < TERMS ->
#ifdef NO_RECORD
           term[i] = map_term; obeys[i] = i
#else
           record(j)
#endif
       }
#ifdef NO_KEEP_ROLES
    :: d_step { i == primary && i != j && follows[i] == j && candidate == NONE && map_term < TERMS -> record(j) }
#endif
    od
}

active proctype leader() {
    do
    /* Gives up a candidate whose order has reached neither the primary nor a member. */
    :: d_step { candidate != NONE && UNAWARE(0) && UNAWARE(1) && UNAWARE(2) && term[primary] <= map_term ->
#ifndef NO_SUSPECT
           replaced = replaced | BIT(candidate);
#endif
#ifndef NO_VOID
           map_term = map_term + 2;
           issued[map_term] = BIT(primary);
#endif
           candidate = NONE }
    :: d_step { !moved && candidate == NONE && IS_PRIMARY(primary) && !IS_HELD -> moved = true; has_new_slot = BIT(primary) }
    :: assert(candidate != NONE || !IS_CURRENT(primary) || (acknowledged & ~data[primary]) == 0)
    od
}
