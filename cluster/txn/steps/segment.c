/*
 * Collects the segments of the suspended command's journal, and tracks which of them a shard's next hop needs. The
 * coordinator reads the positions of the entries, but only the contents of the notes (base/journal_note.h).
 * module/txn/hop/journal.c describes the format.
 */
#include "cluster/txn/steps/segment.h"

#include <endian.h>
#include <string.h>

#include "base/journal_note.h"

enum {
    HOPS_WITHOUT_NOTES = 8,   /* fewer than a module waits before it prefetches a whole list */
    FAST_CALLS_PER_HOP = 256, /* with prefetching at this pace, replays cost less than one hop per call would */
    /* A script that has made many calls becomes long sooner. A module tries any guess after 12 hops. */
    MIN_BARREN_HOPS = 16,
    MAX_BARREN_CALLS = 2048,
};

/* What the coordinator needs to know about a segment. */
struct contents {
    size_t last_position; /* of a call that has run or has a promise */
    bool has_prefetched, has_prefetched_list, has_used_list;
    struct kw_arg coroutine; /* the reply of KW_NOTE_COROUTINE, or empty */
    size_t coroutine_position;
};

static bool take_word(struct kw_arg *rest, uint32_t *word) {
    if (rest->len < sizeof(*word)) return false;
    memcpy(word, rest->data, sizeof(*word));
    *word = le32toh(*word);
    *rest = (struct kw_arg){rest->data + sizeof(*word), rest->len - sizeof(*word)};
    return true;
}

static bool take_string(struct kw_arg *rest, struct kw_arg *string) {
    uint32_t len;
    if (!take_word(rest, &len) || len > rest->len) return false;
    *string = (struct kw_arg){rest->data, len};
    *rest = (struct kw_arg){rest->data + len, rest->len - len};
    return true;
}

static struct contents read_contents(struct kw_arg segment) {
    struct contents found = {0};
    struct kw_arg id, reply;
    uint32_t tag, position;
    while (take_string(&segment, &id) && take_word(&segment, &tag) && take_string(&segment, &reply)) {
        if (id.len != sizeof(position) || !take_word(&id, &position)) {
            found.has_prefetched = true;
        } else if (position < KW_NOTE_PREFETCH_DELAY) {
            found.last_position = MAX(found.last_position, position & ~KW_PROMISE_BIT);
        } else if (position == KW_NOTE_COROUTINE) {
            found.coroutine = reply;
            found.coroutine_position = tag;
        } else {
            found.has_prefetched_list |= position == KW_NOTE_PREFETCHED_LIST;
            found.has_used_list |= position == KW_NOTE_USED_LIST;
        }
    }
    return found;
}

/* ---- Coroutines */

bool kw_txn_segment_is_long(const struct kw_txn *txn) {
    const struct kw_txn_hops *hops = &txn->hops;
    size_t replayed_hops = txn->options.replayed_hops ? txn->options.replayed_hops : KW_TXN_LONG_SCRIPT_HOPS;
    size_t delay = txn->options.prefetch_delay_hops; /* the script gets its chance to prefetch after that */
    bool replays_much = hops->barren.hops >= delay + MIN_BARREN_HOPS && hops->barren.calls >= MAX_BARREN_CALLS;
    if (hops->slow_hops < delay + replayed_hops && !replays_much) return false;
    if (hops->cursor >= txn->program.command_count) return false;
    return txn->program.commands[hops->cursor].kind == KW_TXN_SCRIPT;
}

static struct kw_txn_coroutine *find_coroutine(const struct kw_txn_hops *hops, unsigned shard) {
    struct kw_txn_coroutine *all = (void *)hops->coroutines.data;
    for (size_t i = 0; i < hops->coroutines.len / sizeof(*all); i++) {
        if (all[i].shard == shard) return &all[i];
    }
    return NULL;
}

const struct kw_txn_coroutine *kw_txn_segment_find_coroutine(const struct kw_txn *txn, unsigned shard) {
    return find_coroutine(&txn->hops, shard);
}

/*
 * A coroutine needs every entry after its position. Those are not always in the latest segments, because an emulated
 * command records its calls out of order, and would repeat one whose entry is missing. The last segment always stays,
 * because it has the coordinator's notes.
 */
static void skip_passed_segments(const struct kw_txn_hops *hops, struct kw_txn_coroutine *coroutine, size_t position) {
    while (coroutine->skipped + 1 < hops->segment_count) {
        const char *start = hops->segments.data + coroutine->skipped_bytes;
        struct kw_resp_reader reader = kw_resp_reader_over(start, hops->segments.len - coroutine->skipped_bytes);
        struct kw_arg segment = kw_resp_take_string(&reader);
        if (read_contents(segment).last_position > position) return;
        coroutine->skipped_bytes += (size_t)(segment.data - start) + segment.len + strlen("\r\n");
        coroutine->skipped++;
    }
}

