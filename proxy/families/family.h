/* Applies key families (cluster/keyspace/family.h) to commands in database 0. Call on the worker's thread. */
#ifndef KW_PROXY_FAMILIES_FAMILY_H
#define KW_PROXY_FAMILIES_FAMILY_H

#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_families;
struct kw_mapping;
struct kw_worker;

enum kw_family_action {
    KW_FAMILY_PASS,   /* forward the command unchanged */
    KW_FAMILY_MAP,    /* its keys must be mapped to their stored names */
    KW_FAMILY_REJECT, /* reply with `error` */
    KW_FAMILY_DONE,   /* it has already been mapped */
};

/* The family that a command's keys match. */
struct kw_family_match_result {
    int family;                    /* index for the first key that has a family, or -1 */
    const struct kw_arg *untagged; /* a key that lacks its expected hash tag, or NULL */
};

/* Matches the command's keys against the families, fills in `found`, and returns the action to take. */
enum kw_family_action kw_family_classify(const struct kw_families *families, const struct kw_command *cmd,
                                         const struct kw_arg *argv, size_t argc, struct kw_family_match_result *found,
                                         struct kw_str *error);

/* rules.c: applies the rules of the matched family. `action` is the result of kw_family_classify(). */
enum kw_family_action kw_family_rules_apply(struct kw_mapping *mapping, const struct kw_family_match_result *found,
                                            enum kw_family_action action);

/* stats.c: reports changed counters to the metadata service every two seconds. Call it on each tick. */
void kw_family_stats_tick(struct kw_worker *worker);

#endif
