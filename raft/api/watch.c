/*
 * Pushes of the cluster map. A change is encoded once for all watchers that had
 * the same map before (as a rule all of them) and queued for them in the turn
 * that applied it; they share the bytes. A watcher that reconnects with a
 * version that is still kept gets only the difference.
 *
 * A push leaves between two replies, never within one. While a backup is being
 * sent pushes wait; then the newest map is pushed.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "cluster/failover/operation.h"
#include "raft/api/api_internal.h"

/* A push frame, without its first byte, which depends on the client's protocol. */
struct kw_api_encoded {
    struct kw_api_encoded *next;
    struct kw_map *from;    /* own reference; NULL: the whole */
    struct kw_chunk *frame; /* own reference */
};

static void encoded_drop(struct kw_api *api) {
    struct kw_api_encoded *one = api->encoded;
    api->encoded = NULL;
    while (one) {
        struct kw_api_encoded *next = one->next;
        kw_map_unref(one->from);
        kw_chunk_unref(one->frame);
        kw_free(one);
        one = next;
    }
}

static struct kw_chunk *chunk_of(struct kw_api *api, const struct kw_str *frame) {
    struct kw_chunk *chunk = kw_chunk_new_try(api->pool, frame->len);
    if (!chunk) return NULL;
    memcpy(chunk->data, frame->data, frame->len);
    chunk->len = frame->len;
    return chunk;
}

static struct kw_chunk *encode(struct kw_api *api, struct kw_map *from, struct kw_map **based_on) {
    struct kw_str bytes = {0}, frame = {0};
    bool diff = from && kw_map_diff(&bytes, from, api->map);
    *based_on = diff ? from : NULL;
    if (!diff) {
        kw_str_clear(&bytes);
        kw_map_encode(&bytes, api->map);
    }
    kw_str_append_text(&frame, "5\r\n");
    kw_str_resp_text(&frame, "keyway");
    kw_str_resp_text(&frame, "map");
    kw_str_resp_int(&frame, (long long)api->map->version);
    kw_str_resp_text(&frame, diff ? "diff" : "full");
    kw_str_resp_bulk(&frame, bytes.data, bytes.len);
    struct kw_chunk *chunk = chunk_of(api, &frame);
    kw_str_deinit(&bytes);
    kw_str_deinit(&frame);
    return chunk;
}

/* The frame for a watcher that has the map `from` (NULL: none), made when first needed. Borrowed; NULL: no memory. */
static struct kw_chunk *frame_for(struct kw_api *api, struct kw_map *from) {
    for (struct kw_api_encoded *one = api->encoded; one; one = one->next) {
        if (one->from == from) return one->frame;
    }
    struct kw_map *based_on;
    struct kw_chunk *frame = encode(api, from, &based_on);
    if (!frame) return NULL;
    struct kw_api_encoded *one = kw_calloc(1, sizeof(*one));
    /* Where a difference would be longer, this is the whole map, kept under `from` too. */
    one->from = from ? kw_map_ref(from) : NULL;
    one->frame = frame;
    one->next = api->encoded;
    api->encoded = one;
    return frame;
}

static void send_frame(struct kw_api_session *session, struct kw_chunk *frame) {
    if (!kw_api_send(session, session->resp >= 3 ? ">" : "*", 1)) return;
    if (kw_api_send_chunk(session, frame)) session->api->pushes++;
}

/* Between the pieces of a reply there is no room for a push. */
static bool in_long_reply(const struct kw_api_session *session) {
    return session->head && session->head->begun;
}

static void push_map(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    session->watch.due = in_long_reply(session);
    if (session->watch.due || session->watch.sent == api->map) return;
    struct kw_chunk *frame = frame_for(api, session->watch.sent);
    if (!frame) {
        kw_api_close_session(session);
        return;
    }
    kw_map_unref(session->watch.sent);
    session->watch.sent = kw_map_ref(api->map);
    send_frame(session, frame);
}

