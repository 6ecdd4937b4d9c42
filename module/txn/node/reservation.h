/* Reservations keep younger transactions from taking locks, so that a waiting request does not starve. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

/*
 * Reserves a slot, unless an older reservation holds it. With `ttl_ms` 0, drops the reservation if it has exactly this
 * priority. KW_NO_SLOT stands for the node, and KW_SLOT_COUNT plus the hash slot of a key prefix for its token.
 */
void kw_reservation_set(int slot, uint64_t since_ms, uint64_t ttl_ms);
/* Returns true if the slot or the node has a reservation that is older than `since_ms`. */
bool kw_reservation_blocks(int slot, uint64_t since_ms);
