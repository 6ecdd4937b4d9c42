/*
 * Bit layout of a SCAN cursor, from the lowest bit: form, round, shard, check, era, node cursor. The form determines
 * the widths of the shard and of the two hashes. In the last field, 1 means that a batch is awaited, so a node's
 * cursor other than 0 is stored plus one.
 */
#include "proxy/keyspace/scan_cursor.h"

enum { FORM_BITS = 3, ROUND_BITS = 2, EXACT_BITS = 53 };

/* In order of preference. The last form is the fallback. */
static const struct {
    unsigned shard_bits, hash_bits; /* hash_bits is the width of each hash */
} forms[] = {{4, 12}, {4, 9}, {4, 6}, {4, 2}, {10, 9}, {10, 6}, {10, 3}, {10, 0}};
static_assert(KW_ARRAY_LEN(forms) == 1 << FORM_BITS, "every form has a number");
static_assert(KW_SLOT_HISTORY_POSITIONS == 1 << 10, "as wide as in the last forms");
static_assert(KW_SCAN_NODE_MAX + 1 == UINT64_MAX >> (FORM_BITS + ROUND_BITS + 10), "what the last form leaves");

/* ---- Encoding */

static uint64_t node_field(const struct kw_scan_cursor *cursor) {
    return cursor->node ? cursor->node + 1 : cursor->awaits_batch;
}

static bool fits_form(unsigned form, const struct kw_scan_cursor *cursor) {
    unsigned below = FORM_BITS + ROUND_BITS + forms[form].shard_bits + 2 * forms[form].hash_bits;
    return cursor->shard >> forms[form].shard_bits == 0 && node_field(cursor) >> (EXACT_BITS - below) == 0;
}

uint64_t kw_scan_cursor_encode(const struct kw_scan_cursor *cursor) {
    /* Form 0 could encode the very start as 0. */
    unsigned form = node_field(cursor) == 0 && cursor->shard == 0 && cursor->round == KW_SCAN_UNDISTURBED;
    while (form + 1 < KW_ARRAY_LEN(forms) && !fits_form(form, cursor)) form++;
    unsigned bits = forms[form].hash_bits;
    uint32_t mask = (1U << bits) - 1;
    uint64_t number = node_field(cursor) << bits | (cursor->era & mask);
    number = number << bits | (cursor->check & mask);
    number = number << forms[form].shard_bits | cursor->shard;
    return (number << ROUND_BITS | cursor->round) << FORM_BITS | form;
}

static uint64_t take_bits(uint64_t *number, unsigned count) {
    uint64_t field = *number & ((UINT64_C(1) << count) - 1);
    *number >>= count;
    return field;
}

struct kw_scan_cursor kw_scan_cursor_decode(uint64_t number) {
    unsigned form = (unsigned)take_bits(&number, FORM_BITS), bits = forms[form].hash_bits;
    struct kw_scan_cursor cursor = {.hash_mask = (1U << bits) - 1};
    cursor.round = (enum kw_scan_round)take_bits(&number, ROUND_BITS);
    cursor.shard = (unsigned)take_bits(&number, forms[form].shard_bits);
    cursor.check = (uint32_t)take_bits(&number, bits);
    cursor.era = (uint32_t)take_bits(&number, bits);
    cursor.awaits_batch = number == 1;
    cursor.node = number ? number - 1 : 0;
    return cursor;
}

/* ---- Rounds */

static bool is_catching_up(const struct kw_scan_position *position) {
    return position->cursor.round >= KW_SCAN_CATCH_UP;
}

const struct kw_slot_set *kw_scan_cursor_slots(const struct kw_scan_position *position) {
    return is_catching_up(position) ? &position->moves.slots : NULL;
}

/* `run` is 0 at the start of a shard, which is valid for any process. */
static uint32_t check_for(const struct kw_scan_position *position, uint32_t run) {
    return run ^ (is_catching_up(position) ? position->moves.repeats : 0);
}

static bool passes_check(const struct kw_scan_position *position, uint32_t run) {
    const struct kw_scan_cursor *cursor = &position->cursor;
    return ((cursor->check ^ check_for(position, node_field(cursor) ? run : 0)) & cursor->hash_mask) == 0;
}

