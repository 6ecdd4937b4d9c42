/* The leader's view of the registered proxies. Runs on the loop's thread. */
#pragma once

#include "cluster/nodes/node_info.h"
#include "meta/api/api.h"

/* The versioned events that a proxy acknowledges. */
enum kw_proxy_ack {
    KW_PROXY_FENCED,   /* it no longer uses the primary that this failover replaces */
    KW_PROXY_FLUSHED,  /* it has carried out this script flush */
    KW_PROXY_LOADED,   /* it uses the key families with this version */
    KW_PROXY_ENFORCED, /* it enforces the ACL users with this version */
    KW_PROXY_ACK_COUNT,
};

kw_api_handler kw_proxy_registry_reply;
/* Handles the arguments "id version" and writes the reply. Returns true if the acknowledgment was recorded. */
bool kw_proxy_registry_acknowledge(struct kw_api_call *call, enum kw_proxy_ack ack);
/* Returns true if every responsive proxy has acknowledged that version. A script flush waits for slower ones too. */
bool kw_proxy_registry_all_acknowledged(const struct kw_api *api, enum kw_proxy_ack ack, uint64_t version);
/* Returns whether the proxy with this record keeps reporting. It is unknown on a follower, and just after an election.
 */
enum kw_health kw_proxy_registry_health(const struct kw_api *api, const struct kw_pages_table_item *proxy);
/* Returns the highest 'durable' level of any registered proxy or its key families. */
unsigned kw_proxy_registry_durable(const struct kw_api *api);

/* Returns true if the proxy with this record has just reported to this leader, and is not draining. */
bool kw_proxy_registry_is_serving(const struct kw_api *api, const struct kw_pages_table_item *proxy);