static void keep_older(struct kw_api *api, struct kw_map *map) {
    kw_map_unref(api->older[api->older_next]);
    api->older[api->older_next] = map;
    api->older_next = (api->older_next + 1) % KW_API_MAPS_KEPT;
}

/*
 * Followers learn that an entry is committed from the leader's next message, which may be the next heartbeat. Their
 * watchers should not wait for that: an empty entry is sent at once.
 */
static void tell_followers(struct kw_api *api) {
    struct kw_record nothing = {.type = KW_RECORD_NOP};
    if (kw_raft_node_role(api->raft_node) == KW_ROLE_LEADER) kw_raft_node_submit(api->raft_node, &nothing, NULL, NULL);
}

/* Says only that something has another version now: the watcher then asks for it. */
static void push_version(struct kw_api_session *session, const char *what, uint64_t version, bool *due) {
    struct kw_str frame = {0};
    kw_str_resp_push(&frame, session->resp, 3);
    kw_str_resp_text(&frame, "keyway");
    kw_str_resp_text(&frame, what);
    kw_str_resp_int(&frame, (long long)version);
    *due = in_long_reply(session);
    if (!*due) kw_api_send(session, frame.data, frame.len);
    kw_str_deinit(&frame);
}

/* Cluster-wide settings are few and change seldom. */
static void push_config(struct kw_api_session *session) {
    push_version(session, "config", session->api->config_newest, &session->watch.config_due);
}

/*
 * Which primary is being replaced: proxies stop sending to it, and say so (PROXY FENCED). "leaving": as planned. It
 * holds the writes itself then, but would not ask its replicas any more what they have. So only writes that these must
 * confirm stay away from it, and the proxy answers when those under way are confirmed.
 */
static void push_fence(struct kw_api_session *session) {
    struct kw_str frame = {0};
    kw_str_resp_push(&frame, session->resp, 4);
    kw_str_resp_text(&frame, "keyway");
    kw_str_resp_text(&frame, session->api->fence_planned ? "leaving" : "fence");
    kw_str_resp_int(&frame, (long long)session->api->fence_version);
    kw_str_resp_text(&frame, session->api->fenced);
    session->watch.fence_due = in_long_reply(session);
    if (!session->watch.fence_due) kw_api_send(session, frame.data, frame.len);
    kw_str_deinit(&frame);
}

/* The scripts of clients were flushed: proxies forget theirs, and say so (PROXY FLUSHED). */
static void push_flush(struct kw_api_session *session) {
    push_version(session, "flush", session->api->scripts_flushed, &session->watch.flush_due);
}

/* The families, or a change of them, are new: proxies ask for them. */
static void push_families(struct kw_api_session *session) {
    push_version(session, "families", session->api->families_newest, &session->watch.families_due);
}

/* The users are new. A proxy also asks for them whenever it connects. */
static void push_users(struct kw_api_session *session) {
    push_version(session, "users", session->api->users_newest, &session->watch.users_due);
}

/* Slots begin to move, or have moved: a SCAN has to know. */
static void push_move(struct kw_api_session *session) {
    push_version(session, "move", session->api->move, &session->watch.move_due);
}

/* A push may close its session. */
static void push_to_all(struct kw_api *api, void (*push)(struct kw_api_session *session)) {
    struct kw_api_session *next;
    for (struct kw_api_session *session = api->watchers; session; session = next) {
        next = session->watch.next;
        if (!session->watch.leader_only) push(session);
    }
}

static void push_report(struct kw_api_session *session) {
    bool missed = false; /* then it is asked the next time */
    push_version(session, "report", 0, &missed);
}

void kw_api_watch_ask_reports(struct kw_api *api) {
    push_to_all(api, push_report);
}

