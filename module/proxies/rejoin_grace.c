/* Remembers a hash of each key that a push has found missing. A collision can only end a key's protection early. */
#include "module/proxies/rejoin_grace.h"

#include <sys/param.h>

#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/txn/server/step_server.h"

enum {
    PROMOTION_US = 500 * 1000,
    MIGRATION_US = 2 * 1000 * 1000, /* the source takes a second to redirect all blocked clients */
    IMPORT_US = 60 * 1000 * 1000,   /* in case the end of an import is never announced */
    KEY_HOLD_US = 2 * 1000 * 1000,  /* the longest that the trims of one key wait */
    RETRY_US = 100 * 1000,          /* within which a proxy sends a rejected trim again */
    BUCKETS = 4096,
};

bool kw_rejoin_grace_is_active;

static uint64_t node_until_us, slot_until_us[KW_SLOT_COUNT], any_until_us;
static uint64_t held_until_us[KW_SLOT_COUNT]; /* until when a rejected trim counts as waiting */
static struct {
    uint32_t hash;
    uint64_t missing_us;
} created[BUCKETS];

static uint64_t start_grace(uint64_t duration_us) {
    uint64_t until_us = kw_server_clock_us() + duration_us;
    any_until_us = MAX(any_until_us, until_us);
    kw_rejoin_grace_is_active = true;
    return until_us;
}

void kw_rejoin_grace_on_promotion(void) {
    node_until_us = start_grace(PROMOTION_US);
}

void kw_rejoin_grace_on_setslot(int slot, struct kw_text action) {
    KW_MODULE_ASSERT(slot >= 0 && slot < KW_SLOT_COUNT);
    slot_until_us[slot] = start_grace(kw_text_is(action, "importing") ? IMPORT_US : MIGRATION_US);
    if (kw_text_is(action, "migrating") || kw_text_is(action, "stable")) slot_until_us[slot] = 0;
}

void kw_rejoin_grace_tick(void) {
    kw_rejoin_grace_is_active = kw_server_clock_us() < any_until_us;
}

bool kw_rejoin_grace_holds_trim(int slot) {
    return kw_rejoin_grace_is_active && kw_server_clock_us() < held_until_us[slot];
}

static bool is_push(struct kw_text name) {
    return kw_text_is(name, "lpush") || kw_text_is(name, "rpush") || kw_text_is(name, "zadd");
}

static bool is_trim(struct kw_text name) {
    return kw_text_is(name, "ltrim") || kw_text_is(name, "zremrangebyrank") || kw_text_is(name, "zremrangebyscore") ||
           kw_text_is(name, "zremrangebylex");
}

/* Takes a push or a trim. One that runs later may find the key created by then. */
static bool must_wait(struct kw_text name, struct kw_text key, bool runs_later) {
    int slot = kw_key_slot(key);
    uint64_t now_us = kw_server_clock_us();
    if (now_us >= node_until_us && now_us >= slot_until_us[slot]) return false;

    uint32_t hash = kw_text_hash(key);
    size_t at = hash % BUCKETS;
    if (is_trim(name)) {
        bool is_new = created[at].hash == hash && now_us - created[at].missing_us < KEY_HOLD_US;
        if (!is_new || !(runs_later || kw_server_call_key_exists(key))) return false;
        held_until_us[slot] = now_us + RETRY_US;
        return true;
    }
    if (!kw_server_call_key_exists(key)) {
        created[at].hash = hash;
        created[at].missing_us = now_us;
    }
    return false;
}

int kw_rejoin_grace_filter(rm_command *command, struct kw_text name) {
    if (!(is_push(name) || is_trim(name)) || rm.CommandFilterArgsCount(command) < 2) return KW_NO_SLOT;
    /* A script cannot be rejected halfway. */
    if (kw_context_is_in_script() || kw_context_is_replica() || kw_step_server_is_in_hop) return KW_NO_SLOT;
    struct kw_text key = kw_argument(command, 1);
    return must_wait(name, key, false) ? kw_key_slot(key) : KW_NO_SLOT;
}

bool kw_rejoin_grace_holds_entry(struct kw_text name, struct kw_text key) {
    return (is_push(name) || is_trim(name)) && must_wait(name, key, true);
}
