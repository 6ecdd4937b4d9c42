/*
 * Pushes the slot map to watchers. Each change is encoded once per previous map (usually one for all watchers), and the
 * shared bytes are queued in the loop iteration that applied it. A watcher that reconnects with a retained version gets
 * only a diff.
 *
 * Watchers are also notified when one of the topics below changes, and of lock events if they subscribed to those.
 *
 * Pushes are sent only between replies. They are deferred while a backup is streamed, and then the newest map is sent.
 */

#include "base/alloc.h"
#include "cluster/failover/op.h"
#include "meta/api/address.h"
#include "meta/api/api_internal.h"
#include "meta/api/args.h"
#include "meta/api/reply.h"
#include "meta/state/operations.h"

enum { MAPS_RETAINED = 8 }; /* older maps, so that a watcher that reconnects can get a diff */

/* A push for a topic carries only a version. The watcher fetches the data itself. */
enum topic {
    CONFIG, /* cluster-wide settings */
    /*
     * The primary that a failover is replacing. Proxies stop sending to it and confirm with PROXY FENCED. They wait for
     * its replies until a replica is chosen ("suspect"), because the failover may still be canceled. In a planned
     * failover ("leaving") the primary pauses writes itself, but no longer asks its replicas for their offsets. Proxies
     * then hold back only the writes that replicas must confirm, and respond once those in flight are confirmed.
     */
    FENCE,
    FLUSH,     /* the scripts were flushed; proxies drop theirs and confirm with PROXY FLUSHED */
    FAMILIES,  /* the key families, or a change to them */
    USERS,     /* proxies also fetch the users whenever they connect */
    MIGRATION, /* a slot migration started or ended; SCAN must know that, and its slots */
    REPORT,    /* requests a report for the status page; not repeated if it was missed */
    TOPIC_COUNT,
};

/* A push frame, without its first byte, which depends on the client's protocol. */
struct encoded {
    struct encoded *next;
    struct kw_map *from;    /* owned reference; NULL for the full map */
    struct kw_chunk *frame; /* owned reference */
};

/* The watchers, and what they were last sent. */
struct kw_api_watch_state {
    LIST_HEAD(, kw_api_session) sessions;
    struct kw_map *map, *older[MAPS_RETAINED]; /* owned references */
    unsigned older_next;
    struct encoded *encoded; /* of `map` */
    uint64_t leader;
    uint64_t versions[TOPIC_COUNT];
    size_t record_counts[TOPIC_COUNT]; /* reveal deletions */
    uint64_t migration_version;
    struct kw_slot_set migration_plan; /* all slots of the running migration, including those that have moved */
    struct kw_failover_op fence;       /* all zeros if no primary is fenced */
    size_t lock_subscribers;
    struct kw_str lock_events; /* RESP3 pushes that are not sent yet */
};

static void encoded_drop(struct kw_api_watch_state *watchers) {
    while (watchers->encoded) {
        struct encoded *entry = watchers->encoded;
        watchers->encoded = entry->next;
        kw_map_unref(entry->from);
        kw_chunk_unref(entry->frame);
        kw_free(entry);
    }
}

static struct kw_chunk *chunk_of(struct kw_api *api, const struct kw_str *frame) {
    struct kw_chunk *chunk = kw_chunk_new_try(api->pool, frame->len);
    if (!chunk) return NULL;
    memcpy(chunk->data, frame->data, frame->len);
    chunk->len = frame->len;
    return chunk;
}

