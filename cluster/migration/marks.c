/* Reads the "myself" line of CLUSTER NODES, and compares each mark with the reports of the other nodes involved. */
#include "cluster/migration/marks.h"

#include "cluster/node_list.h"

#include <string.h>

/* ---- parsing */

static bool add_mark(struct kw_migration_marks *marks, const struct kw_node_slots *entry,
                     const struct kw_slot_set *ignored) {
    struct kw_mark mark = {.slot = entry->first, .is_importing = entry->kind == KW_NODE_SLOTS_IMPORTING};
    if (entry->peer.len != KW_TOPO_ID_LEN) return false;
    memcpy(mark.peer, entry->peer.data, entry->peer.len);

    kw_slot_set_add(mark.is_importing ? &marks->importing : &marks->migrating, mark.slot);
    bool is_listed = marks->listed_count < KW_MARKS_LISTED_MAX && !kw_slot_set_has(ignored, mark.slot);
    if (is_listed) marks->listed[marks->listed_count++] = mark;
    return true;
}

bool kw_migration_marks_parse(struct kw_migration_marks *marks, struct kw_arg text, const struct kw_slot_set *ignored) {
    struct kw_node_line line;
    if (!kw_node_list_find_self(text, &line)) return false;

    *marks = (struct kw_migration_marks){.is_primary = kw_node_list_has_flag(&line, "master")};
    for (;;) {
        struct kw_node_slots entry;
        enum kw_node_list_status status = kw_node_list_next_slots(&line.slots, &entry);
        if (status != KW_NODE_LIST_OK) return status == KW_NODE_LIST_END;
        if (entry.kind == KW_NODE_SLOTS_OWNED) {
            kw_slot_set_add_range(&marks->owned, entry.first, entry.last);
        } else if (!add_mark(marks, &entry, ignored)) {
            return false;
        }
    }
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
