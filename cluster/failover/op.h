/*
 * The record of a failover in the metadata service (table OPERATIONS). Only one failover runs at a time. Its text form
 * is shown by KEYWAY OPS, and lets a new leader resume the failover. No I/O.
 */
#pragma once

#include "base/str.h"
#include "cluster/topology/topology.h"

/* Key of the record. */
#define KW_FAILOVER_KEY "failover"

enum kw_failover_reason {
    KW_FAILOVER_DEAD,         /* the primary refuses connections, or has restarted */
    KW_FAILOVER_UNRESPONSIVE, /* the primary does not respond, but may recover at any time */
    KW_FAILOVER_PLANNED,      /* requested while the primary is healthy; must not lose writes */
    KW_FAILOVER_FORCED,       /* requested regardless of the primary's state */
    KW_FAILOVER_REASONS,
};

enum kw_failover_step {
    KW_FAILOVER_FENCE,   /* the proxies' side of the fence: they hold new requests, but stay connected */
    KW_FAILOVER_PROMOTE, /* `to` is chosen; no other replica is promoted unless `to` fails */
    KW_FAILOVER_STEPS,
};

struct kw_failover_op {
    enum kw_failover_reason reason;
    enum kw_failover_step step;
    char from[KW_TOPO_ID_LEN + 1]; /* the old primary */
    char to[KW_TOPO_ID_LEN + 1];   /* the replica to promote, or "" */
    unsigned prior_candidates;     /* replicas chosen before `to`, which may have been promoted */
    bool may_elect;                /* a TAKEOVER may start an election, which can promote `to` seconds later */
};

void kw_failover_op_print(struct kw_str *out, const struct kw_failover_op *op);
/* Returns false if the text is not a failover that this version can resume. */
bool kw_failover_op_parse(struct kw_failover_op *op, const char *text, size_t len);

/*
 * Returns true if the record `after` satisfies the invariants and may replace `before`. NULL means no failover.
 * `before` may be anything that kw_failover_op_parse() accepts.
 */
bool kw_failover_op_may_follow(const struct kw_failover_op *before, const struct kw_failover_op *after);

/* Returns the text that completes the log message "the primary is ...". */
const char *kw_failover_op_reason_text(enum kw_failover_reason reason);
