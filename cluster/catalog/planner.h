/*
 * The request planner: the single place that decides whether a request is forwarded, split by slot, sent to all shards,
 * handled by the proxy, or rejected.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

enum kw_plan_kind {
    KW_PLAN_FORWARD,   /* forward the request to `slot` */
    KW_PLAN_SPLIT,     /* send one part to each slot in `parts` */
    KW_PLAN_LOCAL,     /* the proxy handles it */
    KW_PLAN_SHARDS,    /* send to every primary */
    KW_PLAN_EXCLUSIVE, /* forward to `slot` on a dedicated connection */
    KW_PLAN_ERROR,     /* reply with `error` (RESP) */
};

struct kw_plan_part {
    uint16_t slot;
    uint32_t key_count;
    uint32_t start; /* its keys are order[start .. start+key_count) */
};

/* Per-thread scratch memory, reused for every request. Results are valid until the next call. */
struct kw_planner;

struct kw_plan {
    enum kw_plan_kind kind;
    enum kw_serve serve;
    int slot; /* for FORWARD and EXCLUSIVE; -1 if there is no key and any primary will do */
    unsigned part_count;
    unsigned key_count;
    const struct kw_plan_part *parts; /* borrowed until the next call */
    const uint32_t *order;            /* indexes into `keys`, grouped by part, ascending within each */
    const uint32_t *key_part;         /* part index of each key */
    const unsigned *keys;             /* positions in argv */
    const struct kw_str *error;
    bool cross_slot; /* the error is only that the keys span slots, so a transaction can run the command */
};

struct kw_planner *kw_planner_new(void);
void kw_planner_free(struct kw_planner *planner);

/* Plans a complete request. The command must be known and its arity valid. */
void kw_planner_plan(struct kw_planner *planner, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                     struct kw_plan *plan);

/*
 * Plans a request of which only `have` of `argc` arguments have arrived. Returns 1 and sets `*slot` if the request will
 * go to one slot regardless of the remaining arguments. Otherwise returns 0.
 */
int kw_planner_plan_early(struct kw_planner *planner, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, size_t have, int *slot);

/* These append error replies that match Redis. */
void kw_planner_unknown_error(struct kw_str *out, const struct kw_arg *argv, size_t argc);
void kw_planner_unknown_sub_error(struct kw_str *out, const struct kw_command *container, const struct kw_arg *argv);
void kw_planner_arity_error(struct kw_str *out, const struct kw_command *cmd);
