/* Drops a stream's entries at every keyspace event that could move a group back, or remove a group or a consumer. */
#include "module/streams/group_positions.h"

#include <sys/queue.h>

#include "module/lib/assert.h"
#include "module/lib/builder.h"
#include "module/server/argument.h"
#include "module/server/clock.h"
#include "module/server/name_map.h"

enum { MAX_BYTES = 16 * 1024 * 1024, UNUSED_US = 60 * 1000 * 1000, MAX_EXPIRED_PER_TICK = 2000 };

struct entry {
    TAILQ_ENTRY(entry) by_use;
    LIST_ENTRY(entry) of_stream;
    struct stream *stream;
    struct kw_group_position position;
    uint64_t used_us;
    struct kw_text name; /* allocated with this struct; the key, the group and the consumer */
};

struct stream {
    LIST_HEAD(, entry) entries;
    struct kw_text key; /* allocated with this struct */
};

static struct kw_name_map streams, entries;
static TAILQ_HEAD(, entry) oldest_first = TAILQ_HEAD_INITIALIZER(oldest_first);
static size_t entry_bytes;

static void remove_entry(struct entry *entry) {
    struct stream *stream = entry->stream;
    KW_MODULE_ASSERT(entry_bytes >= sizeof(*entry) + entry->name.len);
    entry_bytes -= sizeof(*entry) + entry->name.len;
    (void)kw_name_map_set(&entries, entry->name, 0);
    TAILQ_REMOVE(&oldest_first, entry, by_use);
    LIST_REMOVE(entry, of_stream);
    rm.Free(entry);
    if (LIST_FIRST(&stream->entries)) return;
    (void)kw_name_map_set(&streams, stream->key, 0);
    rm.Free(stream);
}

static bool keeps_positions(const char *event) {
    static const char *const harmless[] = {"xadd", "xtrim", "xdel", "expire", "xgroup-createconsumer"};
    for (size_t i = 0; i < KW_ARRAY_LEN(harmless); i++)
        if (strcmp(event, harmless[i]) == 0) return true;
    return false;
}

static int on_key_event(rm_context *context KW_UNUSED, int type KW_UNUSED, const char *event, rm_string *key) {
    if (streams.count == 0 || keeps_positions(event)) return RM_OK;
    const struct stream *stream = (struct stream *)kw_name_map_get(&streams, kw_text_of(key));
    for (struct entry *entry = stream ? LIST_FIRST(&stream->entries) : NULL, *next; entry; entry = next) {
        next = LIST_NEXT(entry, of_stream);
        remove_entry(entry);
    }
    return RM_OK;
}

/* A node without such consumers does not pay for the events. However a stream disappears, its successor is new. */
static bool subscribe(void) {
    static bool is_subscribed;
    int types = RM_ON_GENERIC | RM_ON_STREAM | RM_ON_NEW | RM_ON_LOADED;
    if (!is_subscribed) is_subscribed = rm.SubscribeToKeyspaceEvents(kw_context, types, on_key_event) == RM_OK;
    return is_subscribed;
}

static struct entry *add_entry(struct kw_text key, struct kw_text name) {
    struct stream *stream = (struct stream *)kw_name_map_get(&streams, key);
    if (!stream) {
        stream = rm.Calloc(1, sizeof(*stream) + key.len);
        stream->key = (struct kw_text){memcpy(stream + 1, key.data, key.len), key.len};
        (void)kw_name_map_set(&streams, key, (uintptr_t)stream);
    }
    struct entry *entry = rm.Calloc(1, sizeof(*entry) + name.len);
    entry->stream = stream;
    entry->name = (struct kw_text){memcpy(entry + 1, name.data, name.len), name.len};
    LIST_INSERT_HEAD(&stream->entries, entry, of_stream);
    (void)kw_name_map_set(&entries, name, (uintptr_t)entry);
    entry_bytes += sizeof(*entry) + name.len;
    return entry;
}

struct kw_group_position *kw_group_positions_get(struct kw_arena *arena, struct kw_text key, struct kw_text group,
                                                 struct kw_text consumer) {
    struct kw_builder builder = {.arena = arena};
    kw_builder_strings(&builder, KW_LIST(group, consumer, key));
    struct kw_text name = kw_builder_contents(&builder);
    struct entry *entry = (struct entry *)kw_name_map_get(&entries, name);
    if (entry) {
        TAILQ_REMOVE(&oldest_first, entry, by_use);
    } else if (entry_bytes + name.len < MAX_BYTES && subscribe()) {
        entry = add_entry(key, name);
    } else {
        return NULL;
    }
    entry->used_us = kw_server_clock_us();
    TAILQ_INSERT_TAIL(&oldest_first, entry, by_use);
    return &entry->position;
}

void kw_group_positions_expire(bool all) {
    uint64_t now_us = kw_server_clock_us();
    for (size_t count = 0; !TAILQ_EMPTY(&oldest_first); count++) {
        struct entry *oldest = TAILQ_FIRST(&oldest_first);
        bool is_due = count < MAX_EXPIRED_PER_TICK && now_us - oldest->used_us > UNUSED_US;
        if (!all && !is_due) return;
        remove_entry(oldest);
    }
    KW_MODULE_ASSERT(streams.count == 0 && entry_bytes == 0);
}
