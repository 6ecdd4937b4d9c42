/*
 * Moves the connections of the Sentinel port to the new process of a hot restart (restart/format.h). Each keeps the
 * proxy that it was told, so the restart causes no events. A connection that cannot move stays until this process
 * exits.
 */
#include <stdio.h>

#include "base/alloc.h"
#include "base/net/channel.h"
#include "base/record.h"
#include "proxy/sentinel/internal.h"

static const char *const topic_fields[KW_SENTINEL_TOPIC_KINDS] = {"channel", "pattern"};
static const struct proxy_fields {
    const char *id, *host, *ports[2], *self, *ready;
} own_fields = {"own-id", "own-host", {"own-port", "own-tls-port"}, "own-self", "own-ready"},
  shared_fields = {"shared-id", "shared-host", {"shared-port", "shared-tls-port"}, "shared-self", "shared-ready"};

/* X(field, member of struct kw_sentinel_client) */
#define FLAGS(X)                                                                                                       \
    X("authenticated", authenticated) X("queried", queried) X("shares", shares) X("listed-peers", listed_peers)

bool kw_sentinel_is_settled(const struct kw_sentinel *sentinel) {
    return !sentinel || sentinel->settled;
}

static void save_proxy(struct kw_args *record, const struct proxy_fields *fields,
                       const struct kw_sentinel_proxy *proxy) {
    if (!proxy || !proxy->id[0]) return;
    kw_record_put_text(record, fields->id, proxy->id);
    kw_record_put_text(record, fields->host, proxy->host);
    for (int tls = 0; tls < 2; tls++) kw_record_put_number(record, fields->ports[tls], proxy->ports[tls]);
    kw_record_put_flag(record, fields->self, proxy->self);
    kw_record_put_flag(record, fields->ready, proxy->ready);
}

static void save(struct kw_sentinel_client *client, struct kw_args *record) {
    kw_record_put_number(record, "id", client->id);
    kw_record_put_text(record, "name", client->name);
    kw_record_put_flag(record, "resp3", client->resp == 3);
#define X(field, member) kw_record_put_flag(record, field, client->member);
    FLAGS(X)
#undef X
    for (int kind = 0; kind < KW_SENTINEL_TOPIC_KINDS; kind++) {
        const struct kw_args *topics = &client->topics[kind];
        for (size_t i = 0; i < topics->argc; i++) kw_record_put(record, topic_fields[kind], topics->argv[i]);
    }
    kw_record_put_bytes(record, "input", &client->in);
    kw_record_put_number(record, "turn", client->turn);
    kw_record_put_flag(record, "pooled", client->placement->pooled);
    kw_record_put_flag(record, "moves-late", client->placement->moves_late);
    save_proxy(record, &own_fields, client->own);
    save_proxy(record, &shared_fields, &client->placement->proxy);
}

void kw_sentinel_send_clients(struct kw_sentinel *sentinel, struct kw_channel *channel) {
    struct kw_sentinel_client *client;
    if (!sentinel) return;
    LIST_FOREACH(client, &sentinel->clients, entry) {
        struct kw_args record = {0};
        if (client->tls || kw_stream_is_closing(&client->stream) || kw_stream_unsent(&client->stream) > 0) continue;
        kw_record_put_number(&record, "last-id", sentinel->last_client_id);
        save(client, &record);
        kw_channel_record(channel, kw_stream_fd(&client->stream), "SENTINEL", &record);
        kw_stream_close(&client->stream);
        kw_args_deinit(&record);
    }
}

/* Returns `proxy`, or NULL if the record has none. */
static const struct kw_sentinel_proxy *read_proxy(struct kw_record record, const struct proxy_fields *fields,
                                                  struct kw_sentinel_proxy *proxy) {
    const struct kw_arg *id = kw_record_find(record, fields->id), *host = kw_record_find(record, fields->host);
    if (!id || !host) return NULL;
    snprintf(proxy->id, sizeof(proxy->id), "%.*s", (int)id->len, id->data);
    snprintf(proxy->host, sizeof(proxy->host), "%.*s", (int)host->len, host->data);
    for (int tls = 0; tls < 2; tls++) proxy->ports[tls] = (unsigned)kw_record_number(record, fields->ports[tls]);
    proxy->self = kw_record_find(record, fields->self) != NULL;
    proxy->ready = kw_record_find(record, fields->ready) != NULL;
    return proxy;
}

static void restore_placement(struct kw_sentinel_client *client, struct kw_record record) {
    struct kw_sentinel_proxy own = {0}, shared = {0};
    if (kw_record_find(record, "moves-late")) kw_sentinel_note_library(client, kw_arg_of("go-redis"));
    client->turn = (unsigned)kw_record_number(record, "turn");
    client->placement->pooled |= kw_record_find(record, "pooled") != NULL;
    kw_sentinel_placement_restore(client, read_proxy(record, &own_fields, &own),
                                  read_proxy(record, &shared_fields, &shared));
}

void kw_sentinel_receive_client(struct kw_sentinel *sentinel, struct kw_channel_message *message) {
    struct kw_record record = {message->argv + 1, message->argv + message->argc};
    if (!sentinel || !kw_arg_equals(message->argv[0], "SENTINEL") || message->fd < 0) return;
    struct kw_sentinel_client *client = kw_sentinel_client_open(sentinel, message->fd, false);
    message->fd = -1;
    if (!client) return;
    const struct kw_arg *name = kw_record_find(record, "name"), *input = kw_record_find(record, "input");
    uint64_t last_id = kw_record_number(record, "last-id");
    if (last_id > sentinel->last_client_id) sentinel->last_client_id = last_id;
    client->id = kw_record_number(record, "id");
    client->resp = kw_record_find(record, "resp3") ? 3 : 2;
#define X(field, member) client->member = kw_record_find(record, field) != NULL;
    FLAGS(X)
#undef X
    if (name) client->name = kw_strndup(name->data, name->len);
    if (input) kw_str_append(&client->in, input->data, input->len);
    for (int kind = 0; kind < KW_SENTINEL_TOPIC_KINDS; kind++) {
        struct kw_record rest = record;
        for (const struct kw_arg *topic; (topic = kw_record_next(&rest, topic_fields[kind]));)
            kw_args_add(&client->topics[kind], topic, 1);
    }
    restore_placement(client, record);
    kw_sentinel_client_run(client);
}
