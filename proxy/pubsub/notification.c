/* Parses keyspace notification channels and payloads, and converts between stored and client key names. */
#include "proxy/pubsub/notification.h"

#include <string.h>

#include "base/alloc.h"
#include "base/glob.h"
#include "base/outq.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "lua/scripts/event_markers.h"

/*
 * A channel is `prefix`, the database number, "__:" and the `channel` layout. In a layout, K is the key, L is the key
 * as LENGTH:KEY, E is the event, and S is the subkey or the list of subkeys. Other characters are separators.
 */
struct kw_notify_format {
    const char *prefix, *channel, *payload;
};

static const struct kw_notify_format formats[] = {
    {"__keyspace@", "K", "E"},           {"__keyevent@", "E", "K"},           {"__subkeyspace@", "K", "E|S"},
    {"__subkeyevent@", "E", "L|S"},      {"__subkeyspaceitem@", "K\nS", "E"}, /* not sent if the key has a newline */
    {"__subkeyspaceevent@", "E|K", "S"},
};

/* Events that the nodes report under another name, after an "as" marker (see lua/scripts/event_markers.h). */
static const struct { const char *event, *on_node; } aliases[] = {{"move_from", "del"}, {"move_to", "restore"}};

static void advance(struct kw_arg *text, size_t len) {
    text->data += len;
    text->len -= len;
}

static bool skip(struct kw_arg *text, const char *prefix) {
    if (!kw_starts_with(text->data, text->len, prefix)) return false;
    advance(text, strlen(prefix));
    return true;
}

/* Reads a format's prefix. Returns NULL if `channel` starts with none. */
static const struct kw_notify_format *take_format(struct kw_arg *channel) {
    for (size_t i = 0; i < KW_ARRAY_LEN(formats); i++) {
        if (skip(channel, formats[i].prefix)) return &formats[i];
    }
    return NULL;
}

/* Reads a decimal number of at most ten digits that is followed by `suffix`. Returns -1 if there is none. */
static long long take_number(struct kw_arg *text, const char *suffix) {
    size_t digits = 0;
    long long number = 0;
    while (digits < text->len && digits < 10 && text->data[digits] >= '0' && text->data[digits] <= '9') {
        number = number * 10 + (text->data[digits++] - '0');
    }
    advance(text, digits);
    return digits > 0 && skip(text, suffix) ? number : -1;
}

bool kw_notification_take_counted(struct kw_arg *text, struct kw_arg *out) {
    long long len = take_number(text, ":");
    if (len < 0 || (size_t)len > text->len) return false;
    *out = (struct kw_arg){text->data, (size_t)len};
    advance(text, out->len);
    return true;
}

/* ---- From the client's subscription to the worker's */

/* Returns the number of bytes before the first wildcard or escape. */
static size_t literal_length(enum kw_topic_kind kind, const struct kw_arg *name) {
    size_t len = 0;
    while (len < name->len && !(kind == KW_TOPIC_PATTERN && name->data[len] && strchr("*?[\\", name->data[len]))) len++;
    return len;
}

bool kw_notification_may_match(enum kw_topic_kind kind, const struct kw_arg *name) {
    if (kind == KW_TOPIC_SHARD) return false;
    size_t literal = literal_length(kind, name);
    for (size_t i = 0; i < KW_ARRAY_LEN(formats); i++) {
        size_t prefix = strlen(formats[i].prefix);
        if (literal < prefix && literal == name->len) continue;
        if (memcmp(name->data, formats[i].prefix, literal < prefix ? literal : prefix) == 0) return true;
    }
    return false;
}

