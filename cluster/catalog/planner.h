/*
 * Decides what happens to a request: whether it is forwarded, split, sent to all shards, answered by the proxy, or
 * refused because its keys are in several slots. This is the only place where that is decided.
 */
#ifndef KW_CLUSTER_CATALOG_PLANNER_H
#define KW_CLUSTER_CATALOG_PLANNER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

enum kw_plan_kind {
    KW_PLAN_FORWARD,   /* the whole request, to `slot` */
    KW_PLAN_SPLIT,     /* a part of the request to each slot in `parts` */
    KW_PLAN_ANSWERED,  /* answered by the proxy */
    KW_PLAN_SHARDS,    /* to every primary */
    KW_PLAN_EXCLUSIVE, /* the whole request, to `slot`, on a link that no other client uses meanwhile */
    KW_PLAN_ERROR,     /* `error` is the reply, in RESP */
};

struct kw_plan_part {
    uint16_t slot;
    uint32_t key_count;
    uint32_t start; /* its keys are order[start .. start+key_count) */
};

/* Scratch memory of one thread, reused for every request. Results are valid until the next call. */
struct kw_planner;

struct kw_plan {
    enum kw_plan_kind kind;
    enum kw_serve serve;
    int slot; /* for FORWARD and EXCLUSIVE; -1: there is no key, and any primary will do */
    unsigned part_count;
    unsigned key_count;
    const struct kw_plan_part *parts; /* borrowed until the next call */
    const uint32_t *order;            /* indexes into `keys`, grouped by part, ascending within each */
    const uint32_t *key_part;         /* for each key the index of its part */
    const unsigned *keys;             /* positions in argv */
    const struct kw_str *error;
    bool crosses; /* the error is that the keys are in several slots */
};

struct kw_planner *kw_planner_new(void);
void kw_planner_free(struct kw_planner *planner);

/* Decides for a complete request. The command must be known, and the number of arguments right. */
void kw_planner_plan(struct kw_planner *planner, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                     struct kw_plan *plan);

/*
 * Decides while the request is still arriving: of `argc` arguments only argv[0..have) are there. Returns 1 and `*slot`
 * when the whole request will go to one slot, whatever follows; else 0.
 */
int kw_planner_plan_early(struct kw_planner *planner, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, size_t have, int *slot);

/* Write error replies with Redis's texts. */
void kw_planner_unknown_error(struct kw_str *out, const struct kw_arg *argv, size_t argc);
void kw_planner_unknown_sub_error(struct kw_str *out, const struct kw_command *container, const struct kw_arg *argv);
void kw_planner_arity_error(struct kw_str *out, const struct kw_command *cmd);

#endif
