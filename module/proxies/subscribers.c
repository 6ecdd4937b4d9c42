/*
 * The subscribers behind the proxies. A worker subscribes to a channel or pattern once, so the server counts it as one
 * subscriber. The worker reports how many clients that subscription stands for, which is called its weight. A weight
 * belongs to its connection, and is neither saved nor replicated. See docs/internals/clients.md.
 *
 * A worker also reports the clients that it has subscribed on other nodes. Such a remote weight is stored like that of
 * one more subscription, with one more client, because the server does not count it.
 *
 * The weights also show in which slots workers still listen to shard channels here. When such a slot changes its owner,
 * no node accepts its messages until those workers have moved:
 *
 *   - The old owner rejects them while it is paused or a replica, and once a worker has left for the new owner. The
 *     server would run them even on a replica.
 *   - The old owner announces these slots on the cluster bus, and the new owner rejects their messages meanwhile.
 *   - SETSLOT can overtake that announcement. A node that has imported a slot without one waits briefly for it.
 *   - A primary that has crashed announces nothing. Its successor gives the workers a moment to subscribe again.
 *
 * The proxies retry a rejected message. Every hold has a time limit, because a worker or a node may be stuck. A
 * worker that was too late finds that out from shard_messages.h.
 */
#include "module/proxies/subscribers.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <sys/queue.h>

#include "base/glob.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/proxies/shard_messages.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/context.h"

enum { MESSAGE_LISTENERS = 193 };
enum {
    HOLD_MS = 2000,     /* the new owner waits this long for the workers */
    CLOSED_MS = 1500,   /* the old owner keeps rejecting, until all proxies have the new slot map */
    EXPECT_MS = 500,    /* the new owner waits this long for a first announcement */
    PROMOTED_MS = 100,  /* a promoted replica waits at least this long for the workers */
    REPEAT_MS = 500,    /* between announcements */
    VALID_MS = 1500,    /* of an announcement */
    UNSETTLED_MS = 3000 /* the old owner announces this long after a handover may have happened */
};

enum topic_kind { CHANNEL, PATTERN, SHARD, KINDS, MESSAGE = KINDS, INVALID };

struct topic {
    LIST_ENTRY(topic) link; /* among the patterns, or among their carriers in its slot */
    enum topic_kind kind;
    long long clients, subscriptions; /* the sum and the number of its weights */
    long long remotes;                /* how many of those are remote */
    rm_string *name;
};

struct weight {
    LIST_ENTRY(weight) link; /* among those of the connection */
    struct weight_key {
        uint64_t client_id, topic; /* the topic's address */
        uint64_t is_remote;
    } key;
    struct topic *topic;
    long long clients;
};

LIST_HEAD(weight_list, weight);

static rm_dict *topics[KINDS]; /* by name */
static rm_dict *weights;       /* by key */
static rm_dict *connections;   /* a weight_list by client ID */
static LIST_HEAD(, topic) patterns;

static struct slot {
    uint32_t channels;                           /* shard channels with a weight */
    uint32_t announcer;                          /* a hash of the ID of the node that has listeners */
    enum { STABLE, MIGRATING, IMPORTING } state; /* according to CLUSTER SETSLOT */
    uint64_t closed_until_ms, announced_until_ms, expected_until_ms;
    uint64_t held_since_ms; /* the first rejection because of the announcer, or 0 */
    LIST_HEAD(, topic) pattern_carriers;
} slots[KW_SLOT_COUNT];

static struct {
    uint8_t slots[KW_SLOT_COUNT / 8];
    bool has_slots, is_stale;
    uint64_t sent_ms;
    uint64_t unsettled_until_ms; /* it covers all slots until then, and otherwise the migrating ones; 0 afterward */
} announcement;

static char spread[4]; /* the cluster-wide 'channels-spread' according to the metadata leader, or "" */
static size_t shard_channels;
static uint64_t promoted_until_ms; /* the end of the hold after a promotion */
static uint64_t holds_until_ms;    /* the end of the last hold, or 0 afterward */

static uint64_t now_ms(void) {
    return kw_server_clock_us() / 1000;
}

/* ---- Handovers */

static uint64_t hold_for(uint64_t ms) {
    uint64_t until_ms = now_ms() + ms;
    if (until_ms > holds_until_ms) holds_until_ms = until_ms;
    return until_ms;
}

static void unsettle(void) {
    announcement.is_stale |= !announcement.unsettled_until_ms;
    announcement.unsettled_until_ms = now_ms() + UNSETTLED_MS;
}

