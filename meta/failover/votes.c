/* Stores the latest vote of each metadata node and tallies the recent ones. Parsing stops at malformed text. */
#include "meta/failover/votes.h"

#include <string.h>

enum { VALID_MS = 1000 };

void kw_votes_append_node(struct kw_str *text, const char *id, enum kw_health health, bool busy) {
    if (health == KW_HEALTH_GONE) {
        kw_str_printf(text, "gone %s ", id);
    } else if (health == KW_HEALTH_UNRESPONSIVE) {
        kw_str_printf(text, "%s %s ", busy ? "busy" : "silent", id);
    }
}

/* Returns the voter's entry, or reuses the oldest one. */
static struct kw_vote *entry_for(struct kw_votes *votes, uint64_t voter) {
    struct kw_vote *to = NULL;
    for (unsigned i = 0; i < KW_ARRAY_LEN(votes->list); i++) {
        struct kw_vote *at = &votes->list[i];
        if (at->voter == voter) return at;
        if (!to || at->at_ms < to->at_ms) to = at; /* unused, or from a removed member */
    }
    return to;
}

const struct kw_vote *kw_votes_find(const struct kw_votes *votes, uint64_t voter) {
    for (unsigned i = 0; i < KW_ARRAY_LEN(votes->list); i++) {
        if (votes->list[i].voter == voter) return &votes->list[i];
    }
    return NULL;
}

struct kw_vote *kw_votes_record(struct kw_votes *votes, uint64_t voter, const char *text, size_t len, uint64_t now_ms) {
    struct kw_vote *to = entry_for(votes, voter);
    *to = (struct kw_vote){.voter = voter, .at_ms = now_ms, .text = to->text, .problem = to->problem};
    kw_str_clear(&to->problem);
    kw_str_set(&to->text, text, len);
    return to;
}

void kw_votes_clear(struct kw_votes *votes) {
    for (unsigned i = 0; i < KW_ARRAY_LEN(votes->list); i++) {
        kw_str_deinit(&votes->list[i].text);
        kw_str_deinit(&votes->list[i].problem);
    }
    *votes = (struct kw_votes){0};
}

void kw_votes_tally(struct kw_vote_count *count, enum kw_health health, bool busy) {
    count->busy += busy;
    count->gone += health == KW_HEALTH_GONE;
    count->down += health == KW_HEALTH_GONE || health == KW_HEALTH_UNRESPONSIVE;
}

static void count_text(const struct kw_str *text, const struct kw_map *map, struct kw_vote_count *counts) {
    const char *at = text->data, *end = at + text->len;
    while (at < end) {
        bool is_gone = kw_starts_with(at, (size_t)(end - at), "gone ");
        bool is_busy = kw_starts_with(at, (size_t)(end - at), "busy ");
        const char *space = memchr(at, ' ', (size_t)(end - at));
        if (!space) return;
        const char *id = space + 1;
        if (end - id <= KW_TOPO_ID_LEN) return;

        char copy[KW_TOPO_ID_LEN + 1] = "";
        memcpy(copy, id, KW_TOPO_ID_LEN);
        at = id + KW_TOPO_ID_LEN + 1;
        int index = kw_map_find(map, copy);
        if (index >= 0) kw_votes_tally(&counts[index], is_gone ? KW_HEALTH_GONE : KW_HEALTH_UNRESPONSIVE, is_busy);
    }
}

static const struct kw_vote *find_recent(const struct kw_votes *votes, uint64_t voter, uint64_t now_ms) {
    const struct kw_vote *vote = kw_votes_find(votes, voter);
    if (!vote || now_ms - vote->at_ms > VALID_MS) return NULL;
    return vote;
}

void kw_votes_count(const struct kw_votes *votes, uint64_t voter, const struct kw_map *map,
                    struct kw_vote_count *counts, uint64_t now_ms) {
    const struct kw_vote *vote = find_recent(votes, voter, now_ms);
    if (vote && vote->text.len) count_text(&vote->text, map, counts);
}

/* Counts the down nodes in a vote, which has two tokens for each. */
static unsigned count_down(const struct kw_str *text) {
    unsigned spaces = 0;
    for (size_t i = 0; i < text->len; i++) spaces += text->data[i] == ' ';
    return spaces / 2;
}

int kw_votes_unreachable(const struct kw_votes *votes, uint64_t voter, uint64_t now_ms) {
    if (!voter) return -1; /* an unused entry */

    const struct kw_vote *vote = find_recent(votes, voter, now_ms);
    if (!vote) return -1;
    return (int)(count_down(&vote->text) + vote->inaccessible);
}

uint64_t kw_votes_best(const struct kw_votes *votes, uint64_t now_ms, unsigned *down) {
    uint64_t best = 0;
    for (unsigned i = 0; i < KW_ARRAY_LEN(votes->list); i++) {
        const struct kw_vote *vote = &votes->list[i];
        int total = kw_votes_unreachable(votes, vote->voter, now_ms);
        if (total < 0) continue;
        if (best && (unsigned)total >= *down) continue;
        best = vote->voter;
        *down = (unsigned)total;
    }
    return best;
}

static bool is_majority(unsigned count, unsigned voters) {
    return count * 2 > voters;
}

enum kw_health kw_votes_verdict(const struct kw_vote_count *count, unsigned voters, enum kw_health local) {
    if (is_majority(count->gone, voters)) return KW_HEALTH_GONE;
    if (is_majority(count->down, voters)) return KW_HEALTH_UNRESPONSIVE;
    return local == KW_HEALTH_UP ? KW_HEALTH_UP : KW_HEALTH_UNKNOWN;
}

bool kw_votes_find_busy(const struct kw_vote_count *count, unsigned voters) {
    return is_majority(count->down, voters) && !is_majority(count->down - count->busy, voters);
}