/* `rest` is the part of a channel or pattern that starts with the key. `separator` ends the key, unless it is 0. */
static void route_key(const struct kw_namespace *ns, enum kw_topic_kind kind, struct kw_arg rest, char separator,
                      struct kw_str *out) {
    size_t literal = literal_length(kind, &rest);
    const char *key_end = separator ? memchr(rest.data, separator, literal) : NULL;
    struct kw_arg key = {rest.data, key_end ? (size_t)(key_end - rest.data) : rest.len};
    if (ns && (!ns->families || key.len <= literal)) {
        kw_namespace_append_stored(ns, &key, out); /* the prefix has no wildcards, so patterns work too */
        advance(&rest, key.len);
    } else if (ns && kw_families_widen_pattern(ns->families, &rest, out)) {
        return;
    }
    kw_str_append(out, rest.data, rest.len);
}

/* `rest` is the part of a channel or pattern that has the event. */
static void route_event(enum kw_topic_kind kind, const struct kw_arg *rest, struct kw_str *out) {
    for (size_t i = 0; i < KW_ARRAY_LEN(aliases); i++) {
        size_t len = strlen(aliases[i].event);
        bool pattern = kind == KW_TOPIC_PATTERN;
        if (pattern ? kw_glob_match(rest->data, rest->len, aliases[i].event, len, false)
                    : kw_arg_equals(*rest, aliases[i].event)) {
            kw_str_append_text(out, pattern ? "*" : aliases[i].on_node);
            return;
        }
    }
    kw_str_append(out, rest->data, rest->len);
}

/* `rest` is the part of a channel or pattern after the database number. */
static void route_database(const struct kw_notify_format *format, unsigned database, enum kw_topic_kind kind,
                           struct kw_arg rest, struct kw_str *out) {
    const char *layout = format->channel;
    kw_str_printf(out, "%s0__:", format->prefix);
    if (strcmp(layout, "E") == 0) {
        route_event(kind, &rest, out);
        return;
    }
    if (layout[0] == 'E') {
        size_t literal = literal_length(kind, &rest);
        const char *separator = memchr(rest.data, layout[1], literal);
        size_t len = separator ? (size_t)(separator - rest.data) + 1 : literal;
        kw_str_append(out, rest.data, len);
        advance(&rest, len);
        if (!separator) {
            kw_str_append_text(out, rest.len ? "*" : "");
            return;
        }
        layout += 2;
    }
    route_key(kw_namespace_get(kw_namespace_number(database)), kind, rest, layout[1], out);
}

enum kw_notification_route kw_notification_route(unsigned databases, enum kw_topic_kind kind, const struct kw_arg *name,
                                                 struct kw_str *out) {
    struct kw_arg rest = *name;
    if (kind == KW_TOPIC_CHANNEL && kw_event_markers_is_channel(*name)) {
        /* A client's UNSUBSCRIBE must not end the worker's own subscription to the markers. */
        kw_str_append_text(out, KW_EVENTS_CHANNEL ":reserved");
        return KW_NOTIFY_RENAMED;
    }
    bool names_are_mapped = databases > 1 || kw_namespace_number(0);
    if (!names_are_mapped || !kw_notification_may_match(kind, name)) return KW_NOTIFY_SAME;
    size_t literal = literal_length(kind, name);
    if (literal + 1 == name->len && name->data[literal] == '*' && !memchr(name->data, '@', literal)) {
        return KW_NOTIFY_SAME; /* such as `*` or `__key*`, which match the stored names as well */
    }
    const struct kw_notify_format *format = take_format(&rest);
    if (!format) {
        kw_str_append_text(out, "__*key*@0__:*");
        return KW_NOTIFY_SPLIT;
    }
    long long database = take_number(&rest, "__:");
    if (database >= databases || (database < 0 && literal == name->len)) return KW_NOTIFY_SAME;
    size_t start = out->len;
    if (database < 0) {
        kw_str_printf(out, "%s*", format->prefix);
    } else {
        route_database(format, (unsigned)database, kind, rest, out);
    }
    if (out->len - start != name->len || memcmp(out->data + start, name->data, name->len) != 0)
        return KW_NOTIFY_RENAMED;
    out->len = start;
    return KW_NOTIFY_SAME;
}

