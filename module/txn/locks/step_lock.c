/* A lock is a field of its slot's lock hash, so it is replicated together with the step's other writes. */
#include "module/txn/locks/step_lock.h"

#include <string.h>

struct kw_text kw_step_lock_hash(struct kw_step *s, int slot) {
    return kw_key_internal_name(&s->scratch, slot, "locks", TEXT(""));
}

struct kw_step_lock kw_step_lock_parse(struct kw_text value) {
    if (value.len == 0) return (struct kw_step_lock){TEXT(""), TEXT("")};
    const char *space = memchr(value.data, ' ', value.len);
    if (!space) return (struct kw_step_lock){value, TEXT("")};
    size_t length = (size_t)(space - value.data);
    return (struct kw_step_lock){{value.data, length}, kw_text_from(value, length + 1)};
}

/* A part counts as another transaction. Its name is not an ID. */
struct kw_step_lock kw_step_lock_find(struct kw_step *s, struct kw_text key) {
    int slot = kw_key_slot(key);
    struct kw_text value = TEXT("");
    if (s->server->has_locks(slot)) value = s->server->get_field(&s->arena, kw_step_lock_hash(s, slot), key);
    if (value.len == 0 && s->server->find_part_owner) value = s->server->find_part_owner(&s->arena, key);
    return kw_step_lock_parse(value);
}

struct kw_text_list kw_step_lock_list(struct kw_step *s, int slot) {
    if (!s->server->has_locks(slot)) return (struct kw_text_list){0};
    return s->server->get_fields(&s->scratch, kw_step_lock_hash(s, slot));
}

static uint32_t holder_bit(const struct kw_step *s) {
    return 1U << kw_text_hash(s->id) % 32;
}

bool kw_step_lock_may_hold_slot(const struct kw_step *s, int slot) {
    uint32_t holders = s->server->node->holders[slot];
    bool is_unknown = holders == 0;
    return is_unknown || (holders & holder_bit(s)) != 0;
}

void kw_step_lock_set(struct kw_step *s, struct kw_text key, struct kw_text detail) {
    KW_MODULE_ASSERT(s->id.len > 0 && !s->is_malformed); /* nobody could release the lock */
    struct kw_text value = kw_arena_join(&s->scratch, LIST(s->id, TEXT(" "), detail));
    int slot = kw_key_slot(key);
    uint32_t *holders = &s->server->node->holders[slot];
    *holders = (s->server->has_locks(slot) ? *holders : 0) | holder_bit(s);
    kw_step_set_fields(s, kw_step_lock_hash(s, slot), LIST(key, value));
}

/* A client that is blocked in BLMOVE would push to the key without passing the filter again. */
void kw_step_lock_take(struct kw_step *s, struct kw_text key, struct kw_text detail) {
    if (!kw_step_has_failed(s)) kw_step_require(s, s->server->unblock(key, true));
    kw_step_lock_set(s, key, detail);
}
