/*
 * The subscribers behind the proxies. A worker subscribes to a channel or pattern once, so the server counts it as one
 * subscriber. The worker reports how many clients that subscription stands for, which is called its weight. A weight
 * belongs to its connection, and is neither saved nor replicated. See decision 4.
 */
#include "module/module.h"

#include <sys/queue.h>

#include "base/glob.h"

typedef enum { CHANNEL, PATTERN, SHARD, KINDS, MESSAGE = KINDS, INVALID } topic_kind;

typedef struct topic {
    LIST_ENTRY(topic) link; /* among the patterns */
    topic_kind kind;
    long long clients, subscriptions; /* the sum and the number of its weights */
    rm_string *name;
} topic;

typedef struct weight {
    LIST_ENTRY(weight) link; /* among those of the connection */
    struct weight_key {
        uint64_t client_id, topic; /* the topic's address */
    } key;
    topic *topic;
    long long clients;
} weight;

typedef LIST_HEAD(, weight) weight_list;

static rm_dict *topics[KINDS]; /* by name */
static rm_dict *weights;       /* by key */
static rm_dict *connections;   /* a weight_list by client ID */
static LIST_HEAD(, topic) patterns;

/* ---- Weights */

static topic *find_topic(topic_kind kind, kw_text name) {
    return rm.DictGetC(topics[kind], (void *)name.bytes, name.length, NULL);
}

static weight *find_weight(uint64_t client_id, const topic *t) {
    struct weight_key key = {client_id, (uintptr_t)t};
    return rm.DictGetC(weights, &key, sizeof key, NULL);
}

static topic *add_topic(topic_kind kind, kw_text name) {
    topic *t = rm.Calloc(1, sizeof *t);
    t->kind = kind;
    t->name = kw_string_new(name);
    rm.DictSetC(topics[kind], (void *)name.bytes, name.length, t);
    if (kind == PATTERN) LIST_INSERT_HEAD(&patterns, t, link);
    return t;
}

static weight *add_weight(uint64_t client_id, topic *t) {
    weight_list *list = rm.DictGetC(connections, &client_id, sizeof client_id, NULL);
    if (!list) {
        list = rm.Calloc(1, sizeof *list);
        rm.DictSetC(connections, &client_id, sizeof client_id, list);
    }
    weight *w = rm.Calloc(1, sizeof *w);
    w->key = (struct weight_key){client_id, (uintptr_t)t};
    w->topic = t;
    t->subscriptions++;
    LIST_INSERT_HEAD(list, w, link);
    rm.DictSetC(weights, &w->key, sizeof w->key, w);
    return w;
}

static void set_weight(uint64_t client_id, topic_kind kind, kw_text name, long long clients) {
    topic *t = find_topic(kind, name);
    if (!t) t = add_topic(kind, name);
    weight *w = find_weight(client_id, t);
    if (!w) w = add_weight(client_id, t);
    t->clients += clients - w->clients;
    w->clients = clients;
}

static void remove_weight(weight *w) {
    topic *t = w->topic;
    t->clients -= w->clients;
    LIST_REMOVE(w, link);
    rm.DictDelC(weights, &w->key, sizeof w->key, NULL);
    rm.Free(w);
    if (--t->subscriptions > 0) return;
    if (t->kind == PATTERN) LIST_REMOVE(t, link);
    rm.DictDelC(topics[t->kind], (void *)kw_text_of(t->name).bytes, kw_text_of(t->name).length, NULL);
    rm.FreeString(NULL, t->name);
    rm.Free(t);
}

void kw_channels_forget_client(uint64_t client_id) {
    weight_list *list = rm.DictGetC(connections, &client_id, sizeof client_id, NULL);
    if (!list) return;
    for (weight *w = LIST_FIRST(list), *next; w; w = next) {
        next = LIST_NEXT(w, link);
        remove_weight(w);
    }
    rm.DictDelC(connections, &client_id, sizeof client_id, NULL);
    rm.Free(list);
}

/* Returns what must be added to the server's reply to NUMSUB, NUMPAT, SHARDNUMSUB or PUBLISH. */
static long long correction(topic_kind kind, kw_text name) {
    const topic *t = kind == PATTERN ? NULL : find_topic(kind == MESSAGE ? CHANNEL : kind, name);
    long long sum = t ? t->clients - t->subscriptions : 0;
    if (kind == CHANNEL || kind == SHARD) return sum;
    LIST_FOREACH(t, &patterns, link) {
        kw_text pattern = kw_text_of(t->name);
        if (kind == PATTERN)
            sum -= t->clients == 0; /* a proxy's own pattern */
        else if (kw_glob_match(pattern.bytes, pattern.length, name.bytes, name.length, false))
            sum += t->clients - t->subscriptions;
    }
    return sum;
}

/* ---- The command */

static topic_kind parse_kind(const rm_string *string) {
    static const char *const names[] = {"channel", "pattern", "shard", "message"};
    topic_kind kind = CHANNEL;
    while (kind < INVALID && !kw_text_is(kw_text_of(string), names[kind])) kind++;
    return kind;
}

/* `argv` has pairs of a kind and a name. */
static int reply_with_corrections(rm_context *context, rm_string **argv, int argc) {
    rm.ReplyWithArray(context, argc / 2);
    for (int i = 0; i + 1 < argc; i += 2) {
        topic_kind kind = parse_kind(argv[i]);
        rm.ReplyWithLongLong(context, kind == INVALID ? 0 : correction(kind, kw_text_of(argv[i + 1])));
    }
    return RM_OK;
}

/* KW.PUBSUB SET kind name clients | DEL kind name | COUNT kind name [kind name ...] */
int kw_pubsub_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 4) return rm.WrongArity(context);
    kw_text action = kw_text_of(argv[1]), name = kw_text_of(argv[3]);
    if (kw_text_is(action, "count")) return reply_with_corrections(context, argv + 2, argc - 2);
    topic_kind kind = parse_kind(argv[2]);
    uint64_t clients, client_id = rm.GetClientId(context);
    if (kind < KINDS && argc == 5 && kw_text_is(action, "set") && kw_string_to_number(argv[4], INT32_MAX, &clients)) {
        set_weight(client_id, kind, name, (long long)clients);
    } else if (kind < KINDS && argc == 4 && kw_text_is(action, "del")) {
        weight *w = find_weight(client_id, find_topic(kind, name));
        if (w) remove_weight(w);
    } else {
        return rm.ReplyWithError(context, "ERR syntax error");
    }
    return rm.ReplyWithSimpleString(context, "OK");
}

void kw_channels_init(void) {
    for (int kind = 0; kind < KINDS; kind++) topics[kind] = rm.CreateDict(NULL);
    weights = rm.CreateDict(NULL);
    connections = rm.CreateDict(NULL);
}
