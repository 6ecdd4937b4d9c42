/* The leader's view of the registered proxies, and of their part in key family changes. Runs on the loop's thread. */
#ifndef KW_RAFT_COMMANDS_PROXIES_H
#define KW_RAFT_COMMANDS_PROXIES_H

#include "raft/api/call.h"

/* The versioned events that a proxy acknowledges. */
enum kw_proxy_ack {
    KW_PROXY_FENCED,  /* it no longer uses the primary that this failover replaces */
    KW_PROXY_FLUSHED, /* it has carried out this script flush */
    KW_PROXY_AGREED,  /* it has completed this phase of a key family change */
    KW_PROXY_ACK_COUNT,
};

/* ---- proxies.c */
kw_api_handler kw_api_proxies;
/* Handles the arguments "id version" and writes the reply. Returns true if the acknowledgment was recorded. */
bool kw_api_proxy_acknowledge(struct kw_api_call *call, enum kw_proxy_ack ack);
/* Returns true if every responsive proxy has acknowledged the fence with that version. */
bool kw_api_proxies_are_fenced(const struct kw_api *api, uint64_t version);
/* Returns true if every recently seen proxy has acknowledged that script flush. */
bool kw_api_proxies_have_flushed(const struct kw_api *api, uint64_t version);
/* Returns the highest 'durable' level of any registered proxy or its key families. */
unsigned kw_api_proxies_durable(const struct kw_api *api);
/* Records that a proxy has read the families and must acknowledge changes. Returns the number of other proxies. */
size_t kw_api_proxy_starting(struct kw_api *api, const struct kw_arg *id);
/*
 * Appends the proxies that have not acknowledged that phase of a change. Returns true if it left out one that has been
 * replaced and is about to expire.
 */
bool kw_api_proxies_list_unacked(struct kw_api *api, uint64_t version, struct kw_api_list *list);

/* ---- families.c */
uint64_t kw_api_families_version(const struct kw_api *api); /* of the active families; 0 if never set */
/* Records that a proxy is about to expire, although it may still be serving clients. Returns false on failure. */
bool kw_api_families_record_expiry(struct kw_api *api, const struct kw_ptable_item *proxy);

#endif
