/*
 * Decides which proxy each client is told about, and publishes the events when that changes.
 *
 * The ready proxies are ranked for each client IP address (rendezvous hashing; Thaler and Ravishankar, 1998), in the
 * same order on every proxy. Connections from one address take turns down that ranking, and each keeps its answer.
 *
 * Some clients compare the answers from several connections, and take a difference for a failover. They instead share
 * the address's placement: the first proxy in the ranking, kept for as long as one of them is connected and the
 * proxy stays ready. A proxy that joins or returns thus never disturbs a client that polls.
 *
 * When go-redis learns of another proxy, it closes the connections that are in use and repeats their commands, which
 * may have run. So it moves late: it stays on a draining proxy until that has closed its connections between commands.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/digest.h"
#include "base/hash.h"
#include "base/net/address.h"
#include "proxy/sentinel/internal.h"
#include "proxy/settings/settings.h"

enum { CONFLICTS_MAX = 16, CONFLICTS_WINDOW_MS = 10 * 1000 };

/* ---- Addresses */

/* With `bind 127.0.0.1 10.0.0.14`, this proxy registers a loopback address, which remote clients cannot use. */
static struct kw_sentinel_address address_of(const struct kw_sentinel_client *client,
                                             const struct kw_sentinel_proxy *proxy, const unsigned ports[2]) {
    const char *host = proxy->host;
    bool announced = client->sentinel->settings->sentinel.announce_host[0] != '\0';
    if (!host[0] || (proxy->self && !announced && kw_address_is_loopback_host(host))) host = client->local_host;
    return (struct kw_sentinel_address){host, ports[client->tls] ? ports[client->tls] : ports[!client->tls]};
}

struct kw_sentinel_address kw_sentinel_placement_data_address(const struct kw_sentinel_client *client,
                                                              const struct kw_sentinel_proxy *proxy) {
    return address_of(client, proxy, proxy->ports);
}

