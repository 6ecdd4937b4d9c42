/*
 * Limits password guessing on the metrics port. Each source address has a token bucket: it may fail
 * KW_LOGIN_THROTTLE_BURST logins in a row, and then one per KW_LOGIN_THROTTLE_INTERVAL_MS. HTTP clients can open a new
 * connection for each guess and need not wait for the response, so delaying the response would not slow them down.
 *
 * No I/O. Times are monotonic milliseconds. A zeroed struct is an empty throttle.
 */
#pragma once

#include <sys/socket.h>

#include "base/base.h"

enum {
    KW_LOGIN_THROTTLE_BURST = 10,
    KW_LOGIN_THROTTLE_INTERVAL_MS = 1000,
    KW_LOGIN_THROTTLE_SOURCES = 256, /* tracked at once; a new source replaces the one with the fullest bucket */
};

struct kw_login_throttle {
    struct kw_login_throttle_bucket {
        uint64_t source;  /* an IPv4 address, or the /64 prefix of an IPv6 address */
        uint64_t full_ms; /* when the bucket will be full again */
    } buckets[KW_LOGIN_THROTTLE_SOURCES];
};

/* Returns true if the peer may try a password now. */
bool kw_login_throttle_allows(const struct kw_login_throttle *throttle, const struct sockaddr_storage *peer,
                              uint64_t now_ms);

/* Records a failed login. */
void kw_login_throttle_record(struct kw_login_throttle *throttle, const struct sockaddr_storage *peer, uint64_t now_ms);
