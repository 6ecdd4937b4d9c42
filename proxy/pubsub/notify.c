/* See notify.h. The channels are those of notify.c in Redis. */
#include "proxy/pubsub/notify.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/buffer.h"
#include "base/glob.h"
#include "cluster/names/family.h"
#include "cluster/names/space.h"

enum { WORD = 11 }; /* length of both words below */
static const char by_key[] = "__keyspace@", by_event[] = "__keyevent@";

static bool begins_with(const struct kw_arg *name, const char *word, size_t len) {
    return name->len >= len && memcmp(name->data, word, len) == 0;
}

/* ---- From the client's channel to the node's. */

/* The number in front of "__:" at `at`; -1: something else is there. Moves *at behind it. */
static int take_database(const char **at, const char *end) {
    const char *digit = *at;
    int number = 0;
    while (digit < end && *digit >= '0' && *digit <= '9' && number < KW_DATABASES_MAX) {
        number = number * 10 + (*digit++ - '0');
    }
    if (digit == *at || end - digit < 3 || memcmp(digit, "__:", 3) != 0) return -1;
    *at = digit + 3;
    return number;
}

/* A pattern such as __keyspace@*__:user:* or __key*: whatever begins like it is asked for, and looked at when it comes.
 */
static bool widen(const struct kw_arg *name, struct kw_str *out) {
    size_t plain = 0;
    while (plain < name->len && !strchr("*?[\\", name->data[plain])) plain++;
    if (plain < 5 || memcmp(name->data, by_key, plain < 5 ? plain : 5) != 0) return false;
    kw_str_append(out, name->data, plain);
    kw_str_append(out, "*", 1);
    return true;
}

/* The same for `rest`, a name or a pattern in database 0, where families may have changed the names. */
static bool name_in_0(enum kw_topic_kind kind, const struct kw_arg *name, const struct kw_arg *rest,
                      struct kw_str *out) {
    const struct kw_space *space = kw_space_of(kw_space_number(0));
    struct kw_str wide = {0};
    if (!space) return false;
    if (kind == KW_TOPIC_PATTERN) {
        if (!kw_families_widen(space->families, rest, &wide)) return false;
    } else {
        char *stored = kw_malloc(rest->len + KW_NAME_GROWTH);
        kw_str_append(&wide, stored, kw_families_store(space->families, rest->data, rest->len, stored));
        kw_free(stored);
    }
    kw_str_append(out, name->data, name->len - rest->len);
    kw_str_append(out, wide.data, wide.len);
    kw_str_deinit(&wide);
    return true;
}

bool kw_notify_at_node(unsigned databases, enum kw_topic_kind kind, const struct kw_arg *name, struct kw_str *out) {
    bool about_keys = begins_with(name, by_key, WORD);
    if ((databases <= 1 && !kw_space_number(0)) || kind == KW_TOPIC_SHARD) return false;
    if (!about_keys && !begins_with(name, by_event, WORD)) return kind == KW_TOPIC_PATTERN && widen(name, out);
    const char *at = name->data + WORD, *end = name->data + name->len;
    int database = take_database(&at, end);
    if (database < 0) return kind == KW_TOPIC_PATTERN && widen(name, out);
    struct kw_arg rest = {at, (size_t)(end - at)};
    if (database == 0 && about_keys) return name_in_0(kind, name, &rest, out);
    if (database == 0 || (unsigned)database >= databases) return false;
    kw_str_append(out, name->data, WORD);
    kw_str_append_text(out, "0__:");
    if (about_keys) {
        /* A pattern is longer by the same bytes as the names that it matches, and none of them is special. */
        char *stored = kw_malloc(rest.len + KW_NAME_GROWTH);
        kw_space_store(kw_space_of((unsigned)database), rest.data, rest.len, stored);
        kw_str_append(out, stored, kw_space_stored_length(kw_space_of((unsigned)database), rest.data, rest.len));
        kw_free(stored);
    } else {
        kw_str_append(out, at, (size_t)(end - at));
    }
    return true;
}

/* ---- From the node's message to the client's. */