/* ---- From the node's message to the client's */

static bool parse_layout(struct kw_notification *notification, const char *layout, struct kw_arg text) {
    for (;; layout += 2) {
        char separator = layout[1];
        struct kw_arg *field = *layout == 'E'   ? &notification->event
                               : *layout == 'S' ? &notification->subkeys
                                                : &notification->key;
        if (*layout == 'L') {
            if (!kw_notification_take_counted(&text, field)) return false;
        } else {
            const char *end = separator ? memchr(text.data, separator, text.len) : NULL;
            *field = (struct kw_arg){text.data, end ? (size_t)(end - text.data) : text.len};
            advance(&text, field->len);
        }
        if (!separator) return true;
        if (text.len == 0 || text.data[0] != separator) return false;
        advance(&text, 1);
    }
}

static bool parse_frame(struct kw_notification *notification) {
    struct kw_resp_reader reader = kw_resp_reader_over(notification->frame, notification->frame_len);
    struct kw_resp_item header;
    if (!kw_resp_next(&reader.cursor, &header)) return false;
    (void)kw_resp_take_string(&reader); /* "message" or "pmessage" */
    notification->topic = kw_resp_take_string(&reader);
    struct kw_arg channel = notification->kind == KW_TOPIC_PATTERN ? kw_resp_take_string(&reader) : notification->topic;
    struct kw_arg payload = kw_resp_take_string(&reader);
    const struct kw_notify_format *format = notification->format = take_format(&channel);
    return !reader.failed && format && skip(&channel, "0__:") && parse_layout(notification, format->channel, channel) &&
           parse_layout(notification, format->payload, payload);
}

struct kw_notification *kw_notification_new(enum kw_topic_kind kind, const struct kw_outq *frame) {
    struct kw_notification *notification = kw_calloc(1, sizeof(*notification) + frame->bytes);
    notification->kind = kind;
    notification->frame_len = kw_outq_peek(frame, notification->frame, frame->bytes);
    if (parse_frame(notification)) return notification;
    kw_free(notification);
    return NULL;
}

static void put_layout(const struct kw_notification *notification, const char *layout, const struct kw_arg *key,
                       struct kw_str *out) {
    for (; *layout; layout++) {
        struct kw_arg text = {layout, 1};
        if (*layout == 'K' || *layout == 'L') text = *key;
        if (*layout == 'S') text = notification->subkeys;
        if (*layout == 'E') text = notification->alias[0] ? kw_arg_of(notification->alias) : notification->event;
        if (*layout == 'L') kw_str_printf(out, "%zu:", key->len);
        kw_str_append(out, text.data, text.len);
    }
}

bool kw_notification_translate(const struct kw_notification *notification, unsigned databases, struct kw_str *channel,
                               struct kw_str *payload) {
    const struct kw_arg *stored = &notification->key;
    unsigned database = databases > 1 ? kw_namespace_database_of(stored->data, stored->len) : 0;
    const struct kw_namespace *ns = kw_namespace_get(kw_namespace_number(database));
    char *buf = kw_malloc(stored->len + 1);
    /* A learned family may have been created or deleted since the event, or this proxy may not know it yet. */
    bool may_be_hidden =
        ns && kw_families_effect(ns->families) == KW_EFFECT_ANY && !kw_family_patterns_has_learned_prefix(*stored);
    struct kw_arg key = may_be_hidden ? kw_namespace_restore(ns, stored->data, stored->len, buf)
                                      : kw_namespace_client_name(ns, *stored, buf);
    if (!key.data) {
        kw_free(buf);
        return false;
    }
    kw_str_printf(channel, "%s%u__:", notification->format->prefix, database);
    put_layout(notification, notification->format->channel, &key, channel);
    put_layout(notification, notification->format->payload, &key, payload);
    kw_free(buf);
    return true;
}