static struct kw_chunk *encode(struct kw_api *api, struct kw_map *from) {
    struct kw_str bytes = {0}, frame = {0};
    bool diff = from && kw_map_codec_diff(&bytes, from, api->watchers->map);
    if (!diff) {
        kw_str_clear(&bytes);
        kw_map_codec_encode(&bytes, api->watchers->map);
    }
    kw_str_append_text(&frame, "5\r\n");
    kw_str_resp_text(&frame, "keyway");
    kw_str_resp_text(&frame, "map");
    kw_str_resp_int(&frame, (long long)api->watchers->map->version);
    kw_str_resp_text(&frame, diff ? "diff" : "full");
    kw_str_resp_bulk(&frame, bytes.data, bytes.len);
    struct kw_chunk *chunk = chunk_of(api, &frame);
    kw_str_deinit(&bytes);
    kw_str_deinit(&frame);
    return chunk;
}

/* Returns the cached push (borrowed) for a watcher that has the map `from` or NULL. Returns NULL if out of memory. */
static struct kw_chunk *frame_for(struct kw_api *api, struct kw_map *from) {
    for (struct encoded *entry = api->watchers->encoded; entry; entry = entry->next) {
        if (entry->from == from) return entry->frame;
    }
    struct kw_chunk *frame = encode(api, from);
    if (!frame) return NULL;
    struct encoded *entry = kw_calloc(1, sizeof(*entry));
    /* If a diff would be longer, the frame holds the full map. It is still cached under `from`. */
    entry->from = from ? kw_map_ref(from) : NULL;
    entry->frame = frame;
    entry->next = api->watchers->encoded;
    api->watchers->encoded = entry;
    return frame;
}

static void send_frame(struct kw_api_session *session, struct kw_chunk *frame) {
    if (!kw_api_session_send(session, session->resp >= 3 ? ">" : "*", 1)) return;
    if (kw_api_session_send_chunk(session, frame)) session->api->pushes++;
}

/* Returns true while a reply is being streamed. A push cannot interrupt it. */
static bool in_long_reply(const struct kw_api_session *session) {
    return session->head && session->head->streaming;
}

static void push_map(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    session->watch.due = in_long_reply(session);
    if (session->watch.due || session->watch.sent == api->watchers->map) return;
    struct kw_chunk *frame = frame_for(api, session->watch.sent);
    if (!frame) {
        kw_api_session_close(session);
        return;
    }
    kw_map_unref(session->watch.sent);
    session->watch.sent = kw_map_ref(api->watchers->map);
    send_frame(session, frame);
}

/*
 * Followers learn of a commit from the leader's next message, which may be a heartbeat. Submit a no-op entry so that
 * their watchers do not have to wait for it.
 */
static void notify_followers(struct kw_api *api) {
    struct kw_meta_record nop = {.type = KW_META_RECORD_NOP};
    if (kw_raft_node_role(api->raft_node) == KW_ROLE_LEADER)
        kw_raft_node_requests_submit(api->raft_node, &nop, NULL, NULL);
}

static void append_slots(struct kw_str *frame, const struct kw_slot_set *slots) {
    struct kw_str text = {0};
    kw_slot_set_print(&text, slots);
    kw_str_resp_bulk(frame, text.len ? text.data : "", text.len);
    kw_str_deinit(&text);
}

static void push_topic(struct kw_api_session *session, enum topic topic) {
    static const char *const names[TOPIC_COUNT] = {
        [CONFIG] = "config", [FENCE] = "fence",    [FLUSH] = "flush",  [FAMILIES] = "families",
        [USERS] = "users",   [MIGRATION] = "move", [REPORT] = "report"};
    const struct kw_api_watch_state *watchers = session->api->watchers;
    const char *name = names[topic];
    if (topic == FENCE && watchers->versions[FENCE] && watchers->fence.step == KW_FAILOVER_FENCE) name = "suspect";
    if (topic == FENCE && watchers->versions[FENCE] && watchers->fence.reason == KW_FAILOVER_PLANNED) name = "leaving";
    struct kw_str frame = {0};
    if (in_long_reply(session)) {
        if (topic != REPORT) session->watch.topics_due |= 1U << topic;
        return;
    }
    session->watch.topics_due &= ~(1U << topic);
    kw_str_resp_push(&frame, session->resp, topic == FENCE || topic == MIGRATION ? 4 : 3);
    kw_str_resp_text(&frame, "keyway");
    kw_str_resp_named_int(&frame, name, (long long)watchers->versions[topic]);
    if (topic == FENCE) kw_str_resp_text(&frame, watchers->fence.from);
    if (topic == MIGRATION) append_slots(&frame, &watchers->migration_plan);
    kw_api_session_send(session, frame.data, frame.len);
    kw_str_deinit(&frame);
}