static void close_slot(struct kw_text channel) {
    slots[kw_key_slot(channel)].closed_until_ms = hold_for(CLOSED_MS);
    unsettle();
}

static void count_shard_channel(struct kw_text name, int change) {
    struct slot *slot = &slots[kw_key_slot(name)];
    slot->channels += (uint32_t)change;
    shard_channels += (size_t)change;
    announcement.is_stale |= slot->state == MIGRATING || announcement.unsettled_until_ms;
    if (change < 0 && kw_context_is_replica()) close_slot(name);
}

static void on_announcement(rm_context *context KW_UNUSED, const char *sender, uint8_t type KW_UNUSED,
                            const unsigned char *payload, uint32_t length) {
    if (length != sizeof(announcement.slots)) return;
    uint32_t announcer = kw_text_hash((struct kw_text){sender, RM_NODE_ID_LEN});
    uint64_t now = now_ms(), until_ms = hold_for(VALID_MS);
    for (int i = 0; i < KW_SLOT_COUNT; i++) {
        struct slot *slot = &slots[i];
        if (payload[i / 8] >> i % 8 & 1) {
            if (now >= slot->announced_until_ms) slot->held_since_ms = 0;
            slot->announcer = announcer;
            slot->announced_until_ms = until_ms;
            slot->expected_until_ms = 0;
        } else if (slot->announcer == announcer) {
            slot->announced_until_ms = 0;
        }
    }
}

static void announce(uint64_t now) {
    uint8_t bits[sizeof(announcement.slots)] = {0};
    announcement.has_slots = announcement.is_stale = false;
    for (int i = 0; i < KW_SLOT_COUNT; i++) {
        if (!slots[i].channels || (slots[i].state != MIGRATING && !announcement.unsettled_until_ms)) continue;
        bits[i / 8] |= (uint8_t)(1 << i % 8);
        announcement.has_slots = true;
    }
    bool is_due = announcement.has_slots && now - announcement.sent_ms >= REPEAT_MS;
    if (!is_due && memcmp(bits, announcement.slots, sizeof(bits)) == 0) return;
    memcpy(announcement.slots, bits, sizeof(bits));
    announcement.sent_ms = now;
    if (rm.SendClusterMessage)
        rm.SendClusterMessage(kw_context, NULL, MESSAGE_LISTENERS, (const char *)bits, sizeof(bits));
}

void kw_subscribers_tick(void) {
    /* A planned failover and an atomic migration both begin with a pause. */
    if (shard_channels && (rm.AvoidReplicaTraffic() || kw_context_is_replica())) unsettle();
    if (!holds_until_ms && !announcement.unsettled_until_ms && !announcement.has_slots && !announcement.is_stale)
        return;
    uint64_t now = now_ms();
    if (now >= holds_until_ms) holds_until_ms = 0;
    if (announcement.unsettled_until_ms && now >= announcement.unsettled_until_ms) {
        announcement.unsettled_until_ms = 0;
        announcement.is_stale = true;
    }
    if (announcement.is_stale || (announcement.has_slots && now - announcement.sent_ms >= REPEAT_MS)) announce(now);
}

void kw_subscribers_on_setslot(int number, struct kw_text action, uint32_t peer) {
    struct slot *slot = &slots[number];
    if (slot->state != IMPORTING && kw_text_is(action, "importing")) kw_shard_messages_on_import(number, peer);
    if (slot->state == MIGRATING && slot->channels) unsettle();
    if (slot->state == IMPORTING && !kw_text_is(action, "importing") && now_ms() >= slot->announced_until_ms)
        slot->expected_until_ms = hold_for(EXPECT_MS);
    slot->state = kw_text_is(action, "migrating") ? MIGRATING : kw_text_is(action, "importing") ? IMPORTING : STABLE;
    if (slot->state == IMPORTING) slot->closed_until_ms = 0;
    announcement.is_stale |= slot->channels > 0;
}

void kw_subscribers_on_role_change(void) {
    bool is_promoted = !kw_context_is_replica();
    for (struct slot *slot = slots; slot < slots + KW_SLOT_COUNT; slot++) {
        if (slot->state != STABLE) slot->state = STABLE;
        if (is_promoted && slot->closed_until_ms) slot->closed_until_ms = 0;
    }
    if (!is_promoted) return;
    promoted_until_ms = hold_for(PROMOTED_MS);
    kw_shard_messages_on_promotion();
}

bool kw_subscribers_may_hold(void) {
    return holds_until_ms > 0;
}

