/*
 * Commands of clients in database 0, where families are configured (see cluster/keyspace/family.h). Worker's thread.
 */
#ifndef KW_PROXY_KEYSPACE_FAMILY_H
#define KW_PROXY_KEYSPACE_FAMILY_H

#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_families;
struct kw_mapping;
struct kw_worker;

enum kw_family_way {
    KW_FAMILY_PASS,   /* the command goes on as it is */
    KW_FAMILY_MAP,    /* it names keys of families, which have other names at the nodes */
    KW_FAMILY_REFUSE, /* `error` is the reply */
    KW_FAMILY_DONE,   /* it has been mapped */
};

/* The family of a command. */
struct kw_family_found {
    int family;                 /* of its first key that has one; -1: none has */
    const struct kw_arg *plain; /* a key without the tag that it should have; NULL: there is none */
};

/* What has to be done with a command. */
enum kw_family_way kw_family_way(const struct kw_families *families, const struct kw_command *cmd,
                                 const struct kw_arg *argv, size_t argc, struct kw_family_found *found,
                                 struct kw_str *error);

/* family_rules.c: applies the rules of the family that was found. `way` is what kw_family_way() said. */
enum kw_family_way kw_family_rules_apply(struct kw_mapping *mapping, const struct kw_family_found *found,
                                         enum kw_family_way way);

/* family_stats.c: reports changed counters to the metadata service every two seconds. Call it on each tick. */
void kw_family_stats_tick(struct kw_worker *worker);

#endif
