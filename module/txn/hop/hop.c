/* What all parts of a hop need to know or to say about it. protocol/hop_steps.c starts and finishes it. */
#include "module/txn/hop/hop.h"

#include <string.h>

bool kw_hop_is_at_last_command(const struct kw_hop *h) {
    return h->finished + 1 == h->frames.count && !h->step->flags.has_more;
}

bool kw_hop_can_continue_later(const struct kw_hop *h) {
    return h->can_lock && !h->journal.is_full;
}

bool kw_hop_leave_undo(struct kw_hop *h) {
    if (!h->undo.is_active) return true;
    if (h->can_lock) {
        h->needs_token = h->is_suspended = true;
        return false;
    }
    kw_undo_commit(&h->undo);
    return true;
}

void kw_hop_reject_script(struct kw_hop *h, struct kw_text reason, struct kw_text fix) {
    /* Failing now would drop the deferred writes, but keep later ones. The hop that runs them gets here again. */
    if (h->journal.deferred) {
        kw_journal_suspend(h, h->journal.deferred);
        return;
    }
    bool has_lasting_writes = h->has_written && !h->undo.is_active;
    struct kw_text impact =
        has_lasting_writes ? TEXT(" Its earlier writes remain. ") : TEXT(" It has changed nothing. ");
    kw_journal_fail(h, kw_arena_join(&h->step->scratch, LIST(TEXT("-"), reason, impact, fix, TEXT("\r\n"))));
}

void kw_hop_refuse(struct kw_hop *h, const char *status) {
    if (!h->is_refused) kw_step_status(h->step, status);
    h->is_suspended = h->is_refused = true;
}

/* A script's frame is EVALSHA, the digest, the number of keys, and the arguments. */
struct kw_text_list kw_hop_script_keys(struct kw_hop *h, struct kw_text_list argv) {
    uint64_t count = 0;
    bool is_valid = argv.count >= 3 && kw_text_to_number(argv.items[2], argv.count - 3, &count);
    if (!kw_step_check_request(h->step, is_valid && kw_step_is_in_script(h->step))) return (struct kw_text_list){0};
    return (struct kw_text_list){argv.items + 3, count};
}

struct kw_builder kw_hop_start_message(struct kw_hop *h, const char *action, size_t count) {
    struct kw_builder message = {.arena = &h->step->scratch};
    kw_builder_header(&message, '*', (long long)count + 2);
    kw_builder_bulk(&message, (struct kw_text){action, strlen(action)});
    kw_builder_bulk(&message, h->step->secret);
    return message;
}
