/*
 * A failover as it is recorded in the metadata service (table OPERATIONS): one at a time in the whole cluster. Its text
 * is read by people (KEYWAY OPS) and by the next leader, which goes on from there. Pure.
 */
#ifndef KW_CLUSTER_FAILOVER_OPERATION_H
#define KW_CLUSTER_FAILOVER_OPERATION_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"
#include "cluster/topology/topology.h"

/* The key of its record. */
#define KW_FAILOVER_KEY "failover"

enum kw_failover_reason {
    KW_FAILOVER_DEAD,    /* the primary's process has ended */
    KW_FAILOVER_SILENT,  /* the primary does not answer; it may wake up at any time */
    KW_FAILOVER_PLANNED, /* somebody asked for it, and the primary works: nothing may be lost */
    KW_FAILOVER_FORCED,  /* somebody asked for it, whatever the primary does */
    KW_FAILOVER_REASONS,
};

enum kw_failover_step {
    KW_FAILOVER_FENCE,   /* proxies stop sending to the old primary */
    KW_FAILOVER_PROMOTE, /* `to` is chosen: no other replica is promoted unless `to` has died */
    KW_FAILOVER_STEPS,
};

struct kw_failover_op {
    enum kw_failover_reason reason;
    enum kw_failover_step step;
    char from[KW_TOPO_ID_LEN + 1]; /* the old primary */
    char to[KW_TOPO_ID_LEN + 1];   /* ""; or the replica that is promoted */
    unsigned before;               /* how many were chosen before `to`, and may have been promoted */
};

void kw_failover_op_print(struct kw_str *out, const struct kw_failover_op *op);
/* False when the text is no failover that this version can go on with. */
bool kw_failover_op_parse(struct kw_failover_op *op, const char *text, size_t len);

/*
 * Returns true if the record `after` may replace `before`, and satisfies the invariants. NULL stands for no failover.
 * `before` may be anything that kw_failover_op_parse() accepts.
 */
bool kw_failover_op_may_follow(const struct kw_failover_op *before, const struct kw_failover_op *after);

/* For the log: "the primary is ...". */
const char *kw_failover_reason_text(enum kw_failover_reason reason);

#endif