static void fence_applied(struct kw_api *api) {
    struct kw_failover_op op = {0};
    struct kw_ptable_item item;
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_OPERATIONS);
    bool there = kw_ptable_get(table, KW_FAILOVER_KEY, sizeof(KW_FAILOVER_KEY) - 1, &item) &&
                 kw_failover_op_parse(&op, item.value, item.value_len) &&
                 (op.reason != KW_FAILOVER_PLANNED || op.step == KW_FAILOVER_PROMOTE);
    uint64_t version = there ? item.version : 0;
    if (version == api->fence_version) return;
    api->fence_version = version;
    api->fence_planned = there && op.reason == KW_FAILOVER_PLANNED;
    memcpy(api->fenced, there ? op.from : "", there ? sizeof(api->fenced) : 1);
    tell_followers(api);
    push_to_all(api, push_fence);
}

static void flush_applied(struct kw_api *api) {
    uint64_t version = kw_api_scripts_flushed(api);
    if (version == api->scripts_flushed) return;
    api->scripts_flushed = version;
    tell_followers(api);
    push_to_all(api, push_flush);
}

static void config_applied(struct kw_api *api) {
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_CONFIG);
    uint64_t newest = kw_ptable_newest(table);
    size_t count = kw_ptable_count(table);
    if (newest == api->config_newest && count == api->config_count) return;
    api->config_newest = newest;
    api->config_count = count;
    tell_followers(api);
    push_to_all(api, push_config);
}

static void families_applied(struct kw_api *api) {
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_FAMILIES);
    uint64_t newest = kw_ptable_newest(table);
    size_t count = kw_ptable_count(table);
    if (newest == api->families_newest && count == api->families_count) return;
    api->families_newest = newest;
    api->families_count = count;
    tell_followers(api);
    push_to_all(api, push_families);
}

static void users_applied(struct kw_api *api) {
    uint64_t newest = kw_ptable_newest(kw_meta_state_table(kw_api_state(api), KW_META_USERS));
    if (newest == api->users_newest) return;
    api->users_newest = newest;
    tell_followers(api);
    push_to_all(api, push_users);
}

static void move_applied(struct kw_api *api) {
    uint32_t before = api->move;
    kw_api_move_read(api);
    if (api->move == before) return;
    tell_followers(api);
    push_to_all(api, push_move);
}

static void map_applied(struct kw_api *api) {
    struct kw_map *map = kw_meta_state_map(kw_api_state(api));
    if (map == api->map) return;
    if (api->map) {
        keep_older(api, api->map);
        tell_followers(api);
    }
    api->map = kw_map_ref(map);
    encoded_drop(api);
    push_to_all(api, push_map);
}

/* The map comes first: when a fence is lifted, proxies must know the new primary already. */
void kw_api_watch_applied(struct kw_api *api) {
    config_applied(api);
    flush_applied(api);
    families_applied(api);
    users_applied(api);
    map_applied(api);
    move_applied(api);
    fence_applied(api);
    kw_api_lock_events_send(api);
}

void kw_api_watch_resume(struct kw_api_session *session) {
    if (!session->api->raft_node) return;
    push_map(session);
    if (session->watch.config_due && !session->closing) push_config(session);
    if (session->watch.fence_due && !session->closing) push_fence(session);
    if (session->watch.flush_due && !session->closing) push_flush(session);
    if (session->watch.families_due && !session->closing) push_families(session);
    if (session->watch.users_due && !session->closing) push_users(session);
    if (session->watch.move_due && !session->closing) push_move(session);
}

/* ---- signs of life */

static struct kw_chunk *alive_frame(struct kw_api *api) {
    struct kw_meta_address address;
    struct kw_raft_node_facts facts;
    char leader[KW_API_ADDRESS_SIZE] = "";
    struct kw_str frame = {0};
    api->alive_leader = kw_raft_node_leader(api->raft_node, &address);
    if (api->alive_leader) kw_api_host_port(leader, address.host, address.port);
    kw_raft_node_facts(api->raft_node, &facts);
    kw_str_append_text(&frame, "6\r\n");
    kw_str_resp_text(&frame, "keyway");
    kw_str_resp_text(&frame, "alive");
    kw_str_resp_int(&frame, (long long)kw_meta_state_index(kw_api_state(api)));
    kw_str_resp_int(&frame, (long long)api->alive_leader);
    kw_str_resp_text(&frame, leader);
    kw_str_resp_int(&frame, (long long)facts.term);
    struct kw_chunk *chunk = chunk_of(api, &frame);
    kw_str_deinit(&frame);
    return chunk;
}

