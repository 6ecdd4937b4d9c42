/* The state is one time, so that a worker's late report cannot outlast the end of an outage. */
#include "proxy/core/outage.h"

#include "base/clock.h"
#include "proxy/core/server.h"

enum { NO_OUTAGE = 0, HAS_FAILED_REQUEST = 1 }; /* any other value is the start of the outage */

void kw_outage_set_reachable(struct kw_server *server, bool has_shard) {
    if (has_shard) {
        atomic_store(&server->outage_since_us, NO_OUTAGE);
    } else if (atomic_load(&server->outage_since_us) == NO_OUTAGE) {
        atomic_store(&server->outage_since_us, kw_clock_us());
    }
}

void kw_outage_note_timeout(struct kw_server *server) {
    uint64_t since_us = atomic_load(&server->outage_since_us);
    if (since_us != NO_OUTAGE) atomic_compare_exchange_strong(&server->outage_since_us, &since_us, HAS_FAILED_REQUEST);
}

bool kw_outage_fails_requests(const struct kw_server *server, uint64_t now_us) {
    uint64_t since_us = atomic_load(&server->outage_since_us);
    if (since_us == NO_OUTAGE) return false;
    return since_us == HAS_FAILED_REQUEST || now_us >= since_us + kw_server_limits(server)->request_timeout_us;
}
