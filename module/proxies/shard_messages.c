/*
 * Numbers the accepted messages, and remembers the last number of each slot and channel. Channels can share a hash, and
 * a message that the server then rejects counts too. Either can only close a subscriber that has missed nothing.
 */
#include "module/proxies/shard_messages.h"

#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/server/context.h"
#include "module/server/last_primary.h"

enum { CHANNEL_BUCKETS = 32768 };

/* How the node has got a slot. */
struct handover {
    uint64_t number; /* 0 if it has had none */
    uint32_t source; /* 0 if it is unknown */
};

static uint64_t last_number;
static uint64_t channels[CHANNEL_BUCKETS];
static struct {
    uint64_t last_message;
    struct handover import;
} slots[KW_SLOT_COUNT];
static struct handover promotion;

void kw_shard_messages_note(struct kw_text channel) {
    slots[kw_key_slot(channel)].last_message = channels[kw_text_hash(channel) % CHANNEL_BUCKETS] = ++last_number;
}

void kw_shard_messages_on_import(int slot, uint32_t source) {
    KW_MODULE_ASSERT(slot >= 0 && slot < KW_SLOT_COUNT);
    slots[slot].import = (struct handover){++last_number, source};
}

void kw_shard_messages_on_atomic_import(int first_slot, int last_slot) {
    for (int slot = first_slot < 0 ? 0 : first_slot; slot <= last_slot && slot < KW_SLOT_COUNT; slot++)
        kw_shard_messages_on_import(slot, 0);
}

void kw_shard_messages_on_promotion(void) {
    promotion = (struct handover){++last_number, kw_last_primary_hash()};
}

bool kw_shard_messages_were_missed(struct kw_text channel, bool is_any, struct kw_text old_owner) {
    /* A former primary accepts the subscription. The worker asks again when it moves on to the new one. */
    if (kw_context_is_replica()) return false;

    int slot = kw_key_slot(channel);
    const struct handover *last = slots[slot].import.number > promotion.number ? &slots[slot].import : &promotion;
    bool has_skipped_owner = last->source != 0 && last->source != kw_text_hash(old_owner);
    if (has_skipped_owner) return true;
    if (slots[slot].last_message <= last->number) return false;
    return is_any || channels[kw_text_hash(channel) % CHANNEL_BUCKETS] > last->number;
}