/* Moves to the start of the first shard at or after this one that the round needs. */
static void enter_shard(struct kw_scan_position *position, unsigned shard) {
    position->has_shard =
        kw_slot_history_find_shard(position->history, shard, kw_scan_cursor_slots(position), &position->shard);
    position->cursor.shard = position->has_shard ? position->shard.position : KW_SLOT_HISTORY_POSITIONS - 1;
    position->cursor.node = 0;
    position->cursor.awaits_batch = false;
    position->cursor.check = check_for(position, 0);
    position->cursor.hash_mask = UINT32_MAX;
}

static void enter_round(struct kw_scan_position *position, enum kw_scan_round round) {
    position->cursor.round = round;
    enter_shard(position, 0);
}

static void start_over(struct kw_scan_position *position) {
    position->cursor.era = kw_slot_history_now(position->history, &position->moves.is_still);
    enter_round(position, position->moves.is_still ? KW_SCAN_UNDISTURBED : KW_SCAN_DISTURBED);
}

/*
 * Looks up the moves, and restores the truncated bits of the era's name. Returns false after starting over, because
 * this proxy does not know what has moved.
 *
 * The current era may have the name of an earlier one, as when a slot has moved away and back. That hides no key unless
 * a call ran in between, and such a call has marked the cursor as disturbed.
 */
static bool review_moves(struct kw_scan_position *position, uint32_t era_mask) {
    struct kw_scan_cursor *cursor = &position->cursor;
    bool is_undisturbed = cursor->round == KW_SCAN_UNDISTURBED;
    if (!kw_slot_history_since(position->history, cursor->era, era_mask, is_undisturbed, &position->moves)) {
        start_over(position);
        return false;
    }
    cursor->era = position->moves.era;
    if (is_undisturbed && !position->moves.is_still) cursor->round = KW_SCAN_DISTURBED;
    return true;
}

void kw_scan_cursor_open(struct kw_scan_position *position, struct kw_slot_history *history, uint64_t number) {
    *position = (struct kw_scan_position){.history = history, .cursor = kw_scan_cursor_decode(number)};
    struct kw_scan_cursor *cursor = &position->cursor;
    if (number == 0) {
        start_over(position);
        return;
    }
    if (!review_moves(position, cursor->hash_mask)) return;

    position->has_shard =
        kw_slot_history_find_shard(history, cursor->shard, kw_scan_cursor_slots(position), &position->shard);
    if (position->has_shard && position->shard.position == cursor->shard) return;

    /* The shard has gone, or has given these slots away. In a catch-up round, that was their second move. */
    if (is_catching_up(position))
        enter_round(position, KW_SCAN_CATCH_UP);
    else
        enter_shard(position, cursor->shard);
}

static bool is_last_round(const struct kw_scan_position *position) {
    if (position->moves.is_still || position->cursor.round == KW_SCAN_LAST_CATCH_UP) return true;
    if (is_catching_up(position) && !position->moves.is_repeating) return true;
    return kw_slot_set_is_empty(&position->moves.slots);
}

/* Returns true if the scan is complete. Otherwise, starts the next round. */
static bool finish_round(struct kw_scan_position *position) {
    if (is_last_round(position)) return true;

    enter_round(position, is_catching_up(position) ? KW_SCAN_LAST_CATCH_UP : KW_SCAN_CATCH_UP);
    return !position->has_shard;
}

enum kw_scan_step kw_scan_cursor_advance(struct kw_scan_position *position, uint32_t run, uint64_t next) {
    struct kw_scan_cursor *cursor = &position->cursor;
    if (!review_moves(position, UINT32_MAX)) return KW_SCAN_DISCARD;
    if (!position->has_shard) return finish_round(position) ? KW_SCAN_END : KW_SCAN_DISCARD;
    if (!position->shard.id[0]) return KW_SCAN_DISCARD;

    if (!passes_check(position, run)) {
        if (is_catching_up(position))
            enter_round(position, KW_SCAN_CATCH_UP);
        else
            enter_shard(position, cursor->shard);
        return KW_SCAN_DISCARD;
    }

    cursor->awaits_batch = !next && !cursor->awaits_batch && !position->lacks_module && !is_last_round(position);
    if (next || cursor->awaits_batch) {
        cursor->node = next;
        cursor->check = check_for(position, run);
        cursor->hash_mask = UINT32_MAX;
        return next ? KW_SCAN_SAME_SHARD : KW_SCAN_NEXT_SHARD;
    }
    enter_shard(position, cursor->shard + 1);
    return position->has_shard || !finish_round(position) ? KW_SCAN_NEXT_SHARD : KW_SCAN_END;
}