bool kw_subscribers_hold(int number, bool is_message) {
    struct slot *slot = &slots[number];
    if (is_message && slot->channels && (rm.AvoidReplicaTraffic() || kw_context_is_replica())) return true;
    if (!holds_until_ms || (!is_message && kw_context_is_replica())) return false;
    uint64_t now = now_ms();
    if (now < slot->closed_until_ms || (is_message && now < slot->expected_until_ms)) return true;
    if (now >= slot->announced_until_ms) return is_message && now < promoted_until_ms;
    if (slot->state == IMPORTING) return false;
    if (!slot->held_since_ms) slot->held_since_ms = now;
    return now - slot->held_since_ms < HOLD_MS;
}

/* ---- Weights */

static struct topic *find_topic(enum topic_kind kind, struct kw_text name) {
    return rm.DictGetC(topics[kind], (void *)name.data, name.len, NULL);
}

static struct weight *find_weight(uint64_t client_id, const struct topic *t, bool is_remote) {
    struct weight_key key = {client_id, (uintptr_t)t, is_remote};
    return rm.DictGetC(weights, &key, sizeof(key), NULL);
}

/* Returns true if the shard channel carries the messages of a pattern; see proxy/pubsub/lane.c. */
static bool is_pattern_carrier(struct kw_text name, struct kw_text *pattern) {
    *pattern = name;
    if (!kw_text_skip(pattern, "keyway:{") || pattern->len < KW_SLOT_TAG_LEN) return false;
    *pattern = kw_text_from(*pattern, KW_SLOT_TAG_LEN);
    return kw_text_skip(pattern, "}p:");
}

static bool carries_pattern(const struct topic *t, struct kw_text *pattern) {
    return t->kind == SHARD && is_pattern_carrier(kw_text_of(t->name), pattern);
}

static struct topic *add_topic(enum topic_kind kind, struct kw_text name) {
    struct topic *t = rm.Calloc(1, sizeof(*t));
    t->kind = kind;
    t->name = kw_string_new(name);
    rm.DictSetC(topics[kind], (void *)name.data, name.len, t);
    if (kind == PATTERN) LIST_INSERT_HEAD(&patterns, t, link);
    if (kind == SHARD) count_shard_channel(name, 1);
    if (carries_pattern(t, &(struct kw_text){0})) LIST_INSERT_HEAD(&slots[kw_key_slot(name)].pattern_carriers, t, link);
    return t;
}

static struct weight *add_weight(uint64_t client_id, struct topic *t, bool is_remote) {
    struct weight_list *list = rm.DictGetC(connections, &client_id, sizeof(client_id), NULL);
    if (!list) {
        list = rm.Calloc(1, sizeof(*list));
        rm.DictSetC(connections, &client_id, sizeof(client_id), list);
    }
    struct weight *w = rm.Calloc(1, sizeof(*w));
    w->key = (struct weight_key){client_id, (uintptr_t)t, is_remote};
    w->topic = t;
    t->subscriptions++;
    t->remotes += is_remote;
    LIST_INSERT_HEAD(list, w, link);
    rm.DictSetC(weights, &w->key, sizeof(w->key), w);
    return w;
}

static void set_weight(uint64_t client_id, enum topic_kind kind, struct kw_text name, long long clients,
                       bool is_remote) {
    struct topic *t = find_topic(kind, name);
    if (!t) t = add_topic(kind, name);
    struct weight *w = find_weight(client_id, t, is_remote);
    if (!w) w = add_weight(client_id, t, is_remote);
    t->clients += clients - w->clients;
    w->clients = clients;
}

static void remove_weight(struct weight *w) {
    struct topic *t = w->topic;
    t->clients -= w->clients;
    t->remotes -= w->key.is_remote != 0;
    LIST_REMOVE(w, link);
    rm.DictDelC(weights, &w->key, sizeof(w->key), NULL);
    rm.Free(w);
    if (--t->subscriptions > 0) return;
    KW_MODULE_ASSERT(t->clients == 0);
    if (t->kind == PATTERN || carries_pattern(t, &(struct kw_text){0})) LIST_REMOVE(t, link);
    if (t->kind == SHARD) count_shard_channel(kw_text_of(t->name), -1);
    rm.DictDelC(topics[t->kind], (void *)kw_text_of(t->name).data, kw_text_of(t->name).len, NULL);
    rm.FreeString(NULL, t->name);
    rm.Free(t);
}

