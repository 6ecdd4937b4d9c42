/*
 * Decides which proxy each client is told about, and publishes the events when that changes.
 *
 * A client IP address gets the ready proxy with the highest score for it (rendezvous hashing; Thaler and Ravishankar,
 * 1998). All proxies therefore give the same reply, and the loss of one moves only its own clients. The address then
 * keeps its proxy for as long as it has a connection to this port and the proxy stays ready. A proxy that joins or
 * returns thus never disturbs a client that polls.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/digest.h"
#include "proxy/sentinel/internal.h"
#include "proxy/settings.h"

/* ---- Addresses */

static struct kw_sentinel_address address_of(const struct kw_sentinel_client *client, const char *host,
                                             const unsigned ports[2]) {
    return (struct kw_sentinel_address){host[0] ? host : client->local_host,
                                        ports[client->tls] ? ports[client->tls] : ports[!client->tls]};
}

struct kw_sentinel_address kw_sentinel_data_address(const struct kw_sentinel_client *client,
                                                    const struct kw_sentinel_proxy *proxy) {
    return address_of(client, proxy->host, proxy->ports);
}

struct kw_sentinel_address kw_sentinel_peer_address(const struct kw_sentinel_client *client,
                                                    const struct kw_sentinel_proxy *proxy) {
    return address_of(client, proxy->host, proxy->sentinel_ports);
}

/* Proxies are identified by address, which a restart keeps. */
static bool is_same(const struct kw_sentinel_proxy *a, const struct kw_sentinel_proxy *b) {
    if (a->self && b->self) return true;
    return a->ports[0] == b->ports[0] && a->ports[1] == b->ports[1] && strcmp(a->host, b->host) == 0;
}

static const struct kw_sentinel_proxy *find(const struct kw_sentinel_proxy *list, size_t count,
                                            const struct kw_sentinel_proxy *proxy) {
    for (size_t i = 0; i < count; i++) {
        if (is_same(&list[i], proxy)) return &list[i];
    }
    return NULL;
}

/* ---- Events */

/* node-redis reacts only to +sdown, and other clients only to +switch-master. `to` is NULL if no proxy is ready. */
static void publish_move(struct kw_sentinel_placement *placement, const struct kw_sentinel_proxy *from,
                         const struct kw_sentinel_proxy *to) {
    struct kw_sentinel_client *client;
    struct kw_arg name;
    LIST_FOREACH(client, &placement->clients, placement_entry) {
        struct kw_sentinel_address old = kw_sentinel_data_address(client, from);
        for (const char *cursor = client->sentinel->settings->sentinel.master_names;
             kw_sentinel_next_name(&cursor, &name);) {
            if (from->ready)
                kw_sentinel_publish(client, "+sdown", "master %.*s %s %u", (int)name.len, name.data, old.host,
                                    old.port);
            if (!to) continue;
            struct kw_sentinel_address next = kw_sentinel_data_address(client, to);
            kw_sentinel_publish(client, "+switch-master", "%.*s %s %u %s %u", (int)name.len, name.data, old.host,
                                old.port, next.host, next.port);
        }
    }
}

static void publish_new_peer(struct kw_sentinel_placement *placement, const struct kw_sentinel_proxy *peer) {
    struct kw_sentinel_client *client;
    struct kw_arg name;
    LIST_FOREACH(client, &placement->clients, placement_entry) {
        struct kw_sentinel_address at = kw_sentinel_peer_address(client, peer);
        struct kw_sentinel_address master = kw_sentinel_data_address(client, &placement->proxy);
        for (const char *cursor = client->sentinel->settings->sentinel.master_names;
             kw_sentinel_next_name(&cursor, &name);) {
            kw_sentinel_publish(client, "+sentinel", "sentinel %s %s %u @ %.*s %s %u", peer->id, at.host, at.port,
                                (int)name.len, name.data, master.host, master.port);
        }
    }
}

/* ---- Assignment */

/* Returns the ready proxy with the highest score for this IP address, or NULL. */
static const struct kw_sentinel_proxy *choose(const struct kw_sentinel *sentinel, const char *ip) {
    const struct kw_sentinel_proxy *best = NULL;
    char best_score[KW_SHA1_HEX + 1] = "";
    for (size_t i = 0; i < sentinel->proxy_count; i++) {
        const struct kw_sentinel_proxy *proxy = &sentinel->proxies[i];
        char text[INET6_ADDRSTRLEN + KW_SEED_HOST_MAX + 32], score[KW_SHA1_HEX + 1];
        if (!proxy->ready) continue;
        snprintf(text, sizeof(text), "%s %s %u %u", ip, proxy->host, proxy->ports[0], proxy->ports[1]);
        kw_sha1_hex(text, strlen(text), score);
        if (strcmp(score, best_score) <= 0) continue;
        memcpy(best_score, score, sizeof(score));
        best = proxy;
    }
    return best;
}