/* Iterates over the watchers. The body may close `session`, as any push can. */
#define FOR_EACH_WATCHER(session, api)                                                                                 \
    for (struct kw_api_session *session = LIST_FIRST(&(api)->watchers->sessions), *next_;                              \
         (session) && (next_ = LIST_NEXT(session, watch.link), true); (session) = next_)

static void broadcast(struct kw_api *api, enum topic topic) {
    FOR_EACH_WATCHER (session, api) {
        if (!session->watch.leader_only) push_topic(session, topic);
    }
}

void kw_api_watch_request_reports(struct kw_api *api) {
    broadcast(api, REPORT);
}

/* Notifies the watchers if the topic has changed. */
static void publish(struct kw_api *api, enum topic topic, uint64_t version, size_t record_count) {
    struct kw_api_watch_state *watchers = api->watchers;
    if (version == watchers->versions[topic] && record_count == watchers->record_counts[topic]) return;
    watchers->versions[topic] = version;
    watchers->record_counts[topic] = record_count;
    notify_followers(api);
    broadcast(api, topic);
}

static void publish_table(struct kw_api *api, enum topic topic, enum kw_meta_table table) {
    publish(api, topic, kw_pages_table_newest(kw_api_table(api, table)),
            kw_pages_table_count(kw_api_table(api, table)));
}

static void publish_fence(struct kw_api *api) {
    struct kw_failover_op op = {0};
    struct kw_pages_table_item item;
    bool fenced = kw_api_lookup(api, KW_META_OPERATIONS, KW_FAILOVER_KEY, &item) &&
                  kw_failover_op_parse(&op, item.value, item.value_len) &&
                  (op.reason != KW_FAILOVER_PLANNED || op.step == KW_FAILOVER_PROMOTE);
    api->watchers->fence = fenced ? op : (struct kw_failover_op){0};
    publish(api, FENCE, fenced ? item.version : 0, 0);
}

/* The record lists only the remaining slots. If some had moved before this node first saw it, they could be any. */
static struct kw_slot_set plan_of(const struct kw_migration_op *op) {
    struct kw_slot_set slots = {0};
    if (op->moved > 0) kw_slot_set_add_range(&slots, 0, KW_SLOT_COUNT - 1);
    for (unsigned i = 0; i < op->transfer_count; i++) kw_slot_set_add_all(&slots, &op->transfers[i].slots);
    return slots;
}

static void publish_migration(struct kw_api *api) {
    struct kw_migration_op op = {0};
    uint64_t version = kw_meta_state_version(kw_api_state(api), KW_META_OPERATIONS, KW_MIGRATION_KEY);
    if (version == api->watchers->migration_version) return;
    api->watchers->migration_version = version;
    bool runs = kw_operations_read_migration(&op, kw_api_state(api)) && op.step != KW_MIGRATION_ENDED;
    uint32_t id = runs && op.transfer_count > 0 ? kw_migration_op_id(&op) : 0;
    if ((id || !runs) && id != api->watchers->versions[MIGRATION]) {
        api->watchers->migration_plan = id ? plan_of(&op) : (struct kw_slot_set){0};
        publish(api, MIGRATION, id, 0);
    }
    kw_migration_op_deinit(&op);
}

