/*
 * Between two shards, each phase writes one part and reads the next. Within a shard, one step does both, and no value
 * passes through the proxy. A copy that ran ahead of the replicas would delay durable writes and the lease, so each
 * part waits for them. module/txn/emulator/ has the other side, in large_value.c and draft.c.
 */
#include "cluster/txn/steps/copy.h"

#include "base/alloc.h"
#include "base/draft_wire.h"
#include "cluster/txn/steps/step.h"

static struct kw_arg text_of(const struct kw_str *str) {
    return (struct kw_arg){str->len > 0 ? str->data : "", str->len};
}

static void put_text(struct kw_txn_step *step, const struct kw_str *text) {
    kw_str_resp_bulk(&step->call.request, text->data, text->len);
}

static void take_text(struct kw_str *str, struct kw_resp_reader *reader) {
    struct kw_arg text = kw_resp_take_string(reader);
    kw_str_set(str, text.data, text.len);
}

static bool share_shard(const struct kw_txn *txn, struct kw_arg first, struct kw_arg second) {
    return kw_txn_shard(txn, kw_slot_of_key(first.data, first.len)) ==
           kw_txn_shard(txn, kw_slot_of_key(second.data, second.len));
}

/* ---- Under the locks */

static void plan_copy(struct kw_txn *txn, struct kw_txn_copy *copy) {
    struct kw_arg source = text_of(&copy->source), name = text_of(&copy->copy);
    copy->is_local = !copy->has_part && share_shard(txn, source, name);
    if (copy->draft) {
        struct kw_txn_step *step = kw_txn_step_add(
            txn, &(struct kw_txn_step_spec){"adopt-draft", .keys = {text_of(&copy->draft->name), name}});
        put_text(step, &copy->draft->version);
        put_text(step, &copy->draft->cursor);
        return;
    }
    if (copy->is_local) {
        (void)kw_txn_step_add(txn, &(struct kw_txn_step_spec){"copy-part", .keys = {source, name}});
        return;
    }
    if (!kw_txn_cursor_has_ended(&copy->to))
        put_text(kw_txn_step_add(txn, &(struct kw_txn_step_spec){"read-part", {source}, .is_read_only = true}),
                 &copy->to);
    if (!copy->has_part) return;
    struct kw_txn_step *step = kw_txn_step_add(txn, &(struct kw_txn_step_spec){"write-part", .keys = {name}});
    put_text(step, &copy->from);
    put_text(step, &copy->to);
    put_text(step, &copy->part);
}

static void take_part(struct kw_txn_copy *copy, const struct kw_txn_step *step, struct kw_resp_reader *reader) {
    if (step->call.read_only) {
        take_text(&copy->next_to, reader);
        take_text(&copy->next_part, reader);
    } else {
        take_text(&copy->stored, reader);
    }
}

/* ---- Drafts */

static struct kw_txn_step *add_draft_write(struct kw_txn *txn, struct kw_txn_draft *draft,
                                           struct kw_txn_step_spec spec) {
    if (draft->source->keeps_destination) spec.missing = draft->source->destination;
    struct kw_txn_step *step = kw_txn_step_add(txn, &spec);
    step->draft = draft;
    put_text(step, &draft->version);
    kw_str_resp_count(&step->call.request, (unsigned long long)draft->bytes);
    return step;
}

/*
 * The first part is empty, so nothing is read unless the destination's node accepts the draft. With `is_last`, it only
 * writes the part that it has.
 */
static void plan_draft(struct kw_txn *txn, struct kw_txn_draft *draft, bool is_last) {
    struct kw_arg source = draft->source->name, name = text_of(&draft->name);
    draft->status = KW_STATUS_OK;
    bool is_first = draft->version.len == 0;
    draft->has_read = !is_last && !is_first;
    draft->is_local = draft->has_read && !draft->has_part && share_shard(txn, source, name);
    if (draft->has_part || is_first)
        put_text(add_draft_write(txn, draft, (struct kw_txn_step_spec){"write-draft", .keys = {name}}), &draft->part);
    if (!draft->has_read) return;
    struct kw_txn_step *step =
        draft->is_local
            ? add_draft_write(txn, draft, (struct kw_txn_step_spec){"copy-draft", .keys = {source, name}})
            : kw_txn_step_add(txn, &(struct kw_txn_step_spec){"read-draft", {source}, .is_read_only = true});
    step->draft = draft;
    put_text(step, &draft->cursor);
}

/* A draft that has caught up keeps following its source until all have, so that few changes remain for the locks. */
static void plan_drafts(struct kw_txn *txn) {
    bool is_last = true;
    for (const struct kw_txn_draft *draft = txn->drafts; draft; draft = draft->next)
        is_last &= draft->has_ended || draft->has_caught_up;
    for (struct kw_txn_draft *draft = txn->drafts; draft; draft = draft->next)
        if (!draft->has_ended) plan_draft(txn, draft, is_last);
}

static void take_draft_reply(struct kw_txn_draft *draft, bool is_read_only, struct kw_resp_reader *reader) {
    if (is_read_only || draft->is_local) {
        take_text(&draft->cursor, reader);
        draft->has_caught_up = kw_resp_take_integer(reader) != 0;
    }
    take_text(is_read_only ? &draft->next_part : &draft->version, reader);
}

/* ---- Interface */

void kw_txn_copy_plan(struct kw_txn *txn) {
    KW_ASSERT(!txn->unsent && txn->outstanding == 0);
    if (txn->phase == KW_PHASE_DRAFTING)
        plan_drafts(txn);
    else
        plan_copy(txn, txn->hops.copy);
}

void kw_txn_copy_take_reply(struct kw_txn *txn, const struct kw_txn_step *step, struct kw_resp_reader *reader) {
    KW_ASSERT(!step->draft == (txn->phase == KW_PHASE_COPYING));
    if (step->draft)
        take_draft_reply(step->draft, step->call.read_only, reader);
    else
        take_part(txn->hops.copy, step, reader);
}

void kw_txn_copy_take_large_keys(struct kw_txn *txn, struct kw_resp_reader *reader) {
    do {
        const struct kw_txn_key *source = kw_txn_program_find_key(&txn->program, kw_resp_take_string(reader));
        long long bytes = kw_resp_take_integer(reader);
        reader->failed |= !source || !source->destination || bytes < 0 || kw_txn_state_find_draft(txn, source);
        if (reader->failed || kw_txn_draft_count(txn) == KW_TXN_MAX_DRAFTS) return;

        struct kw_txn_draft *draft = kw_malloc(sizeof(*draft));
        *draft = (struct kw_txn_draft){txn->drafts, source, kw_txn_draft_count(txn) + 1, .bytes = bytes};
        kw_str_printf(&draft->name, "keyway:{%.*s}" KW_DRAFT_KIND "%s:%u", KW_SLOT_TAG_LEN,
                      kw_slot_tag(source->destination->slot), txn->options.name, draft->number);
        txn->drafts = draft;
    } while (kw_resp_peek(reader));
}
