/* Subscriptions on the Sentinel port. Events differ by client, so each connection keeps its own short lists. */
#include <stdarg.h>

#include "base/base.h"
#include "base/glob.h"
#include "proxy/sentinel/internal.h"

enum { TOPICS_MAX = 128, TOPIC_BYTES_MAX = 256 };

size_t kw_sentinel_subscription_count(const struct kw_sentinel_client *client) {
    return client->topics[KW_SENTINEL_CHANNEL].argc + client->topics[KW_SENTINEL_PATTERN].argc;
}

/* `topic` is NULL if there was nothing to unsubscribe from. */
static void confirm(struct kw_sentinel_client *client, const char *command, const struct kw_arg *topic) {
    kw_str_resp_push(&client->out, client->resp, 3);
    kw_str_resp_text(&client->out, command);
    if (topic)
        kw_str_resp_bulk(&client->out, topic->data, topic->len);
    else
        kw_str_resp_null(&client->out, client->resp);
    kw_str_resp_int(&client->out, (long long)kw_sentinel_subscription_count(client));
}

static bool contains(const struct kw_args *list, struct kw_arg topic) {
    for (size_t i = 0; i < list->argc; i++) {
        if (kw_arg_same(list->argv[i], topic)) return true;
    }
    return false;
}

void kw_sentinel_subscribe(struct kw_sentinel_client *client, enum kw_sentinel_topic kind, const struct kw_arg *topics,
                           size_t count) {
    bool fits = kw_sentinel_subscription_count(client) + count <= TOPICS_MAX;
    for (size_t i = 0; i < count; i++) fits = fits && topics[i].len <= TOPIC_BYTES_MAX;
    if (!fits) {
        kw_str_resp_error(&client->out, "ERR the Sentinel port allows %d subscriptions of at most %d bytes each",
                          TOPICS_MAX, TOPIC_BYTES_MAX);
        return;
    }
    for (size_t i = 0; i < count; i++) {
        if (!contains(&client->topics[kind], topics[i])) kw_args_add(&client->topics[kind], &topics[i], 1);
        confirm(client, kind == KW_SENTINEL_PATTERN ? "psubscribe" : "subscribe", &topics[i]);
    }
}

static void remove_topic(struct kw_args *list, struct kw_arg topic) {
    struct kw_args kept = {0};
    for (size_t i = 0; i < list->argc; i++) {
        if (!kw_arg_same(list->argv[i], topic)) kw_args_add(&kept, &list->argv[i], 1);
    }
    kw_args_deinit(list);
    *list = kept;
}

void kw_sentinel_unsubscribe(struct kw_sentinel_client *client, enum kw_sentinel_topic kind,
                             const struct kw_arg *topics, size_t count) {
    const char *command = kind == KW_SENTINEL_PATTERN ? "punsubscribe" : "unsubscribe";
    struct kw_args all = {0};
    if (count == 0) {
        kw_args_add(&all, client->topics[kind].argv, client->topics[kind].argc);
        topics = all.argv;
        count = all.argc;
    }
    if (count == 0) confirm(client, command, NULL);
    for (size_t i = 0; i < count; i++) {
        remove_topic(&client->topics[kind], topics[i]);
        confirm(client, command, &topics[i]);
    }
    kw_args_deinit(&all);
}

void kw_sentinel_publish(struct kw_sentinel_client *client, const char *channel, const char *format, ...) {
    const struct kw_args *patterns = &client->topics[KW_SENTINEL_PATTERN];
    struct kw_str text = {0};
    va_list values;
    va_start(values, format);
    kw_str_vprintf(&text, format, values);
    va_end(values);
    if (contains(&client->topics[KW_SENTINEL_CHANNEL], kw_arg_of(channel))) {
        kw_str_resp_push(&client->out, client->resp, 3);
        kw_str_resp_text(&client->out, "message");
        kw_str_resp_named_text(&client->out, channel, text.data);
    }
    for (size_t i = 0; i < patterns->argc; i++) {
        const struct kw_arg *pattern = &patterns->argv[i];
        if (!kw_glob_match(pattern->data, pattern->len, channel, strlen(channel), false)) continue;
        kw_str_resp_push(&client->out, client->resp, 4);
        kw_str_resp_text(&client->out, "pmessage");
        kw_str_resp_bulk(&client->out, pattern->data, pattern->len);
        kw_str_resp_named_text(&client->out, channel, text.data);
    }
    kw_str_deinit(&text);
}
