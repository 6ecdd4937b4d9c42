/* A fixed table of token buckets for failed logins. Each stores only the time at which it is full again. */
#include "base/status/login_throttle.h"

#include <netinet/in.h>
#include <string.h>

/* One IPv6 host usually controls an entire /64, so its addresses count as one source. */
static uint64_t source_of(const struct sockaddr_storage *peer) {
    const struct in6_addr *v6 = &((const struct sockaddr_in6 *)peer)->sin6_addr;
    uint64_t source = 0;
    if (peer->ss_family != AF_INET6) return ((const struct sockaddr_in *)peer)->sin_addr.s_addr;
    memcpy(&source, v6->s6_addr + (IN6_IS_ADDR_V4MAPPED(v6) ? 8 : 0), sizeof(source));
    return source;
}

/* Returns the index of the source's bucket, or of the bucket to reuse if the source has none. */
static unsigned find_bucket(const struct kw_login_throttle *throttle, uint64_t source) {
    unsigned fullest = 0;
    for (unsigned i = 0; i < KW_LOGIN_THROTTLE_SOURCES; i++) {
        if (throttle->buckets[i].source == source) return i;
        if (throttle->buckets[i].full_ms < throttle->buckets[fullest].full_ms) fullest = i;
    }
    return fullest;
}

bool kw_login_throttle_allows(const struct kw_login_throttle *throttle, const struct sockaddr_storage *peer,
                              uint64_t now_ms) {
    uint64_t source = source_of(peer);
    const struct kw_login_throttle_bucket *bucket = &throttle->buckets[find_bucket(throttle, source)];
    return bucket->source != source ||
           bucket->full_ms <= now_ms + (uint64_t)(KW_LOGIN_THROTTLE_BURST - 1) * KW_LOGIN_THROTTLE_INTERVAL_MS;
}

void kw_login_throttle_record(struct kw_login_throttle *throttle, const struct sockaddr_storage *peer,
                              uint64_t now_ms) {
    uint64_t source = source_of(peer);
    struct kw_login_throttle_bucket *bucket = &throttle->buckets[find_bucket(throttle, source)];
    if (bucket->source != source || bucket->full_ms < now_ms)
        *bucket = (struct kw_login_throttle_bucket){source, now_ms};
    bucket->full_ms += KW_LOGIN_THROTTLE_INTERVAL_MS;
}
