/* Reads a record of the proxies table: "address version workers map_version item;item;...". Thread-safe. */
#pragma once

#include "base/arg.h"
#include "raft/pages/table.h"

/*
 * A proxy's client IDs are the KW_CLIENT_ID_SPAN numbers that start at the item "clients". All are below
 * KW_CLIENT_ID_LIMIT, so they are exact in a double.
 */
#define KW_CLIENT_ID_SPAN  (UINT64_C(1) << 40)
#define KW_CLIENT_ID_LIMIT (UINT64_C(1) << 53)

/* The bytes of all answers to one relayed question (meta/proxies/relay.c). They must fit in KW_META_REPLY_MAX. */
enum { KW_RELAY_ANSWERS_MAX = 12 * 1024 * 1024 };

/* Returns all items, borrowed from the record. */
static inline struct kw_arg kw_proxy_record_items(const struct kw_pages_table_item *proxy) {
    struct kw_arg rest = {proxy->value, proxy->value_len};
    for (int i = 0; i < 4; i++) (void)kw_arg_cut(&rest, ' ');
    return rest;
}

/* Returns the value of the item "name value", borrowed from the record. It is empty if there is no such item. */
static inline struct kw_arg kw_proxy_record_item(const struct kw_pages_table_item *proxy, const char *name) {
    struct kw_arg rest = kw_proxy_record_items(proxy);
    while (rest.len > 0) {
        struct kw_arg item = kw_arg_cut(&rest, ';');
        if (kw_arg_equals(kw_arg_cut(&item, ' '), name)) return item;
    }
    return kw_arg_of("");
}

enum kw_proxy_writes {
    KW_PROXY_WRITES_DURABLE, /* all of them wait for the in-sync replicas */
    KW_PROXY_WRITES_ASYNC,   /* the proxy, a user or a key family has opted out */
    KW_PROXY_WRITES_UNKNOWN, /* a proxy of release 0.2 does not report that, and opts out by default */
};

static inline enum kw_proxy_writes kw_proxy_record_writes(const struct kw_pages_table_item *proxy) {
    struct kw_arg writes = kw_proxy_record_item(proxy, "writes");
    if (kw_arg_equals(writes, "durable")) return KW_PROXY_WRITES_DURABLE;
    return kw_arg_equals(writes, "async") ? KW_PROXY_WRITES_ASYNC : KW_PROXY_WRITES_UNKNOWN;
}