void kw_api_watch_alive(struct kw_api *api) {
    struct kw_chunk *frame = alive_frame(api);
    struct kw_api_session *next;
    for (struct kw_api_session *session = frame ? api->watchers : NULL; session; session = next) {
        next = session->watch.next;
        if (!in_long_reply(session)) send_frame(session, frame);
    }
    if (frame) kw_chunk_unref(frame);
}

/* ---- who watches */

static struct kw_map *kept_version(const struct kw_api *api, uint64_t version) {
    if (api->map->version == version) return api->map;
    for (unsigned i = 0; i < KW_API_MAPS_KEPT; i++) {
        if (api->older[i] && api->older[i]->version == version) return api->older[i];
    }
    return NULL;
}

static void watch_start(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    if (session->watch.on) return;
    session->watch.on = true;
    session->watch.prev = NULL;
    session->watch.next = api->watchers;
    if (api->watchers) api->watchers->watch.prev = session;
    api->watchers = session;
    api->watcher_count++;
}

void kw_api_watch_stop(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    kw_map_unref(session->watch.sent);
    session->watch.sent = NULL;
    session->watch.due = false;
    if (!session->watch.on) return;
    session->watch.on = false;
    api->hearers -= session->watch.hears_locks;
    session->watch.hears_locks = false;
    api->watcher_count--;
    if (session->watch.prev) {
        session->watch.prev->watch.next = session->watch.next;
    } else {
        api->watchers = session->watch.next;
    }
    if (session->watch.next) session->watch.next->watch.prev = session->watch.prev;
}

void kw_api_watch_deinit(struct kw_api *api) {
    encoded_drop(api);
    kw_str_deinit(&api->lock_news);
    kw_map_unref(api->map);
    for (unsigned i = 0; i < KW_API_MAPS_KEPT; i++) kw_map_unref(api->older[i]);
}

static void push_alive(struct kw_api_session *session) {
    struct kw_chunk *alive = session->closing ? NULL : alive_frame(session->api);
    if (!alive) return;
    send_frame(session, alive);
    kw_chunk_unref(alive);
}

void kw_api_watch_leader(struct kw_api_session *session) {
    session->watch.leader_only = true;
    watch_start(session);
    push_alive(session);
}

/* WATCH [VERSION v] */
void kw_api_watch(struct kw_api_call *call) {
    struct kw_api_session *session = call->session;
    uint64_t version = 0;
    if (call->arg_count != 0 && !(call->arg_count == 2 && kw_arg_is(&call->args[0], "version"))) {
        kw_api_syntax(call);
        return;
    }
    if (call->arg_count == 2 && !kw_api_u64(&call->args[1], &version)) {
        kw_str_resp_error(call->out, "ERR VERSION requires a slot map version");
        return;
    }
    struct kw_map *has = call->arg_count ? kept_version(call->api, version) : NULL;
    kw_map_unref(session->watch.sent);
    session->watch.sent = has ? kw_map_ref(has) : NULL;
    kw_str_resp_simple(call->out, "OK");
    kw_api_reply(session, call->out);
    kw_str_clear(call->out); /* it is on its way, before what follows */
    if (session->closing) return;
    watch_start(session);
    push_map(session);
    push_alive(session);
    if (!session->closing) push_config(session);
    if (!session->closing) push_flush(session);
    if (!session->closing) push_families(session);
    if (!session->closing) push_move(session);
    /* Also where there is none: the watcher may have missed the end of one while it was not connected. */
    if (!session->closing) push_fence(session);
}
