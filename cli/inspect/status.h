/* The status of a cluster according to the metadata service, in the parts that other commands show. Main thread. */
#pragma once

#include <hiredis/hiredis.h>
#include <jansson.h>

#include "base/str.h"
#include "cli/connect/meta.h"
#include "cli/inspect/certificates.h"

#define KW_CLI_LOADING_ADVICE   "Wait for it to finish. Interrupting it starts the load over."
#define KW_CLI_UNMANAGED_GAP    "No metadata service manages this cluster, so a failover can lose acknowledged writes."
#define KW_CLI_UNMANAGED_ORDER  "Without a metadata service, order and atomicity hold only within a slot."
#define KW_CLI_UNMANAGED_ADVICE "To prevent that, load the Keyway module, and attach the cluster to a metadata service."

enum { KW_CLI_STATUS_MEMBERS_MAX = 16, KW_CLI_PROXY_UNRESPONSIVE_MS = 12000 };

struct kw_cli_status {
    bool reached;
    const char *error;  /* if `reached` is false; valid until the next call on the link */
    redisReply *status; /* owned, like the other replies; NULL if the request failed */
    redisReply *shards;
    redisReply *nodes;
    redisReply *proxies;
    redisReply *operations;
    redisReply *hosts;
    struct kw_cli_meta_view members[KW_CLI_STATUS_MEMBERS_MAX]; /* in the order of `members` in status */
    redisReply *proxy_info;                                     /* owned; if set, it replaces all other replies */
    json_t *warnings;                                           /* owned; an array of strings, or NULL */
    char proxy_address[KW_CLI_ADDRESS_SIZE];
    long long unavailable_slots;
    struct kw_str reasons; /* owned; why the cluster is degraded, one per line */
};

/* These overwrite `status` with that of the metadata nodes, or of those and the proxies. The second gives no reasons
 * for processes that `host_notices` explains. */
void kw_cli_status_read_members(struct kw_cli_status *status, struct kw_cli_meta_link *link);
void kw_cli_status_read_service(struct kw_cli_status *status, struct kw_cli_meta_link *link);
/* Overwrites `status` with that of the whole cluster. Without a metadata node, a proxy reports it. */
void kw_cli_status_read_all(struct kw_cli_status *status, struct kw_cli_meta_link *link);
void kw_cli_status_deinit(struct kw_cli_status *status);

/* Adds the metadata nodes and the proxies of `status` to `certificates`. */
void kw_cli_status_list_certificates(const struct kw_cli_status *status, struct kw_cli_certificates *certificates);

/* Returns true if one of the `host_notices` in a reply to KEYWAY STATUS reports the process at `address` as down. */
bool kw_cli_status_host_explains(const redisReply *status, const char *address);

/* These format the metadata nodes, the shards or the proxies. */
json_t *kw_cli_status_members_json(const struct kw_cli_status *status); /* returns a new reference */
void kw_cli_status_members_print(const struct kw_cli_status *status, bool with_raft, struct kw_str *out);
void kw_cli_status_shards_print(const redisReply *shards, const redisReply *nodes, struct kw_str *out);
/* Formats each shard's in-sync set, and what a crash of its primary would lose. */
void kw_cli_status_exposure_print(const redisReply *shards, struct kw_str *out);
void kw_cli_status_proxies_print(const redisReply *proxies, struct kw_str *out);

/* These take a reply to KEYWAY STATUS. Returns the highest format level that a connected metadata node supports. */
long long kw_cli_status_newest_level(const redisReply *status);
/* Returns true if that level is not active yet, so that `keyway-cli meta finalize` is outstanding. */
bool kw_cli_status_awaits_finalize(const redisReply *status);
