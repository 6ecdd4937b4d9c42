/*
 * The status of a cluster according to the metadata service. status_read.c fetches and evaluates it, and status_print.c
 * formats it. Without the service, status_proxy.c does both with a proxy's view. Main thread.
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
    char error[512];    /* set if `reached` is false */
    redisReply *status; /* owned, like the other replies; NULL if the request failed */
    redisReply *shards;
    redisReply *nodes;
    redisReply *proxies;
    redisReply *operations;
    struct kw_cli_meta_view members[KW_CLI_STATUS_MEMBERS_MAX]; /* in the order of `members` in status */
    redisReply *proxy_info;                                     /* owned; if set, it replaces all other replies */
    char proxy_address[KW_CLI_ADDRESS_SIZE];
    long long proxy_unavailable_slots;
    struct kw_str reasons; /* owned; why the cluster is degraded, one per line */
};

/* Fetches and evaluates the status. Overwrites `status`. Free its contents with kw_cli_status_deinit. */
void kw_cli_status_read(struct kw_cli_status *status, struct kw_cli_meta_link *link);
void kw_cli_status_deinit(struct kw_cli_status *status);

/* Like kw_cli_status_read, for the metadata nodes only. */
void kw_cli_status_read_members(struct kw_cli_status *status, struct kw_cli_meta_link *link);

/* Like kw_cli_status_read, for the metadata nodes and proxies only. */
void kw_cli_status_read_service(struct kw_cli_status *status, struct kw_cli_meta_link *link);

/* Sets `proxy_info` and `reached` if one of the target's proxies responds. For a status that was not `reached`. */
void kw_cli_status_read_proxy(struct kw_cli_status *status, const struct kw_cli_target *target);
/* These format the details in `proxy_info`. The second adds them to `object` and returns it. */
void kw_cli_status_proxy_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out);
json_t *kw_cli_status_proxy_json(const struct kw_cli_status *status, json_t *object);

/* Returns the number of slots that the metadata service considers unavailable. */
long long kw_cli_status_unavailable_slots(const struct kw_cli_status *status);

/* Returns an enum kw_exit. */
int kw_cli_status_code(const struct kw_cli_status *status);

/* These format the status as tables of at most `width` columns (0 for no limit), or as a JSON object. */
void kw_cli_status_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out);
json_t *kw_cli_status_json(const struct kw_cli_status *status); /* returns a new reference */

/* These format only the metadata nodes, the shards or the proxies. */
json_t *kw_cli_status_members_json(const struct kw_cli_status *status); /* returns a new reference */
void kw_cli_status_members_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out);
void kw_cli_status_shards_print(const redisReply *shards, const redisReply *nodes, unsigned width, struct kw_str *out);
/* Formats each shard's in-sync set, and what a crash of its primary would lose. */
void kw_cli_status_exposure_print(const redisReply *shards, unsigned width, struct kw_str *out);
void kw_cli_status_proxies_print(const redisReply *proxies, unsigned width, struct kw_str *out);

#endif