/* Keeps the placement's proxy if it is ready, and otherwise moves its clients. */
static void update(const struct kw_sentinel *sentinel, struct kw_sentinel_placement *placement) {
    bool assigned = placement->proxy.id[0] != '\0';
    const struct kw_sentinel_proxy *next = find(sentinel->proxies, sentinel->proxy_count, &placement->proxy);
    bool stays = next && next->ready;
    if (!stays) next = choose(sentinel, placement->ip);
    if (assigned && !(stays && placement->proxy.ready)) publish_move(placement, &placement->proxy, next);
    if (next)
        placement->proxy = *next;
    else if (assigned)
        placement->proxy.ready = false;
    else
        placement->proxy = sentinel->proxies[0];
}

/* Returns true if a proxy from an earlier list was ready and no longer is. */
static bool is_lost(const struct kw_sentinel *sentinel, const struct kw_sentinel_proxy *earlier) {
    const struct kw_sentinel_proxy *now = find(sentinel->proxies, sentinel->proxy_count, earlier);
    return earlier->ready && !(now && now->ready);
}

/*
 * Clients such as Jedis query one Sentinel and listen to all of them. If this process has not been queried, it cannot
 * know which proxy they use, so it reports the loss of any proxy. That is harmless for a client that is elsewhere.
 */
static void apply_changes(const struct kw_sentinel *sentinel, struct kw_sentinel_placement *placement,
                          const struct kw_sentinel_proxy *old, size_t old_count) {
    struct kw_sentinel_proxy before = placement->proxy;
    update(sentinel, placement);
    for (size_t i = 0; i < old_count && !placement->reported && placement->proxy.ready; i++) {
        if (!is_same(&old[i], &before) && is_lost(sentinel, &old[i]))
            publish_move(placement, &old[i], &placement->proxy);
    }
    for (size_t i = 1; i < sentinel->proxy_count; i++) {
        if (!find(old, old_count, &sentinel->proxies[i])) publish_new_peer(placement, &sentinel->proxies[i]);
    }
}

static bool has_changed(const struct kw_sentinel *sentinel, const struct kw_sentinel_proxy *old, size_t old_count) {
    bool changed = old_count != sentinel->proxy_count;
    for (size_t i = 0; i < old_count && !changed; i++) {
        const struct kw_sentinel_proxy *now = &sentinel->proxies[i];
        changed = !is_same(&old[i], now) || old[i].ready != now->ready || strcmp(old[i].id, now->id) != 0;
    }
    return changed;
}

bool kw_sentinel_set_proxies(struct kw_sentinel *sentinel, struct kw_sentinel_proxy *proxies, size_t count) {
    struct kw_sentinel_proxy *old = sentinel->proxies;
    size_t old_count = sentinel->proxy_count;
    sentinel->proxies = proxies;
    sentinel->proxy_count = count;
    bool changed = sentinel->settled && has_changed(sentinel, old, old_count);
    struct kw_table_node *node = NULL;
    while (changed && (node = kw_table_next(&sentinel->placements, node)))
        apply_changes(sentinel, KW_CONTAINER_OF(node, struct kw_sentinel_placement, node), old, old_count);
    kw_free(old);
    return changed;
}

const struct kw_sentinel_proxy *kw_sentinel_master(struct kw_sentinel_client *client) {
    KW_ASSERT(client->sentinel->settled);
    update(client->sentinel, client->placement);
    client->placement->reported = true;
    return &client->placement->proxy;
}

void kw_sentinel_placement_join(struct kw_sentinel_client *client, const char *ip) {
    struct kw_table *table = &client->sentinel->placements;
    struct kw_table_node *node = kw_table_find(table, ip, strlen(ip));
    struct kw_sentinel_placement *placement;
    if (node) {
        placement = KW_CONTAINER_OF(node, struct kw_sentinel_placement, node);
    } else {
        placement = kw_calloc(1, sizeof(*placement));
        snprintf(placement->ip, sizeof(placement->ip), "%s", ip);
        kw_table_add(table, &placement->node, placement->ip, strlen(placement->ip));
    }
    client->placement = placement;
    LIST_INSERT_HEAD(&placement->clients, client, placement_entry);
}

void kw_sentinel_placement_leave(struct kw_sentinel_client *client) {
    struct kw_sentinel_placement *placement = client->placement;
    LIST_REMOVE(client, placement_entry);
    if (!LIST_EMPTY(&placement->clients)) return;
    kw_table_remove(&client->sentinel->placements, &placement->node);
    kw_free(placement);
}
