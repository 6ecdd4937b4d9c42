/* Reduces a primary's receipts and its replicas' reports to the highest confirmed number for each level. */
#include "proxy/order/confirm.h"

#include <sys/param.h>

#include "base/safety_times.h"

enum {
    FIELD_SIZE = sizeof(uint64_t),
    STUCK_US = 200 * 1000,
    STUCK_MEMBER_US = KW_LEASE_MS * 1000, /* the leader removes or covers a member before then */
    UNOBSERVED_US = 1000 * 1000,
};

/* ---- Receipts */

bool kw_order_confirm_parse(struct kw_arg bytes, struct kw_receipt *receipt) {
    const size_t head_size = (size_t)KW_RECEIPT_FIELDS * FIELD_SIZE;
    if (bytes.len < head_size) return false;
    uint64_t role = kw_seal_wire_get(bytes.data, KW_RECEIPT_ROLE);
    uint64_t members = kw_seal_wire_get(bytes.data, KW_RECEIPT_MEMBERS);
    uint64_t copies = kw_seal_wire_get(bytes.data, KW_RECEIPT_REPLICAS);
    if (role > KW_SEAL_DEPOSED || members > copies || copies > KW_RECEIPT_REPLICAS_MAX) return false;
    size_t size = head_size + copies * KW_COPY_FIELDS * FIELD_SIZE;
    if (bytes.len < size) return false;
    *receipt = (struct kw_receipt){
        .epoch = kw_seal_wire_get(bytes.data, KW_RECEIPT_EPOCH),
        .number = kw_seal_wire_get(bytes.data, KW_RECEIPT_NUMBER),
        .read_number = kw_seal_wire_get(bytes.data, KW_RECEIPT_READ_NUMBER),
        .confirmed = kw_seal_wire_get(bytes.data, KW_RECEIPT_CONFIRMED),
        .role = (enum kw_seal_role)role,
        .member_count = (unsigned)members,
        .copy_count = (unsigned)copies,
        .copies = bytes.data + head_size,
        .dirty = {bytes.data + size, bytes.len - size},
    };
    return role == KW_SEAL_DEPOSED || (receipt->epoch != 0 && receipt->number != 0);
}

static bool is_dirty(const struct kw_receipt *receipt, uint32_t index) {
    return (uint8_t)receipt->dirty.data[index / 8] >> index % 8 & 1;
}

uint64_t kw_order_confirm_number(const struct kw_receipt *receipt, uint32_t first, uint32_t last) {
    bool has_bits = first > 0 && (last - 1) / 8 < receipt->dirty.len;
    while (has_bits && first <= last && !is_dirty(receipt, first - 1)) first++;
    if (first > last) return 0;
    if (receipt->role == KW_SEAL_DEPOSED) return UINT64_MAX;
    return has_bits && receipt->read_number ? receipt->read_number : receipt->number;
}

static void note_pending(struct kw_order_shard *shard, uint64_t number, uint64_t now_us) {
    bool was_observed = now_us - shard->receipt_us < UNOBSERVED_US;
    for (struct kw_order_level *level = shard->levels; level <= shard->levels + KW_DURABLE_MAX; level++) {
        if (!level->pending || !was_observed) level->observed_us = now_us;
        if (level->pending) continue;
        level->pending = number;
        level->pending_us = now_us;
    }
    shard->receipt_us = now_us;
}

void kw_order_confirm_take(struct kw_order_shard *shard, const struct kw_receipt *receipt, uint64_t now_us) {
    KW_ASSERT(receipt->role != KW_SEAL_DEPOSED);
    if (receipt->epoch != shard->epoch) *shard = (struct kw_order_shard){.epoch = receipt->epoch};
    shard->confirmed = MAX(shard->confirmed, receipt->confirmed);
    note_pending(shard, receipt->number, now_us);
    /* Receipts arrive on several links. An older one may list a set that lacks a new member. */
    if (receipt->role == KW_SEAL_FENCED || receipt->number < shard->number) return;

    shard->number = receipt->number;
    shard->is_leased = receipt->role == KW_SEAL_LEASED;
    shard->member_count = receipt->member_count;
    shard->copy_count = receipt->copy_count;
    for (size_t i = 0; i < receipt->copy_count; i++) {
        shard->copies[i].node = kw_seal_wire_get(receipt->copies, i * KW_COPY_FIELDS + KW_COPY_NODE);
        shard->copies[i].number = kw_seal_wire_get(receipt->copies, i * KW_COPY_FIELDS + KW_COPY_NUMBER);
    }
}