struct kw_sentinel_address kw_sentinel_placement_peer_address(const struct kw_sentinel_client *client,
                                                              const struct kw_sentinel_proxy *proxy) {
    return address_of(client, proxy, proxy->sentinel_ports);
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

/* node-redis reacts only to +sdown, and other clients only to +switch-master. `to` is not ready if no proxy is. */
static void publish_switch(struct kw_sentinel_client *client, const struct kw_sentinel_proxy *from,
                           const struct kw_sentinel_proxy *to, bool with_sdown) {
    struct kw_sentinel_address old = kw_sentinel_placement_data_address(client, from);
    struct kw_sentinel_address next = kw_sentinel_placement_data_address(client, to);
    struct kw_arg name;
    for (const char *cursor = client->sentinel->settings->sentinel.master_names;
         kw_sentinel_next_name(&cursor, &name);) {
        if (with_sdown)
            kw_sentinel_cmd_publish(client, "+sdown", "master %.*s %s %u", (int)name.len, name.data, old.host,
                                    old.port);
        if (to->ready) {
            kw_sentinel_cmd_publish(client, "+switch-master", "%.*s %s %u %s %u", (int)name.len, name.data, old.host,
                                    old.port, next.host, next.port);
        }
    }
}

static void publish_new_peer(struct kw_sentinel_client *client, const struct kw_sentinel_proxy *peer) {
    struct kw_sentinel_address at = kw_sentinel_placement_peer_address(client, peer);
    struct kw_sentinel_address master =
        kw_sentinel_placement_data_address(client, kw_sentinel_placement_peek_master(client));
    struct kw_arg name;
    for (const char *cursor = client->sentinel->settings->sentinel.master_names;
         kw_sentinel_next_name(&cursor, &name);) {
        kw_sentinel_cmd_publish(client, "+sentinel", "sentinel %s %s %u @ %.*s %s %u", peer->id, at.host, at.port,
                                (int)name.len, name.data, master.host, master.port);
    }
}

/* ---- Assignment */

struct rank {
    char score[KW_SHA1_HEX + 1];
    const struct kw_sentinel_proxy *proxy;
};

static int compare_ranks(const void *a, const void *b) {
    return strcmp(((const struct rank *)b)->score, ((const struct rank *)a)->score);
}

/* Returns the ready proxy that has this turn in the ranking for the IP address, or NULL if none is ready. */
static const struct kw_sentinel_proxy *choose(const struct kw_sentinel *sentinel, const char *ip, unsigned turn) {
    struct rank *ranks = kw_calloc(sentinel->proxy_count, sizeof(*ranks));
    size_t count = 0;
    for (size_t i = 0; i < sentinel->proxy_count; i++) {
        const struct kw_sentinel_proxy *proxy = &sentinel->proxies[i];
        char text[INET6_ADDRSTRLEN + KW_SEED_HOST_MAX + 32];
        if (!proxy->ready) continue;
        snprintf(text, sizeof(text), "%s %s %u %u", ip, proxy->host, proxy->ports[0], proxy->ports[1]);
        kw_digest_sha1_hex(text, strlen(text), ranks[count].score);
        ranks[count++].proxy = proxy;
    }
    qsort(ranks, count, sizeof(*ranks), compare_ranks);
    const struct kw_sentinel_proxy *chosen = count ? ranks[turn % count].proxy : NULL;
    kw_free(ranks);
    return chosen;
}

/* Keeps `proxy` if it is ready, and otherwise replaces it. Returns true if its clients need an event. */
static bool update(const struct kw_sentinel *sentinel, struct kw_sentinel_proxy *proxy,
                   const struct kw_sentinel_placement *placement, unsigned turn) {
    bool assigned = proxy->id[0] != '\0', was_ready = proxy->ready;
    const struct kw_sentinel_proxy *next = find(sentinel->proxies, sentinel->proxy_count, proxy);
    if (next && next->finishing && placement->moves_late && was_ready) return false;
    bool stays = next && next->ready;
    if (!stays) next = choose(sentinel, placement->ip, turn);
    if (next)
        *proxy = *next;
    else if (assigned)
        proxy->ready = false;
    else
        *proxy = sentinel->proxies[0];
    return assigned && !(stays && was_ready);
}

/* Returns true if a proxy from an earlier list was ready and no longer is. */
static bool is_lost(const struct kw_sentinel *sentinel, const struct kw_sentinel_proxy *earlier) {
    const struct kw_sentinel_proxy *now = find(sentinel->proxies, sentinel->proxy_count, earlier);
    return earlier->ready && !(now && now->ready);
}

static void update_own(struct kw_sentinel_client *client) {
    struct kw_sentinel_proxy before = *client->own;
    if (update(client->sentinel, client->own, client->placement, client->turn))
        publish_switch(client, &before, client->own, before.ready);
}

/*
 * Most clients query on one connection and listen on another. Which proxy such a listener uses is unknown, so it is
 * told of the loss of any proxy, unless it moves late.
 *
 * Jedis queries and listens on one connection to each Sentinel, and uses whichever answer came last. If the proxy that
 * gave that answer named itself and then dies, only the other connections can move the client. They repeat their own
 * answer, which changes nothing for a client that already uses it.
 */
static void apply_changes(const struct kw_sentinel *sentinel, struct kw_sentinel_placement *placement,
                          const struct kw_sentinel_proxy *old, size_t old_count) {
    struct kw_sentinel_proxy before = placement->proxy;
    bool moved = update(sentinel, &placement->proxy, placement, 0);
    struct kw_sentinel_client *client;
    LIST_FOREACH(client, &placement->clients, placement_entry) {
        struct kw_sentinel_proxy told = client->own ? *client->own : before;
        if (client->own) update_own(client);
        if (kw_sentinel_cmd_subscription_count(client) == 0) continue;
        if (moved && !client->own) publish_switch(client, &before, &placement->proxy, before.ready);
        bool told_of_any = !(client->queried && client->shares) && !placement->moves_late;
        for (size_t i = 0; i < old_count && told_of_any; i++) {
            if (!(told.ready && is_same(&old[i], &told)) && is_lost(sentinel, &old[i]))
                publish_switch(client, &old[i], client->own ? client->own : &placement->proxy, !client->queried);
        }
        for (size_t i = 1; i < sentinel->proxy_count; i++) {
            if (!find(old, old_count, &sentinel->proxies[i])) publish_new_peer(client, &sentinel->proxies[i]);
        }
    }
}

static bool has_changed(const struct kw_sentinel *sentinel, const struct kw_sentinel_proxy *old, size_t old_count) {
    bool changed = old_count != sentinel->proxy_count;
    for (size_t i = 0; i < old_count && !changed; i++) {
        const struct kw_sentinel_proxy *now = &sentinel->proxies[i];
        changed = !is_same(&old[i], now) || old[i].ready != now->ready || old[i].finishing != now->finishing ||
                  strcmp(old[i].id, now->id) != 0;
    }
    return changed;
}

bool kw_sentinel_placement_set_proxies(struct kw_sentinel *sentinel, struct kw_sentinel_proxy *proxies, size_t count) {
    KW_ASSERT(count > 0 && proxies[0].self);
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

/* Returns true if a client that is still connected may be using the placement's proxy. */
static bool is_held(const struct kw_sentinel_placement *placement) {
    const struct kw_sentinel_client *client;
    LIST_FOREACH(client, &placement->clients, placement_entry) {
        if (!client->own && (client->queried || kw_sentinel_cmd_subscription_count(client) > 0)) return true;
    }
    return false;
}

const struct kw_sentinel_proxy *kw_sentinel_placement_peek_master(struct kw_sentinel_client *client) {
    KW_ASSERT(client->sentinel->settled);
    struct kw_sentinel_proxy *proxy = client->own ? client->own : &client->placement->proxy;
    if (!client->own && !is_held(client->placement)) *proxy = (struct kw_sentinel_proxy){0};
    if (!proxy->id[0]) update(client->sentinel, proxy, client->placement, client->own ? client->turn : 0);
    return proxy;
}

const struct kw_sentinel_proxy *kw_sentinel_placement_master(struct kw_sentinel_client *client) {
    struct kw_sentinel *sentinel = client->sentinel;
    struct kw_sentinel_placement *placement = client->placement;
    if (client->shares || sentinel->settings->sentinel.spread == KW_SPREAD_ADDRESS) {
        client->queried &= !client->own; /* it does not hold the placement yet */
        kw_free(client->own);
        client->own = NULL;
    } else if (!client->queried) {
        client->own = kw_calloc(1, sizeof(*client->own));
        client->turn = sentinel->turns[kw_fnv1a_text(KW_FNV1A_INIT, placement->ip) % KW_SENTINEL_TURN_COUNTERS]++;
    }
    const struct kw_sentinel_proxy *proxy = kw_sentinel_placement_peek_master(client);
    client->queried = true;
    return proxy;
}

/* ---- Clients that compare answers */

/*
 * redis-py queries whenever it connects, and closes its connections if the answer has changed. Threads that query at
 * the same time use several connections, whose different answers would keep that going. Separate processes look the
 * same, but query rarely.
 */
const struct kw_sentinel_proxy *kw_sentinel_placement_pooled_master(struct kw_sentinel_client *client) {
    struct kw_sentinel_placement *placement = client->placement;
    client->shares |= placement->pooled;
    const struct kw_sentinel_proxy *proxy = kw_sentinel_placement_master(client);
    struct kw_sentinel_address address = kw_sentinel_placement_data_address(client, proxy);
    uint32_t host = kw_fnv1a_text(KW_FNV1A_INIT, address.host);
    if (kw_clock_ms() - client->conflicts_ms > CONFLICTS_WINDOW_MS) {
        client->conflicts_ms = kw_clock_ms();
        client->conflicts = 0;
    }
    client->conflicts += address.port != placement->pool_port || host != placement->pool_host;
    placement->pooled |= client->conflicts >= CONFLICTS_MAX;
    placement->pool_port = address.port;
    placement->pool_host = host;
    return proxy;
}

/*
 * A client that lists the Sentinels first (node-redis) or repeatedly (Redisson) is polling the topology. Others do that
 * once, after they have their address.
 */
void kw_sentinel_placement_note_peer_list(struct kw_sentinel_client *client) {
    client->shares |= !client->queried || client->listed_peers;
    client->listed_peers = true;
}

/* go-redis has a pool like redis-py. It names itself before it queries. */
void kw_sentinel_placement_note_library(struct kw_sentinel_client *client, struct kw_arg name) {
    if (!kw_starts_with(name.data, name.len, "go-redis") || client->own || client->placement->moves_late) return;
    char ip[INET6_ADDRSTRLEN];
    memcpy(ip, client->placement->ip, sizeof(ip));
    kw_sentinel_placement_leave(client);
    kw_sentinel_placement_join(client, ip, true);
    client->shares = true;
}

/* Any proxy counts, because a client whose Sentinel has just shut down may use a proxy that this one never told it. */
bool kw_sentinel_placement_awaits_drain(const struct kw_sentinel_client *client) {
    for (size_t i = 0; i < client->sentinel->proxy_count && client->placement->moves_late; i++) {
        if (client->sentinel->proxies[i].closing) return true;
    }
    return false;
}

/* ---- Connections */

void kw_sentinel_placement_join(struct kw_sentinel_client *client, const char *ip, bool moves_late) {
    struct kw_table *table = &client->sentinel->placements;
    size_t key_len = strlen(ip) + moves_late; /* the terminator distinguishes the two placements of an address */
    struct kw_table_node *node = kw_table_find(table, ip, key_len);
    struct kw_sentinel_placement *placement;
    if (node) {
        placement = KW_CONTAINER_OF(node, struct kw_sentinel_placement, node);
    } else {
        placement = kw_calloc(1, sizeof(*placement));
        snprintf(placement->ip, sizeof(placement->ip), "%s", ip);
        placement->moves_late = moves_late;
        kw_table_add(table, &placement->node, placement->ip, key_len);
    }
    client->placement = placement;
    LIST_INSERT_HEAD(&placement->clients, client, placement_entry);
}

void kw_sentinel_placement_restore(struct kw_sentinel_client *client, const struct kw_sentinel_proxy *own,
                                   const struct kw_sentinel_proxy *shared) {
    struct kw_sentinel_placement *placement = client->placement;
    if (own) {
        client->own = memcpy(kw_malloc(sizeof(*own)), own, sizeof(*own));
        update_own(client);
    }
    if (!shared) return;
    placement->proxy = *shared;
    if (update(client->sentinel, &placement->proxy, placement, 0) && !own)
        publish_switch(client, shared, &placement->proxy, shared->ready);
}

void kw_sentinel_placement_leave(struct kw_sentinel_client *client) {
    struct kw_sentinel_placement *placement = client->placement;
    LIST_REMOVE(client, placement_entry);
    kw_free(client->own);
    if (!LIST_EMPTY(&placement->clients)) return;
    kw_table_remove(&client->sentinel->placements, &placement->node);
    kw_free(placement);
}
