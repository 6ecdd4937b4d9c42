/*
 * Each table has the lower 32 bits of the clock at the last change. A stamp that has wrapped around, or that another
 * key shares, can only make a key look younger. The tables are static, so maxmemory does not count them.
 */
#include "module/batch/node/key_ages.h"

#include <sys/param.h>

#include "base/seal_wire.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/server/argument.h"
#include "module/server/clock.h"
#include "module/server/info.h"

enum { KEY_STAMP_BITS = 18 };

static bool is_started;
static uint32_t key_stamps[1 << KEY_STAMP_BITS];
static struct {
    uint32_t written; /* any of its keys */
    uint32_t reset;   /* all of them */
} slot_stamps[KW_SLOT_COUNT];
static uint32_t node_stamp;

static uint32_t *stamp_of(uint32_t scope) {
    return &key_stamps[scope * 0x9e3779b97f4a7c15ULL >> (64 - KEY_STAMP_BITS)];
}

void kw_key_ages_reset_key(struct kw_text key) {
    if (!is_started) return;
    int slot = kw_key_slot(key);
    uint32_t now = (uint32_t)kw_server_clock_us();
    *stamp_of(kw_seal_wire_key_scope((unsigned)slot, key.data, key.len)) = now;
    slot_stamps[slot].written = now;
}

void kw_key_ages_reset_slot(int slot) {
    KW_MODULE_ASSERT(slot >= 0 && slot < KW_SLOT_COUNT);
    if (is_started) slot_stamps[slot].written = slot_stamps[slot].reset = (uint32_t)kw_server_clock_us();
}

void kw_key_ages_reset_all(void) {
    node_stamp = (uint32_t)kw_server_clock_us();
}

static int on_key_event(rm_context *context KW_UNUSED, int type KW_UNUSED, const char *event KW_UNUSED,
                        rm_string *key) {
    kw_key_ages_reset_key(kw_text_of(key));
    return RM_OK;
}

/* The events slow down every write, so a replica never subscribes, and a primary only when a proxy first asks. */
bool kw_key_ages_start(void) {
    if (is_started) return true;
    int types = kw_server_info_change_events() & ~RM_ON_NEW;
    is_started = rm.SubscribeToKeyspaceEvents(kw_context, types, on_key_event) == RM_OK;
    kw_key_ages_reset_all();
    return is_started;
}

uint32_t kw_key_ages_get(uint32_t scope, uint64_t now_us) {
    bool is_key = scope >> KW_SCOPE_KEY_SHIFT != 0;
    uint32_t slot = scope & ((1U << KW_SCOPE_KEY_SHIFT) - 1), now = (uint32_t)now_us;
    if (slot >= KW_SLOT_COUNT) return 0;

    uint32_t age = now - (is_key ? slot_stamps[slot].reset : slot_stamps[slot].written);
    if (is_key) age = MIN(age, now - *stamp_of(scope));
    age = MIN(age, now - node_stamp);
    return age > 0 ? age - 1 : 0; /* both times were rounded down */
}