/* ---- Reports */

void kw_order_confirm_take_delivery(struct kw_order_shard *shard, const struct kw_replica_report *report) {
    for (unsigned i = 0; report->epoch == shard->epoch && i < shard->member_count; i++) {
        if (shard->copies[i].node == report->node)
            shard->copies[i].number = MAX(shard->copies[i].number, report->number);
    }
}

bool kw_order_confirm_has_member(const struct kw_order_shard *shard, uint64_t node) {
    for (unsigned i = 0; i < shard->member_count; i++) {
        if (shard->copies[i].node == node) return true;
    }
    return false;
}

/* Returns the last seal that the node has applied, whether it has told this worker or its primary. */
static uint64_t applied_by(const struct kw_order_shard *shard, const struct kw_order_replica *replicas, unsigned count,
                           uint64_t node) {
    uint64_t number = 0;
    for (unsigned i = 0; i < shard->copy_count; i++) {
        if (shard->copies[i].node == node) number = shard->copies[i].number;
    }
    for (unsigned i = 0; i < count; i++) {
        const struct kw_replica_report *report = &replicas[i].report;
        if (report->node == node && report->epoch == shard->epoch) number = MAX(number, report->number);
    }
    return MIN(number, shard->number); /* the members of a later seal are not known yet */
}

static void raise_level(struct kw_order_level *level, uint64_t number) {
    level->reached = MAX(level->reached, number);
    if (!level->pending || level->pending > level->reached) return;
    level->met_us = level->pending_us;
    level->pending = 0;
}

/* Keeps the highest numbers, in descending order. */
static void rank(uint64_t highest[KW_DURABLE_MAX], uint64_t number) {
    for (unsigned i = 0; i < KW_DURABLE_MAX && number > 0; i++) {
        uint64_t lower = MIN(highest[i], number);
        highest[i] = MAX(highest[i], number);
        number = lower;
    }
}

void kw_order_confirm_update(struct kw_order_shard *shard, const struct kw_order_replica *replicas, unsigned count,
                             bool are_all) {
    uint64_t by_members = shard->number, by_awaited = are_all ? shard->number : 0, highest[KW_DURABLE_MAX] = {0};
    for (unsigned i = 0; i < shard->member_count; i++) {
        uint64_t number = applied_by(shard, replicas, count, shard->copies[i].node);
        by_members = MIN(by_members, number);
    }
    for (unsigned i = 0; i < count; i++) {
        uint64_t number = applied_by(shard, replicas, count, replicas[i].node);
        if (replicas[i].is_awaited) by_awaited = MIN(by_awaited, number);
        rank(highest, number);
    }

    shard->confirmed = MAX(shard->confirmed, by_members);
    raise_level(&shard->levels[0], shard->is_leased ? shard->confirmed : by_awaited);
    for (unsigned i = 0; i < KW_DURABLE_MAX; i++) raise_level(&shard->levels[i + 1], highest[i]);
}

/* ---- Replicas that lag */

unsigned kw_order_confirm_count(const struct kw_order_shard *shard, uint64_t number) {
    unsigned count = 0;
    while (count < KW_DURABLE_MAX && shard->levels[count + 1].reached >= number) count++;
    return count;
}

static bool is_pending_for(const struct kw_order_level *level, uint64_t now_us, uint64_t duration_us) {
    return level->pending && now_us - level->pending_us >= duration_us;
}

bool kw_order_confirm_is_stuck(const struct kw_order_shard *shard, struct kw_durability durability, uint64_t now_us) {
    if (durability.in_sync && is_pending_for(&shard->levels[0], now_us, shard->is_leased ? STUCK_MEMBER_US : STUCK_US))
        return true;
    return durability.replicas > 0 && is_pending_for(&shard->levels[durability.replicas], now_us, STUCK_US);
}

uint64_t kw_order_confirm_lag_us(const struct kw_order_shard *shard, unsigned level) {
    return shard->levels[level].pending ? shard->receipt_us - shard->levels[level].observed_us : 0;
}
