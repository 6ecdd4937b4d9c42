/*
 * Asks a node for how long the keys of a link's timed reads have been unchanged: see order/timed_read.h. One KW.AGE
 * follows each batch of commands that has such reads, in front of its seal. Their replies wait for it among the waiters
 * of link_seals.h. Worker thread only.
 */
#pragma once

#include "proxy/upstream/internal_request.h"

/* Sets attempt.is_current of the timed reads, and ends the wait of those that need no seal. */
extern const struct kw_reply_handler kw_link_ages_handler;