/* `offset` is that of the segment which the shard has just added, with its header. */
static void keep_coroutine(struct kw_txn_hops *hops, unsigned shard, size_t offset) {
    struct kw_resp_reader reader = kw_resp_reader_over(hops->segments.data + offset, hops->segments.len - offset);
    struct contents found = read_contents(kw_resp_take_string(&reader));
    if (!find_coroutine(hops, shard))
        kw_str_append(&hops->coroutines, &(struct kw_txn_coroutine){.shard = shard}, sizeof(struct kw_txn_coroutine));
    struct kw_txn_coroutine *coroutine = find_coroutine(hops, shard);
    coroutine->note_offset = (size_t)(found.coroutine.data - hops->segments.data);
    coroutine->note_len = found.coroutine.len;
    skip_passed_segments(hops, coroutine, found.coroutine_position);
}

/* ---- New segments */

static void append_note(struct kw_str *segment, uint32_t note, uint32_t tag) {
    static const char reply[] = ":0\r\n";
    const uint32_t words[] = {htole32(sizeof(note)), htole32(note), htole32(tag), htole32(sizeof(reply) - 1)};
    kw_str_append(segment, words, sizeof(words));
    kw_str_append_text(segment, reply);
}

/*
 * The coordinator must not just release the locks of a script that is overdue. Another coordinator may be ahead of it,
 * and have run the first of the script's writes. It asks the next hop to fail instead. If that hop has already run, it
 * returns its stored result, so all coordinators agree on the outcome.
 */
static bool is_overdue(const struct kw_txn *txn) {
    const struct kw_txn_hops *hops = &txn->hops;
    if (hops->segment_count < KW_TXN_LONG_SCRIPT_HOPS) return false;
    if (hops->has_written || hops->owes_writes) return false;
    return txn->time.now_us - txn->summary.first_hop_us > txn->options.timeout_us + txn->time.paused_us;
}

static void append_script_notes(const struct kw_txn *txn, struct kw_str *segment) {
    if (txn->is_aborted) append_note(segment, KW_NOTE_ABORTED, 0);
    /* If the clock stopped a script in the middle of a MULTI, the later commands would run without it. */
    if (txn->hops.cursor + 1 < txn->program.command_count) return;
    if (txn->hops.segment_count == HOPS_WITHOUT_NOTES)
        append_note(segment, KW_NOTE_PREFETCH_DELAY, txn->options.prefetch_delay_hops);
    if (is_overdue(txn)) append_note(segment, KW_NOTE_OVERDUE, 0);
}

static void append_segment(struct kw_txn *txn, struct kw_arg segment) {
    struct kw_txn_hops *hops = &txn->hops;
    struct kw_str notes = {0};
    hops->segment_count++;
    if (!txn->summary.first_hop_us) txn->summary.first_hop_us = txn->time.now_us;
    if (txn->program.commands[hops->cursor].kind == KW_TXN_SCRIPT) {
        txn->summary.script_hops = MAX(txn->summary.script_hops, (unsigned)hops->segment_count);
        append_script_notes(txn, &notes);
    }
    kw_str_printf(&hops->segments, "$%zu\r\n", segment.len + notes.len);
    kw_str_append(&hops->segments, segment.data, segment.len);
    if (notes.len > 0) kw_str_append(&hops->segments, notes.data, notes.len);
    kw_str_append_text(&hops->segments, "\r\n");
    kw_str_deinit(&notes);
}

static void count_replay(struct kw_txn_hops *hops, const struct contents *segment) {
    hops->last_position = MAX(hops->last_position, segment->last_position);
    bool is_fast = segment->has_prefetched && hops->last_position >= FAST_CALLS_PER_HOP * hops->segment_count;
    if (!is_fast) hops->slow_hops++;
    hops->barren.hops = segment->has_prefetched ? 0 : hops->barren.hops + 1;
    hops->barren.calls = segment->has_prefetched ? 0 : hops->barren.calls + hops->last_position;
}

void kw_txn_segment_add(struct kw_txn *txn, struct kw_arg segment) {
    struct kw_txn_hops *hops = &txn->hops;
    unsigned shard = kw_txn_shard(txn, kw_txn_entry_slot(txn));
    struct kw_txn_coroutine *used = find_coroutine(hops, shard);
    if (used) used->note_len = 0;

    struct contents found = read_contents(segment);
    if (found.has_prefetched_list) txn->summary.list_prefetch_hop = txn->summary.script_hops;
    if (found.has_used_list) txn->summary.used_list = true;
    if (segment.len == 0 || hops->cursor >= txn->program.command_count) return;

    size_t offset = hops->segments.len;
    append_segment(txn, segment);
    count_replay(hops, &found);
    if (found.coroutine.len > 0) keep_coroutine(hops, shard, offset);
}
