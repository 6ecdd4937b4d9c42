/*
 * The cluster bus never resends a message, and PUBLISH replies before its message has left the node. Two faults can
 * therefore lose an accepted message, although the subscribers' own node is healthy:
 *
 *   - The publisher's node crashes. It announces that its clients publish, so that the proxies watch it.
 *   - A link of the bus breaks. The publisher's node notices the new link, and has that peer tell its subscribers.
 */
#include "module/proxies/broadcasts.h"

#include <string.h>

#include "module/server/clock.h"
#include "module/server/cluster_bus.h"
#include "module/server/event_markers.h"

enum { MESSAGE_UNLINKED = 200 };
enum {
    ANNOUNCE_US = 1000 * 1000,      /* between announcements */
    IN_FLIGHT_US = 60 * 1000 * 1000 /* by then, a server has replaced a link that delivers nothing */
};

static bool is_cluster, has_news;
static uint64_t announced_us;
static uint64_t watch_until_us; /* 0 if no message can be in flight */
static long long checked_ms;    /* Unix time; the links from before it are accounted for */
static long long newest_ms;     /* when the last link that was reported was created */

void kw_broadcasts_note(struct kw_text channel) {
    if (!is_cluster || kw_text_equals(channel, KW_TEXT(KW_MARKER_CHANNEL))) return;
    if (!watch_until_us) checked_ms = rm.Milliseconds();
    watch_until_us = kw_server_clock_us() + IN_FLIGHT_US;
    has_news = true;
}

void kw_broadcasts_on_loop(rm_context *context) {
    if (!has_news || (announced_us && kw_server_clock_us() - announced_us < ANNOUNCE_US)) return;
    has_news = false;
    announced_us = kw_server_clock_us();
    kw_event_markers_publish_on(context, KW_TEXT(KW_BUS_MARKER_CHANNEL), KW_TEXT("broadcasts"));
}

/* While the peer is unreachable, the server keeps replacing the link. The report on the last one gets through. */
static void report_new_link(const struct kw_cluster_bus_link *link, const void *data KW_UNUSED) {
    if (link->created_ms < checked_ms || !kw_text_is(link->direction, "to") || link->node.len != RM_NODE_ID_LEN) return;
    char peer[RM_NODE_ID_LEN + 1] = {0}; /* the server needs a terminated string */
    memcpy(peer, link->node.data, RM_NODE_ID_LEN);
    rm.SendClusterMessage(kw_context, peer, MESSAGE_UNLINKED, "", 0);
    if (link->created_ms > newest_ms) newest_ms = link->created_ms;
    watch_until_us = kw_server_clock_us() + IN_FLIGHT_US;
}

void kw_broadcasts_tick(void) {
    if (!watch_until_us) return;
    long long now_ms = rm.Milliseconds();
    if (!kw_cluster_bus_list_links(report_new_link, NULL)) return;
    /* The server creates links in its cron, often in the millisecond of this tick. A second report would close the
     * subscribers again that have just come back. */
    checked_ms = newest_ms == now_ms ? now_ms + 1 : now_ms;
    if (kw_server_clock_us() >= watch_until_us) watch_until_us = 0;
}

static void on_unlinked(rm_context *context, const char *sender KW_UNUSED, uint8_t type KW_UNUSED,
                        const unsigned char *payload KW_UNUSED, uint32_t length KW_UNUSED) {
    kw_event_markers_publish_on(context, KW_TEXT(KW_BUS_MARKER_CHANNEL), KW_TEXT("unlinked"));
}

void kw_broadcasts_init(rm_context *context) {
    is_cluster = rm.GetContextFlags(context) & RM_IS_CLUSTER && rm.RegisterClusterMessageReceiver;
    if (is_cluster) rm.RegisterClusterMessageReceiver(context, MESSAGE_UNLINKED, on_unlinked);
}