/* Reads the bulk string at *at, and moves *at behind it. */
static bool take_bulk(const char **at, const char *end, struct kw_arg *out) {
    const char *lf = *at < end && **at == '$' ? memchr(*at, '\n', (size_t)(end - *at)) : NULL;
    size_t len = lf ? kw_digits(*at + 1, lf) : SIZE_MAX;
    if (len == SIZE_MAX || (size_t)(end - lf) < len + 3) return false;
    *out = (struct kw_arg){lf + 1, len};
    *at = lf + 1 + len + 2;
    return true;
}

static void put_name(struct kw_str *out, const struct kw_arg *stored, const struct kw_space *space) {
    char *room = kw_malloc(stored->len + 1);
    struct kw_arg name = space ? kw_space_restore(space, stored->data, stored->len, room) : *stored;
    if (!name.data) name = *stored;
    kw_str_append(out, name.data, name.len);
    kw_free(room);
}

/* `channel` is that of the node: __keyspace@0__:KEY with the event, or __keyevent@0__:EVENT with the key. */
static bool read_news(struct kw_notification *news, const struct kw_arg *channel, const struct kw_arg *payload) {
    const char *at = channel->data + WORD, *end = channel->data + channel->len;
    bool about_keys = begins_with(channel, by_key, WORD);
    if ((!about_keys && !begins_with(channel, by_event, WORD)) || take_database(&at, end) != 0) return false;
    struct kw_arg rest = {at, (size_t)(end - at)};
    const struct kw_arg *key = about_keys ? &rest : payload;
    news->hidden = kw_space_is_own(key->data, key->len);
    unsigned database = kw_space_owner(key->data, key->len);
    const struct kw_space *space = kw_space_of(kw_space_number(database));
    kw_str_append(&news->channel, channel->data, WORD);
    kw_str_printf(&news->channel, "%u__:", database);
    put_name(&news->channel, &rest, about_keys ? space : NULL);
    kw_str_append(&news->payload, "", 0);
    put_name(&news->payload, payload, about_keys ? NULL : space);
    return true;
}

bool kw_notification_init(struct kw_notification *news, enum kw_topic_kind kind, const struct kw_outq *frame) {
    *news = (struct kw_notification){0};
    char *text = kw_malloc(frame->bytes + 1);
    size_t len = kw_outq_peek(frame, text, frame->bytes);
    const char *at = memchr(text, '\n', len), *end = text + len;
    struct kw_arg word, pattern, channel, payload;
    bool known = at && (at++, take_bulk(&at, end, &word)) &&
                 (kind != KW_TOPIC_PATTERN || take_bulk(&at, end, &pattern)) && take_bulk(&at, end, &channel) &&
                 take_bulk(&at, end, &payload) && read_news(news, &channel, &payload);
    kw_free(text);
    return known;
}

void kw_notification_deinit(struct kw_notification *news) {
    kw_str_deinit(&news->channel);
    kw_str_deinit(&news->payload);
}

bool kw_notification_is_hidden(enum kw_topic_kind kind, const struct kw_outq *frame) {
    struct kw_notification news;
    bool hidden = kw_notification_init(&news, kind, frame) && news.hidden;
    kw_notification_deinit(&news);
    return hidden;
}

bool kw_notification_put(const struct kw_notification *news, enum kw_topic_kind kind, const struct kw_arg *name,
                         int resp, struct kw_str *out) {
    const struct kw_str *channel = &news->channel;
    bool pattern = kind == KW_TOPIC_PATTERN;
    bool wanted = pattern ? kw_glob_match(name->data, name->len, channel->data, channel->len, false)
                          : name->len == channel->len && memcmp(name->data, channel->data, name->len) == 0;
    if (!wanted || news->hidden) return false;
    kw_str_resp_push(out, resp, pattern ? 4 : 3);
    kw_str_resp_text(out, pattern ? "pmessage" : "message");
    if (pattern) kw_str_resp_bulk(out, name->data, name->len);
    kw_str_resp_bulk(out, channel->data, channel->len);
    kw_str_resp_bulk(out, news->payload.data, news->payload.len);
    return true;
}