static void publish_map(struct kw_api *api) {
    struct kw_api_watch_state *watchers = api->watchers;
    struct kw_map *map = kw_api_slot_map(api);
    if (map == watchers->map) return;
    if (watchers->map) {
        kw_map_unref(watchers->older[watchers->older_next]);
        watchers->older[watchers->older_next] = watchers->map;
        watchers->older_next = (watchers->older_next + 1) % MAPS_RETAINED;
        notify_followers(api);
    }
    watchers->map = kw_map_ref(map);
    encoded_drop(watchers);
    FOR_EACH_WATCHER (session, api) {
        if (!session->watch.leader_only) push_map(session);
    }
}

static void publish_lock_events(struct kw_api *api) {
    struct kw_str events = api->watchers->lock_events;
    if (events.len == 0) return;
    api->watchers->lock_events = (struct kw_str){0};
    FOR_EACH_WATCHER (session, api) {
        if (session->watch.lock_events) kw_api_session_send(session, events.data, events.len);
    }
    kw_str_deinit(&events);
}

/* The map precedes the fence: when a fence is lifted, proxies must already know the new primary. */
void kw_api_watch_on_applied(struct kw_api *api) {
    if (!api->raft_node) return;
    publish_table(api, CONFIG, KW_META_CONFIG);
    publish(api, FLUSH, kw_api_scripts_flushed(api), 0);
    publish_table(api, FAMILIES, KW_META_FAMILIES);
    publish(api, USERS, kw_pages_table_newest(kw_api_table(api, KW_META_USERS)), 0);
    publish_map(api);
    publish_migration(api);
    publish_fence(api);
    publish_lock_events(api);
}

void kw_api_watch_resume(struct kw_api_session *session) {
    if (!session->api->raft_node) return;
    push_map(session);
    for (enum topic topic = 0; topic < REPORT && !session->closing; topic++) {
        if (session->watch.topics_due & 1U << topic) push_topic(session, topic);
    }
}

/* ---- lock events */

struct kw_str *kw_api_watch_lock_events(struct kw_api *api) {
    return api->watchers->lock_subscribers ? &api->watchers->lock_events : NULL;
}

/* KEYWAY EVENTS */
void kw_api_watch_handle_events(struct kw_api_call *call) {
    struct kw_api_session *session = call->session;
    if (!session->tagged || session->resp < 3) {
        kw_str_resp_error(call->out, "ERR KEYWAY EVENTS requires a tagged RESP3 connection");
        return;
    }
    if (!session->watch.lock_events) call->api->watchers->lock_subscribers++;
    session->watch.lock_events = true;
    kw_str_resp_simple(call->out, "OK");
}

/* ---- heartbeats */

static struct kw_chunk *heartbeat_frame(struct kw_api *api) {
    struct kw_raft_node_stats stats;
    struct kw_str frame = {0};
    kw_raft_node_stats(api->raft_node, &stats);
    api->watchers->leader = stats.leader_id;
    kw_str_append_text(&frame, "6\r\n");
    kw_str_resp_text(&frame, "keyway");
    kw_str_resp_text(&frame, "alive");
    kw_str_resp_int(&frame, (long long)kw_meta_state_index(kw_api_state(api)));
    kw_str_resp_int(&frame, (long long)stats.leader_id);
    kw_str_resp_text(&frame, kw_api_address_of_leader(&stats).text);
    kw_str_resp_int(&frame, (long long)stats.term);
    struct kw_chunk *chunk = chunk_of(api, &frame);
    kw_str_deinit(&frame);
    return chunk;
}

void kw_api_watch_heartbeat(struct kw_api *api) {
    struct kw_chunk *frame = heartbeat_frame(api);
    if (!frame) return;
    FOR_EACH_WATCHER (session, api) {
        if (!in_long_reply(session)) send_frame(session, frame);
    }
    kw_chunk_unref(frame);
}

void kw_api_watch_role(struct kw_api *api) {
    if (kw_raft_node_leader(api->raft_node, NULL) != api->watchers->leader) kw_api_watch_heartbeat(api);
}

/* ---- subscriptions */

