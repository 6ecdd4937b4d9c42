/*
 * A draft is only a shortcut: it has no lock, and nothing recovers it. The transaction later adopts it as the start of
 * its copy (large_value.c), and then needs only the last changes. Two checks make that safe:
 *
 * - The source continues only at the cursor that it has returned last, so no change can be missing.
 * - A draft changes only at the version that its node has returned last, so no part can be missing or applied twice.
 *
 * The version is the draft's expiry time, which each part raises. It is replicated along with the part, so it also
 * reveals a failover that has lost a part, an eviction and a flush. A step whose check fails replies GONE.
 */
#include "module/txn/emulator/draft.h"

#include "base/draft_wire.h"
#include "module/txn/emulator/large_value.h"

bool kw_draft_check_sources(struct kw_step *s) {
    bool has_large = false;
    for (size_t i = 0; i < s->sources.count && s->server->read_draft; i++) {
        struct kw_text source = s->sources.items[i];
        struct kw_part part = kw_large_value_part(s, KW_CALL_READ);
        long long bytes = kw_part_value_size(&part, source, KW_LARGE_VALUE_BYTES);
        bool is_large = bytes > KW_LARGE_VALUE_BYTES || bytes > s->max_source_bytes;
        if (!is_large || !kw_part_value_type_of(&part, source)) continue;
        if (!has_large) kw_step_status(s, "LARGE");
        has_large = true;
        kw_builder_bulk(&s->reply, source);
        kw_builder_header(&s->reply, ':', bytes);
    }
    return !has_large;
}

/* ---- The source */

/* Sets the next steps, and adds the next cursor and whether the draft has caught up with them to the reply. */
static bool read_source(struct kw_step *s, struct kw_text cursor, struct kw_text *steps) {
    struct kw_text source = s->keys.items[0];
    if (!kw_step_check_local(s, kw_key_slot(source))) return false;
    struct kw_part part = kw_large_value_part(s, KW_CALL_READ);
    enum kw_part_progress progress =
        s->server->read_draft ? s->server->read_draft(&part, source, &cursor, false) : KW_PART_LOST;
    if (!kw_step_check(s, progress != KW_PART_LOST, "GONE")) return false;
    *steps = kw_builder_contents(&part.steps);
    kw_builder_bulk(&s->reply, cursor);
    kw_builder_header(&s->reply, ':', progress == KW_PART_CAUGHT_UP);
    return true;
}

/* Takes a cursor. Returns the next one, whether the draft has caught up with this part, and the part. */
void kw_draft_read(struct kw_step *s) {
    struct kw_text cursor = kw_step_take(s), steps;
    if (kw_step_check_request(s, s->keys.count == 1) && read_source(s, cursor, &steps))
        kw_builder_bulk(&s->reply, steps);
}

/* ---- The draft */

struct draft {
    struct kw_text name;
    struct kw_text version; /* empty for the first part */
    uint64_t bytes;         /* of the source */
};

static bool is_draft(struct kw_text name) {
    return kw_key_skip_tag(&name) && kw_text_skip(&name, KW_DRAFT_KIND);
}

static bool has_version(struct kw_step *s, struct kw_text name, struct kw_text version) {
    long long expiry_ms;
    return kw_text_to_integer(version, &expiry_ms) && s->server->get_expiry(name) == expiry_ms;
}

static struct draft take_draft(struct kw_step *s) {
    struct draft draft = {.name = s->keys.count > 0 ? s->keys.items[s->keys.count - 1] : TEXT("")};
    draft.version = kw_step_take(s);
    draft.bytes = kw_step_to_number(s, kw_step_take(s), INT64_MAX);
    s->is_malformed |= !is_draft(draft.name);
    return draft;
}

/* A draft is useless if the command is going to find its destination, or if the value cannot fit. */
static bool check_draft(struct kw_step *s, const struct draft *draft) {
    if (!kw_step_check_local(s, kw_key_slot(draft->name))) return false;
    if (draft->version.len > 0) return kw_step_check(s, has_version(s, draft->name, draft->version), "GONE");
    if (!kw_step_check_missing(s)) return false;
    kw_step_remove(s, draft->name);
    return kw_step_check(s, s->server->has_room((long long)draft->bytes), "EVICTING");
}

/* Adds the new version to the reply. */
static void write_steps(struct kw_step *s, const struct draft *draft, struct kw_text steps) {
    long long before_ms = s->server->get_expiry(draft->name), after_ms = s->server->now_ms() + KW_DRAFT_LIFETIME_MS;
    if (kw_large_value_apply(s, draft->name, steps).len > 0) {
        kw_step_remove(s, draft->name);
        kw_step_refuse(s, "GONE");
        return;
    }
    kw_step_require(s, s->server->set_expiry(draft->name, after_ms > before_ms ? after_ms : before_ms + 1));
    kw_builder_bulk(&s->reply, kw_arena_integer(&s->scratch, s->server->get_expiry(draft->name)));
}

/* Takes the version, the size of the value, and a part. Returns the new version. */
void kw_draft_write(struct kw_step *s) {
    struct draft draft = take_draft(s);
    struct kw_text steps = kw_step_take(s);
    if (kw_step_check_request(s, s->keys.count == 1) && check_draft(s, &draft)) write_steps(s, &draft, steps);
}

/* Takes the version, the size and a cursor. Returns the next cursor, whether it has caught up, and the new version. */
void kw_draft_copy(struct kw_step *s) {
    struct draft draft = take_draft(s);
    struct kw_text cursor = kw_step_take(s), steps;
    if (!kw_step_check_request(s, s->keys.count == 2) || !check_draft(s, &draft)) return;
    if (read_source(s, cursor, &steps)) write_steps(s, &draft, steps);
}

/*
 * Takes the draft's version and cursor, and returns the cursor of the copy. A recovery may have started that copy
 * without the draft, which is then deleted.
 */
void kw_draft_adopt(struct kw_step *s) {
    struct kw_text version = kw_step_take(s);
    struct kw_text cursor = kw_step_take(s), rest = cursor;
    struct kw_large_copy copy;
    s->is_malformed |= !kw_text_skip(&rest, KW_DRAFT_CURSOR);
    if (!kw_large_value_open_copy(s, 2, &copy)) return;
    struct kw_text draft = s->keys.items[0];
    if (!kw_step_check_request(s, is_draft(draft) && kw_key_list_shares_slot(s->keys))) return;

    bool exists = s->server->get_expiry(draft) != KW_NO_KEY;
    if (exists && copy.cursor.len == 0 && has_version(s, draft, version)) {
        (void)kw_step_call(s, LIST(TEXT("RENAME"), draft, copy.name));
        kw_step_require(s, s->server->set_expiry(copy.name, KW_NO_EXPIRY));
        copy.cursor = cursor;
        copy.must_exist = true;
        kw_large_value_save_copy(s, &copy);
    }
    kw_step_remove(s, draft);
    kw_builder_bulk(&s->reply, copy.cursor);
}
