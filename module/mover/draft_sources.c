/*
 * Follows the keys of which a cross-slot command prepares a copy. Each read returns a new random cursor, and only that
 * one can continue. If a reply is lost, its changes are gone from the log, so the copy must start over.
 */
#include "module/mover/draft_sources.h"

#include "base/draft_wire.h"
#include "module/mover/followed_keys.h"
#include "module/mover/key_changes.h"
#include "module/mover/queued_commands.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"

enum { MAX_SOURCES = 1024 };
enum { MAX_WAIT_US = 1000 * 1000 }; /* for a client that keeps a MULTI open */

struct source {
    struct source *next;
    struct kw_key_changes changes;
    long long ticket; /* the number in the last cursor */
    uint64_t used_us, advanced_us;
};

static struct source *sources;
static size_t source_count;

static void remove_source(struct source **link) {
    struct source *source = *link;
    *link = source->next;
    source_count--;
    kw_key_changes_deinit(&source->changes);
    rm.Free(source);
}

/* Returns NULL if the key cannot be followed. */
static struct source **add_source(struct kw_text name) {
    if (source_count == MAX_SOURCES || !kw_followed_keys_subscribe(NULL)) return NULL;
    struct source *source = rm.Alloc(sizeof(*source));
    *source = (struct source){.next = sources, .advanced_us = kw_server_clock_us()};
    kw_key_changes_init(&source->changes, name);
    sources = source;
    source_count++;
    return &sources;
}

static struct source **find_source(struct kw_text name, struct kw_text cursor) {
    long long ticket;
    if (!kw_text_skip(&cursor, KW_DRAFT_CURSOR) || !kw_text_to_integer(cursor, &ticket)) return NULL;
    for (struct source **link = &sources; *link; link = &(*link)->next)
        if ((*link)->ticket == ticket && kw_text_equals(name, (*link)->changes.value.name)) return link;
    return NULL;
}

static void settle_queued_commands(void) {
    kw_server_call_is_running = true;
    kw_queued_commands_update(false);
    kw_server_call_is_running = false;
}

static enum kw_part_progress keep_waiting(const struct source *source) {
    return source->used_us - source->advanced_us < MAX_WAIT_US ? KW_PART_UNFINISHED : KW_PART_LOST;
}

static enum kw_part_progress advance(struct source *source, struct kw_part *part, bool is_locked) {
    struct kw_part_value *value = &source->changes.value;
    settle_queued_commands();
    if (!kw_key_changes_follow(&source->changes, part)) return KW_PART_LOST;
    if (!value->type) {
        if (!kw_key_changes_are_complete(&source->changes)) return keep_waiting(source);
        value->type = kw_part_value_type_of(part, value->name);
        if (!value->type) return KW_PART_LOST;
    }
    kw_part_value_read(part, value);
    if (part->error.len) return KW_PART_LOST;
    if (is_locked && value->is_inexact) return keep_waiting(source);
    source->advanced_us = source->used_us;
    return value->is_complete ? KW_PART_CAUGHT_UP : KW_PART_UNFINISHED;
}

enum kw_part_progress kw_draft_sources_read(struct kw_part *part, struct kw_text name, struct kw_text *cursor,
                                            bool is_locked) {
    struct source **link = cursor->len > 0 ? find_source(name, *cursor) : add_source(name);
    if (!link) return KW_PART_LOST;
    struct source *source = *link;
    source->used_us = kw_server_clock_us();
    enum kw_part_progress progress = advance(source, part, is_locked);

    rm.GetRandomBytes((unsigned char *)&source->ticket, sizeof(source->ticket));
    source->ticket &= INT64_MAX;
    *cursor =
        kw_arena_join(part->arena, KW_LIST(KW_TEXT(KW_DRAFT_CURSOR), kw_arena_integer(part->arena, source->ticket)));
    if (progress == KW_PART_LOST || (is_locked && progress == KW_PART_CAUGHT_UP)) remove_source(link);
    return progress;
}

void kw_draft_sources_tick(void) {
    for (struct source **link = &sources; *link;) {
        if (kw_server_clock_us() - (*link)->used_us > KW_DRAFT_LIFETIME_MS * 1000ULL)
            remove_source(link);
        else
            link = &(*link)->next;
    }
}

void kw_draft_sources_forget(void) {
    while (sources) remove_source(&sources);
}