static void delete_weight(uint64_t client_id, enum topic_kind kind, struct kw_text name, bool is_remote) {
    struct weight *w = find_weight(client_id, find_topic(kind, name), is_remote);
    if (w) remove_weight(w);
}

/* The number is -1 for a subscription on this node that stands for no client. Returns false if it is invalid. */
static bool set_remote_weight(uint64_t client_id, enum topic_kind kind, struct kw_text name, struct kw_text number) {
    long long clients;
    if (!kw_text_to_integer(number, &clients) || clients < -1 || clients > INT32_MAX) return false;
    if (clients == 0)
        delete_weight(client_id, kind, name, true);
    else
        set_weight(client_id, kind, name, clients + 1, true);
    return true;
}

void kw_subscribers_forget_client(uint64_t client_id) {
    struct weight_list *list = rm.DictGetC(connections, &client_id, sizeof(client_id), NULL);
    if (!list) return;
    for (struct weight *w = LIST_FIRST(list), *next; w; w = next) {
        next = LIST_NEXT(w, link);
        remove_weight(w);
    }
    rm.DictDelC(connections, &client_id, sizeof(client_id), NULL);
    rm.Free(list);
}

static bool matches(struct kw_text pattern, struct kw_text channel) {
    return kw_glob_match(pattern.data, pattern.len, channel.data, channel.len, false);
}

/* Returns what must be added to the server's reply to NUMSUB, NUMPAT, SHARDNUMSUB or PUBLISH. */
static long long correction(enum topic_kind kind, struct kw_text name) {
    const struct topic *t = kind == PATTERN ? NULL : find_topic(kind == MESSAGE ? CHANNEL : kind, name);
    long long sum = t ? t->clients - t->subscriptions : 0;
    if (kind == CHANNEL || kind == SHARD) return sum;
    LIST_FOREACH(t, &patterns, link) {
        if (kind == PATTERN)
            sum -= t->clients == 0; /* a proxy's own pattern */
        else if (matches(kw_text_of(t->name), name))
            sum += t->clients - t->subscriptions;
    }
    return sum;
}

long long kw_subscribers_count_missing(struct kw_text channel) {
    return correction(MESSAGE, channel);
}

long long kw_subscribers_count_beyond_numsub(struct kw_text channel) {
    long long sum = correction(CHANNEL, channel);
    for (const struct topic *t = LIST_FIRST(&patterns); t; t = LIST_NEXT(t, link))
        if (matches(kw_text_of(t->name), channel)) sum += t->clients - t->remotes;
    return sum;
}

int kw_subscribers_publish_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 3) return rm.WrongArity(context);
    if (!kw_context_is_in_script() || kw_server_call_is_running)
        return rm.ReplyWithError(context, "ERR only the filter can use this command");
    struct kw_arena arena = {0};
    kw_server_call_is_running = true;
    struct kw_text reply = kw_server_call_copy(&arena, rm.Call(context, "PUBLISH", "ECss", argv[1], argv[2]));
    kw_server_call_is_running = false;
    struct kw_reply_token token = kw_reply_head(reply);
    if (token.type == ':')
        rm.ReplyWithLongLong(context, MAX(0, token.integer + kw_subscribers_count_missing(kw_text_of(argv[1]))));
    else
        rm.ReplyWithError(context,
                          token.type == '-' ? kw_arena_copy(&arena, token.text).data : "ERR PUBLISH has failed");
    kw_arena_deinit(&arena);
    return RM_OK;
}

bool kw_subscribers_are_spread(void) {
    return spread[0] == 'y' || spread[0] == 'a'; /* "yes" or "all" */
}

/* ---- Carriers */

/* Returns the number of clients, or -1 if the node does not own the slot. */
static long long carry(rm_context *context, struct kw_text carrier, struct kw_text payload) {
    kw_server_call_is_running = true;
    rm_reply *reply = rm.Call(context, "SPUBLISH", "bb", carrier.data, carrier.len, payload.data, payload.len);
    kw_server_call_is_running = false;
    long long count = kw_server_call_integer(reply, -1);
    return count > 0 ? count + correction(SHARD, carrier) : count;
}