static struct kw_map *find_retained_map(const struct kw_api *api, uint64_t version) {
    if (api->watchers->map->version == version) return api->watchers->map;
    for (unsigned i = 0; i < MAPS_RETAINED; i++) {
        if (api->watchers->older[i] && api->watchers->older[i]->version == version) return api->watchers->older[i];
    }
    return NULL;
}

void kw_api_watch_stop(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    kw_map_unref(session->watch.sent);
    session->watch.sent = NULL;
    session->watch.due = false;
    session->watch.topics_due = 0;
    if (!session->watch.active) return;
    KW_ASSERT(api->watcher_count > 0 && api->watchers->lock_subscribers >= session->watch.lock_events);
    session->watch.active = false;
    api->watchers->lock_subscribers -= session->watch.lock_events;
    session->watch.lock_events = false;
    api->watcher_count--;
    LIST_REMOVE(session, watch.link);
}

struct kw_api_watch_state *kw_api_watch_state_new(void) {
    return kw_calloc(1, sizeof(struct kw_api_watch_state));
}

void kw_api_watch_state_free(struct kw_api_watch_state *watchers) {
    KW_ASSERT(LIST_EMPTY(&watchers->sessions));
    encoded_drop(watchers);
    kw_str_deinit(&watchers->lock_events);
    kw_map_unref(watchers->map);
    for (unsigned i = 0; i < MAPS_RETAINED; i++) kw_map_unref(watchers->older[i]);
    kw_free(watchers);
}

static void push_heartbeat(struct kw_api_session *session) {
    struct kw_chunk *alive = session->closing ? NULL : heartbeat_frame(session->api);
    if (!alive) return;
    send_frame(session, alive);
    kw_chunk_unref(alive);
}

/* Sends the reply in call->out ahead of all pushes, and subscribes the session. Returns false if it was closed. */
static bool watch_start(struct kw_api_call *call, bool leader_only) {
    struct kw_api_session *session = call->session;
    kw_api_pending_send_or_queue(session, call->out);
    kw_str_clear(call->out); /* already queued */
    if (session->closing) return false;
    session->watch.leader_only = leader_only;
    if (session->watch.active) return true;
    session->watch.active = true;
    LIST_INSERT_HEAD(&call->api->watchers->sessions, session, watch.link);
    call->api->watcher_count++;
    return true;
}

void kw_api_watch_leader(struct kw_api_call *call) {
    kw_str_resp_int(call->out, call->api->options.settings->id);
    if (watch_start(call, true)) push_heartbeat(call->session);
}

/* WATCH [VERSION v | LEADER] */
void kw_api_watch(struct kw_api_call *call) {
    struct kw_api_session *session = call->session;
    KW_ASSERT(!session->head && !session->tagged);
    uint64_t version = 0;
    if (call->arg_count == 1 && kw_arg_is(&call->args[0], "leader")) {
        kw_api_watch_leader(call);
        return;
    }
    if (call->arg_count != 0 && !(call->arg_count == 2 && kw_arg_is(&call->args[0], "version"))) {
        kw_api_reply_syntax_error(call);
        return;
    }
    if (call->arg_count == 2 && !kw_api_args_u64(&call->args[1], &version)) {
        kw_str_resp_error(call->out, "ERR VERSION requires a slot map version");
        return;
    }
    struct kw_map *has = call->arg_count ? find_retained_map(call->api, version) : NULL;
    kw_map_unref(session->watch.sent);
    session->watch.sent = has ? kw_map_ref(has) : NULL;
    kw_str_resp_simple(call->out, "OK");
    if (!watch_start(call, false)) return;
    push_map(session);
    push_heartbeat(session);
    push_topic(session, CONFIG);
    push_topic(session, FLUSH);
    push_topic(session, FAMILIES);
    push_topic(session, MIGRATION);
    /* Push even if no node is fenced: the fence may have been lifted while the watcher was disconnected. */
    push_topic(session, FENCE);
}
