/*
 * Collects the segments of the suspended command's journal, which each later hop gets. The coordinator reads and writes
 * only the notes in them (base/journal_note.h). module/txn/hop/journal.c describes the format.
 */
#include "cluster/txn/steps/segment.h"

#include <endian.h>
#include <string.h>

#include "base/journal_note.h"

enum { HOPS_WITHOUT_NOTES = 8 }; /* fewer than a module waits before it prefetches a whole list */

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

static void read_notes(struct kw_txn *txn, struct kw_arg segment) {
    struct kw_txn_summary *summary = &txn->summary;
    struct kw_arg id, reply;
    uint32_t tag, position;
    while (take_string(&segment, &id) && take_word(&segment, &tag) && take_string(&segment, &reply)) {
        if (id.len != sizeof(position) || !take_word(&id, &position)) continue;
        if (position == KW_NOTE_PREFETCHED_LIST) summary->list_prefetch_hop = summary->script_hops;
        if (position == KW_NOTE_USED_LIST) summary->used_list = true;
    }
}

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

static void append_with_notes(struct kw_txn *txn, struct kw_arg segment) {
    struct kw_str noted = {0};
    kw_str_append(&noted, segment.data, segment.len);
    if (txn->hops.segment_count == HOPS_WITHOUT_NOTES)
        append_note(&noted, KW_NOTE_PREFETCH_DELAY, txn->options.prefetch_delay_hops);
    if (is_overdue(txn)) append_note(&noted, KW_NOTE_OVERDUE, 0);
    kw_str_resp_bulk(&txn->hops.segments, noted.data, noted.len);
    kw_str_deinit(&noted);
}

void kw_txn_segment_add(struct kw_txn *txn, struct kw_arg segment) {
    struct kw_txn_hops *hops = &txn->hops;
    if (txn->summary.script_hops >= HOPS_WITHOUT_NOTES) read_notes(txn, segment);
    if (hops->cursor >= txn->program.command_count) return;

    hops->segment_count++;
    if (hops->acquired) hops->revisits++;
    if (!txn->summary.first_hop_us) txn->summary.first_hop_us = txn->time.now_us;
    bool is_script = txn->program.commands[hops->cursor].kind == KW_TXN_SCRIPT;
    if (is_script) txn->summary.script_hops = MAX(txn->summary.script_hops, (unsigned)hops->segment_count);

    /* If the clock stopped a script in the middle of a MULTI, the later commands would run without it. */
    bool is_last = hops->cursor + 1 == txn->program.command_count;
    if (is_script && is_last && hops->segment_count >= HOPS_WITHOUT_NOTES) {
        append_with_notes(txn, segment);
    } else {
        kw_str_resp_bulk(&hops->segments, segment.data, segment.len);
    }
}
