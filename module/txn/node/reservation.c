/* A reservation lasts at most one second, and is not replicated. The request with the earliest start time wins. */
#include "module/txn/node/reservation.h"

#include "module/lib/assert.h"
#include "module/server/clock.h"

enum { MAX_RESERVATION_MS = 1000 };

struct reservation {
    uint64_t since_ms;
    uint64_t expires_us;
};

static struct reservation slot_reservations[KW_RESERVATION_COUNT], node_reservation;
static uint64_t last_expiry_us; /* of any reservation; 0 once that has passed */

static bool is_older(const struct reservation *held, uint64_t since_ms) {
    return held->since_ms < since_ms && held->expires_us > kw_server_clock_us();
}

void kw_reservation_set(int slot, uint64_t since_ms, uint64_t ttl_ms) {
    KW_MODULE_ASSERT(slot >= KW_NO_SLOT && slot < KW_RESERVATION_COUNT);
    struct reservation *held = slot == KW_NO_SLOT ? &node_reservation : &slot_reservations[slot];
    if (ttl_ms > MAX_RESERVATION_MS) ttl_ms = MAX_RESERVATION_MS;
    if (ttl_ms == 0 && held->since_ms == since_ms) held->expires_us = 0;
    if (ttl_ms == 0 || is_older(held, since_ms)) return;
    *held = (struct reservation){since_ms, kw_server_clock_us() + ttl_ms * 1000};
    if (last_expiry_us < held->expires_us) last_expiry_us = held->expires_us;
}

/* A batch asks for each of its keys, so the usual answer needs neither the clock nor the table. */
bool kw_reservation_blocks(int slot, uint64_t since_ms) {
    if (last_expiry_us && last_expiry_us <= kw_server_clock_us()) last_expiry_us = 0;
    if (!last_expiry_us) return false;
    return is_older(&slot_reservations[slot], since_ms) || is_older(&node_reservation, since_ms);
}
