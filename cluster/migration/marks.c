/* Reads the "myself" line of CLUSTER NODES, and compares each mark with the reports of the other nodes involved. */
#include "cluster/migration/marks.h"

#include <string.h>

/* ---- parsing */

/* Parses "[SLOT->-ID]" or "[SLOT-<-ID]". */
static bool parse_mark(struct kw_mark *mark, struct kw_arg word) {
    uint64_t slot;
    (void)kw_arg_cut(&word, '[');
    if (!kw_arg_uint(kw_arg_cut(&word, '-'), KW_SLOT_COUNT - 1, &slot)) return false;
    struct kw_arg arrow = kw_arg_cut(&word, '-');
    struct kw_arg peer = kw_arg_cut(&word, ']');
    if (peer.len != KW_TOPO_ID_LEN) return false;

    *mark = (struct kw_mark){.slot = (unsigned)slot, .is_importing = kw_arg_equals(arrow, "<")};
    memcpy(mark->peer, peer.data, peer.len);
    return mark->is_importing || kw_arg_equals(arrow, ">");
}

static bool parse_slots(struct kw_migration_marks *marks, struct kw_arg word, const struct kw_slot_set *ignored) {
    if (!kw_starts_with(word.data, word.len, "["))
        return kw_slot_set_parse(&marks->owned, word.data, word.data + word.len) != NULL;

    struct kw_mark mark;
    if (!parse_mark(&mark, word)) return false;
    kw_slot_set_add(mark.is_importing ? &marks->importing : &marks->migrating, mark.slot);
    bool is_listed = marks->listed_count < KW_MARKS_LISTED_MAX && !kw_slot_set_has(ignored, mark.slot);
    if (is_listed) marks->listed[marks->listed_count++] = mark;
    return true;
}

bool kw_migration_marks_parse(struct kw_migration_marks *marks, struct kw_arg text, const struct kw_slot_set *ignored) {
    enum { FIELDS_BEFORE_SLOTS = 6 }; /* from the flags on */
    const char *flags = memmem(text.data, text.len, " myself,", strlen(" myself,"));
    if (!flags) return false;
    flags++;
    struct kw_arg rest = {flags, text.len - (size_t)(flags - text.data)};
    struct kw_arg line = kw_arg_cut(&rest, '\n');

    *marks = (struct kw_migration_marks){.is_primary = kw_starts_with(line.data, line.len, "myself,master")};
    for (int i = 0; i < FIELDS_BEFORE_SLOTS; i++) (void)kw_arg_cut(&line, ' ');
    while (line.len > 0) {
        if (!parse_slots(marks, kw_arg_cut(&line, ' '), ignored)) return false;
    }
    return true;
}

/* ---- judging */

static bool has_mark(const struct kw_migration_marks *marks, unsigned slot) {
    return kw_slot_set_has(&marks->migrating, slot) || kw_slot_set_has(&marks->importing, slot);
}

/*
 * The source redirects clients for every key that it lacks. If the target does not import the slot, it sends them back.
 * The target can have keys all the same, because a failover or an operator may have removed its mark. Without the
 * source's mark, those keys would seem to be missing, and clients would create them a second time.
 */
static enum kw_mark_verdict judge_source(unsigned slot, const struct kw_mark_evidence *evidence) {
    const struct kw_migration_marks *target = evidence->peer;
    if (!target || !target->is_primary) return KW_MARK_UNKNOWN;
    if (target == evidence->holder) return KW_MARK_STALE; /* that node has joined this shard since */
    if (has_mark(target, slot) || kw_slot_set_has(&target->owned, slot)) return KW_MARK_IN_USE;
    return evidence->peer_is_empty ? KW_MARK_STALE : KW_MARK_STRANDED;
}

enum kw_mark_verdict kw_migration_marks_judge(const struct kw_mark *mark, const struct kw_mark_evidence *evidence) {
    KW_ASSERT(evidence->holder && mark->slot < KW_SLOT_COUNT);
    const struct kw_migration_marks *primary = evidence->primary;
    if (!primary || !primary->is_primary) return KW_MARK_UNKNOWN;

    /* They differ while the slot changes its owner, and while a primary without a lease has dropped it. */
    bool owns_slot = kw_slot_set_has(&primary->owned, mark->slot);
    if (owns_slot != evidence->shard_owns_slot) return KW_MARK_UNKNOWN;

    if (evidence->holder != primary) {
        if (evidence->holder->is_primary) return KW_MARK_UNKNOWN; /* it has been replaced, and has yet to rejoin */
        return has_mark(primary, mark->slot) ? KW_MARK_IN_USE : KW_MARK_STALE;
    }

    if (mark->is_importing) return owns_slot ? KW_MARK_STALE : KW_MARK_IN_USE;
    if (owns_slot) return judge_source(mark->slot, evidence);

    /* CLUSTER NODES shows only one mark per slot, so this one could hide an import. STABLE would end that too. */
    if (!evidence->owner) return KW_MARK_UNKNOWN;
    return has_mark(evidence->owner, mark->slot) ? KW_MARK_IN_USE : KW_MARK_STALE;
}
