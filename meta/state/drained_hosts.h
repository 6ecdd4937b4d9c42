/*
 * The hosts (cluster/topology/host.h) that are out of service for maintenance. They share one record in the table
 * "cluster", so that two concurrent drains cannot each count on the other's host. Not thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "meta/state/state.h"

#define KW_DRAINED_HOSTS_KEY "drained-hosts" /* "HOST CAUSE " for each host, with the names below */

/* The two causes are bits, because each ends separately. A host with a higher value is a worse place for a primary. */
enum kw_drained_by {
    KW_DRAINED_BY_NONE = 0,
    KW_DRAINED_BY_OPERATOR = 1, /* until an operator resumes the host */
    KW_DRAINED_BY_SHUTDOWN = 2, /* until it has booted again */
    KW_DRAINED_BY_BOTH = 3,
};

/* Returns "", "operator", "shutdown" or "operator+shutdown". */
const char *kw_drained_hosts_cause_name(enum kw_drained_by cause);

/* Returns the record, which is empty if no host is drained. It is borrowed until the next apply. */
struct kw_arg kw_drained_hosts_record(const struct kw_meta_state *state);

/* Removes the first entry from `rest` and sets `host`, which is borrowed. Returns KW_DRAINED_BY_NONE at the end. */
enum kw_drained_by kw_drained_hosts_next(struct kw_arg *rest, struct kw_arg *host);

/* These return why the host is drained, according to a record or to the current state. */
enum kw_drained_by kw_drained_hosts_find(struct kw_arg record, struct kw_arg host);
enum kw_drained_by kw_drained_hosts_cause(const struct kw_meta_state *state, const char *host);

/* Appends a copy of `record` in which `host`, which has no spaces, has this cause. */
void kw_drained_hosts_set(struct kw_str *out, struct kw_arg record, struct kw_arg host, enum kw_drained_by cause);
