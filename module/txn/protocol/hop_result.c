/*
 * Suppose that the reply to a hop is lost. The coordinator or a recovery sends the hop again, with the same journal,
 * which lacks that hop's calls. They would run a second time. A hop that leaves locks behind therefore stores its
 * result in the same step as its writes, and a repeated hop only returns that.
 */
#include "module/txn/protocol/hop_result.h"

#include "module/txn/hop/loop_prefetch.h"

/*
 * Returns the first keys that the hop has used, from which the proxy takes a sample. An empty string precedes them,
 * which a 0.2.0 proxy takes for their common prefix.
 */
static struct kw_text_list describe_used_keys(const struct kw_hop *h) {
    enum { MAX_NAMES = 16, MAX_NAME_BYTES = 256 }; /* the first is at least KW_TXN_USED_KEYS_MAX */
    struct kw_builder names = {.arena = &h->step->arena};
    kw_builder_push(&names, TEXT(""));
    for (const struct kw_hop_key *key = h->used; key && kw_builder_list(&names).count <= MAX_NAMES;
         key = key->next_used) {
        if (key->name.len <= MAX_NAME_BYTES) kw_builder_push(&names, key->name);
    }
    return kw_builder_list(&names);
}

bool kw_hop_result_is_batch(const struct kw_hop *h) {
    if (!h->step->flags.copies || h->is_suspended) return false;
    return h->has_written || h->deferred.len > 0;
}

static size_t count_started(const struct kw_hop *h) {
    return h->is_suspended ? h->finished + 1 : h->finished;
}

static int result_flags(const struct kw_hop *h) {
    int flags = 0;
    if (h->has_written) flags |= KW_RESULT_WROTE;
    if (h->holds_wanted) flags |= KW_RESULT_HOLDS_WANTED_KEY;
    if (kw_hop_result_is_batch(h)) flags |= KW_RESULT_DEFERS;
    if (h->large.copy.data) flags |= KW_RESULT_COPIES;
    if (h->step->flags.merged && count_started(h) < h->frames.count) flags |= KW_RESULT_SKIPS;
    if (h->is_suspended && kw_journal_owes_writes(&h->journal)) flags |= KW_RESULT_OWES_WRITES;
    if (h->merged.owes_writes) flags |= KW_RESULT_OWES_WRITES;
    if (h->first_copy.data) flags |= KW_RESULT_USED_COPY;
    return flags;
}

/* take_hop_result() in cluster/txn/steps/outcome.c reads these fields. */
void kw_hop_result_reply(struct kw_hop *h, struct kw_text locked, struct kw_text released) {
    const struct kw_text_list none = {0};
    struct kw_builder *reply = &h->step->reply;
    int flags = result_flags(h);
    bool describes_keys = h->step->flags.has_undeclared && h->used;

    kw_builder_header(reply, ':', (long long)h->step->written_keys << KW_RESULT_FLAG_BITS | flags);
    kw_builder_header(reply, '*', (long long)h->finished);
    kw_builder_text(reply, kw_builder_contents(&h->replies));
    kw_builder_bulk(reply, locked);
    kw_builder_bulk(reply, released);
    kw_builder_strings(reply, describes_keys ? describe_used_keys(h) : none);
    kw_builder_bulk(reply, h->is_suspended ? kw_builder_contents(&h->journal.log) : kw_loop_prefetch_report(h));

    if (flags & KW_RESULT_SKIPS) kw_builder_header(reply, ':', (long long)count_started(h));
    if (flags & KW_RESULT_USED_COPY) kw_builder_strings(reply, h->used ? none : LIST(h->first_copy));
    if (flags & KW_RESULT_DEFERS) kw_builder_bulk(reply, kw_builder_contents(&h->deferred));
    if (flags & KW_RESULT_COPIES) kw_builder_strings(reply, LIST(h->large.source, h->large.copy));

    struct kw_text_list wanted = kw_builder_list(&h->wanted);
    for (size_t i = 0; i < wanted.count; i++) kw_builder_bulk(reply, wanted.items[i]);
}

void kw_hop_result_store(struct kw_hop *h, struct kw_builder *fields) {
    struct kw_step *s = h->step;
    struct kw_builder stored = {.arena = &s->arena};
    kw_builder_bulk(&stored, kw_builder_contents(&s->reply));
    kw_builder_bulk(&stored, h->packed_results);
    kw_builder_push(fields, h->number);
    kw_builder_push(fields, kw_builder_contents(&stored));
    kw_step_set_fields(s, kw_key_internal_name(&s->arena, h->entry_slot, "txn:", s->id), kw_builder_list(fields));
}

bool kw_hop_result_repeat(struct kw_hop *h, struct kw_text record) {
    struct kw_step *s = h->step;
    if (!s->server->has_locks(h->entry_slot)) return false;
    struct kw_text stored = s->server->get_field(&s->arena, record, h->number);
    if (!stored.data) return false;

    struct kw_text result;
    if (!kw_reply_read_bulk(&stored, &result) || !kw_reply_read_bulk(&stored, &h->packed_results)) {
        (void)kw_step_check_request(s, false);
        return true;
    }
    s->reply.len = 0;
    kw_builder_text(&s->reply, result);
    if (h->packed_results.len == 0 || !kw_step_is_in_script(s)) return true;

    struct kw_builder message = kw_hop_start_message(h, "stored", 1);
    kw_builder_bulk(&message, h->packed_results);
    s->server->reply(kw_builder_contents(&message));
    h->state = KW_HOP_REPEATING;
    return true;
}