long long kw_subscribers_publish(rm_context *context, int slot, struct kw_text channel, struct kw_text message) {
    /* A paused node may have lost the slot, and a replica does not know the patterns on its primary. */
    if (rm.AvoidReplicaTraffic() || kw_context_is_replica() || kw_subscribers_hold(slot, true)) return -1;
    struct kw_arena arena = {0};
    struct kw_text length = kw_arena_integer(&arena, (long long)channel.len), pattern;
    struct kw_text payload = kw_arena_join(&arena, KW_LIST(length, KW_TEXT(":"), channel, message));
    long long sum = carry(context, kw_key_internal_name(&arena, slot, "c:", channel), payload);
    for (const struct topic *t = LIST_FIRST(&slots[slot].pattern_carriers); t && sum >= 0; t = LIST_NEXT(t, link)) {
        if (!carries_pattern(t, &pattern) || !matches(pattern, channel)) continue;
        long long count = carry(context, kw_text_of(t->name), payload);
        if (count > 0) sum += count;
    }
    kw_arena_deinit(&arena);
    return sum;
}

/* ---- The command */

static enum topic_kind parse_kind(const rm_string *string) {
    static const char *const names[] = {"channel", "pattern", "shard", "message"};
    enum topic_kind kind = CHANNEL;
    while (kind < INVALID && !kw_text_is(kw_text_of(string), names[kind])) kind++;
    return kind;
}

/* `argv` has pairs of a kind and a name. */
static int reply_with_corrections(rm_context *context, rm_string **argv, int argc) {
    rm.ReplyWithArray(context, argc / 2);
    for (int i = 0; i + 1 < argc; i += 2) {
        enum topic_kind kind = parse_kind(argv[i]);
        rm.ReplyWithLongLong(context, kind == INVALID ? 0 : correction(kind, kw_text_of(argv[i + 1])));
    }
    return RM_OK;
}

/*
 * KW.PUBSUB SET kind name clients | DEL kind name | REMOTE kind name clients | LEAVE SHARD name |
 *           COUNT kind name [kind name ...] | MISSED SHARD name old_node_id | ISREPLICA | SPREAD value
 */
int kw_subscribers_command(rm_context *context, rm_string **argv, int argc) {
    if (argc == 3 && kw_text_is(kw_text_of(argv[1]), "spread")) {
        struct kw_text value = kw_text_of(argv[2]);
        if (value.len >= sizeof(spread)) return rm.ReplyWithError(context, "ERR syntax error");
        snprintf(spread, sizeof(spread), "%.*s", (int)value.len, value.data);
        return rm.ReplyWithSimpleString(context, "OK");
    }
    if (argc == 2 && kw_text_is(kw_text_of(argv[1]), "isreplica"))
        return rm.ReplyWithLongLong(context, kw_context_is_replica());
    if (argc < 4) return rm.WrongArity(context);
    struct kw_text action = kw_text_of(argv[1]), name = kw_text_of(argv[3]);
    if (kw_text_is(action, "count")) return reply_with_corrections(context, argv + 2, argc - 2);
    enum topic_kind kind = parse_kind(argv[2]);
    uint64_t clients, client_id = rm.GetClientId(context);
    if (kind < KINDS && argc == 5 && kw_text_is(action, "set") && kw_string_to_number(argv[4], INT32_MAX, &clients)) {
        set_weight(client_id, kind, name, (long long)clients, false);
    } else if (kind < KINDS && argc == 4 && kw_text_is(action, "del")) {
        delete_weight(client_id, kind, name, false);
    } else if (kind < SHARD && argc == 5 && kw_text_is(action, "remote")) {
        if (!set_remote_weight(client_id, kind, name, kw_text_of(argv[4])))
            return rm.ReplyWithError(context, KW_BAD_NUMBER);
    } else if (kind == SHARD && argc == 4 && kw_text_is(action, "leave")) {
        close_slot(name);
    } else if (kind == SHARD && argc == 5 && kw_text_is(action, "missed")) {
        bool is_pattern = is_pattern_carrier(name, &(struct kw_text){0});
        return rm.ReplyWithLongLong(context, kw_shard_messages_were_missed(name, is_pattern, kw_text_of(argv[4])));
    } else {
        return rm.ReplyWithError(context, "ERR syntax error");
    }
    return rm.ReplyWithSimpleString(context, "OK");
}

void kw_subscribers_print_info(rm_info_context *info) {
    if (spread[0]) rm.InfoAddFieldCString(info, "channels_spread", spread);
}

void kw_subscribers_init(rm_context *context) {
    if (rm.RegisterClusterMessageReceiver)
        rm.RegisterClusterMessageReceiver(context, MESSAGE_LISTENERS, on_announcement);
    for (int kind = 0; kind < KINDS; kind++) topics[kind] = rm.CreateDict(NULL);
    weights = rm.CreateDict(NULL);
    connections = rm.CreateDict(NULL);
}
