/* Reservations keep younger transactions from taking locks, so that a waiting request does not starve. */
#pragma once

#include <stdint.h>

#include "module/lib/key.h"

/* The token is reserved like a slot with this number. */
enum { KW_TOKEN_RESERVATION = KW_SLOT_COUNT, KW_RESERVATION_COUNT };

/*
 * Reserves a slot or the token, unless an older reservation holds it. With `ttl_ms` 0, drops the reservation if it has
 * exactly this priority. KW_NO_SLOT stands for the node.
 */
void kw_reservation_set(int slot, uint64_t since_ms, uint64_t ttl_ms);
/* Returns true if the slot or the node has a reservation that is older than `since_ms`. */
bool kw_reservation_blocks(int slot, uint64_t since_ms);
