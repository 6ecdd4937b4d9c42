/*
 * The status of a cluster, as the metadata service has it: read and judged by
 * status_read.c, printed by status_print.c. Main thread.
 */
#ifndef KW_CLI_INSPECT_STATUS_H
#define KW_CLI_INSPECT_STATUS_H

#include <hiredis/hiredis.h>
#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/str.h"
#include "cli/lib/meta_link.h"

enum { KW_CLI_STATUS_MEMBERS_MAX = 16 };

struct kw_cli_status {
    bool reached;
    char error[512];    /* why not */
    redisReply *status; /* own, as the other replies; NULL where it was not answered */
    redisReply *shards;
    redisReply *nodes;
    redisReply *proxies;
    redisReply *operations;
    struct kw_cli_meta_view members[KW_CLI_STATUS_MEMBERS_MAX]; /* in the order of `members` in status */
    struct kw_str reasons;                                      /* own; why it is degraded, a line each */
};

/* Asks, and judges. `status` is overwritten; kw_cli_status_deinit frees what is in it. */
void kw_cli_status_read(struct kw_cli_status *status, struct kw_cli_meta_link *link);
void kw_cli_status_deinit(struct kw_cli_status *status);

/* The same for STATUS and the members alone. */
void kw_cli_status_read_members(struct kw_cli_status *status, struct kw_cli_meta_link *link);

/* The same, and the proxies: all that is not a Redis node. */
void kw_cli_status_read_service(struct kw_cli_status *status, struct kw_cli_meta_link *link);

/* Returns the number of slots that the metadata service considers unavailable. */
long long kw_cli_status_unavailable_slots(const struct kw_cli_status *status);

/* An enum kw_exit. */
int kw_cli_status_code(const struct kw_cli_status *status);

/* As tables fitted to `width` columns (0: any), and as one JSON object. */
void kw_cli_status_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out);
json_t *kw_cli_status_json(const struct kw_cli_status *status); /* returns a new reference */

/* The members alone, and the table of the shards alone. */
json_t *kw_cli_status_members_json(const struct kw_cli_status *status); /* returns a new reference */
void kw_cli_status_members_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out);
void kw_cli_status_shards_print(const redisReply *shards, const redisReply *nodes, unsigned width, struct kw_str *out);

#endif
