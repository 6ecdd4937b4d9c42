/*
 * The family lease: a proxy uses its key families only for KW_FAMILY_LEASE_MS after it last confirmed that they are
 * current. That lets a change proceed without a proxy whose registration has expired, whether it is dead, frozen or
 * partitioned. docs/decisions/0013-families.md has the safety argument.
 *
 * The metadata service renews the lease of a registered proxy. Without the service, a majority of the primaries renews
 * it, unless the epoch on the shards (family_epoch.h) has advanced since the service last vouched for this proxy.
 * Every lease counts from the time at which its request was sent.
 */
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/resp/reader.h"
#include "base/warning.h"
#include "cluster/topology/lease.h"
#include "proxy/core/server.h"
#include "proxy/meta/families_internal.h"

enum {
    TICK_MS = 100,
    RENEW_MS = 1000,
    RETRY_MS = 200,     /* between rounds on the shards after the lease has ended */
    WAIT_MIN_MS = 3000, /* how long commands wait for a renewal, however short request-timeout is */
    FALLBACK_MS = 2500, /* age of the service's last renewal at which the shards are queried instead */
};

static const char subject[] = "key families";

static void publish(struct kw_family_sync *sync) {
    sync->hooks.set_lease(sync->hooks.ctx, sync->lease.end_ms, sync->lease.rejects);
}

static void extend(struct kw_family_sync *sync, uint64_t sent_ms) {
    struct kw_family_lease *lease = &sync->lease;
    uint64_t end_ms = sent_ms + KW_FAMILY_LEASE_MS;
    if (end_ms <= lease->end_ms || end_ms <= kw_clock_ms()) return;
    if (kw_warning_clear(subject)) kw_log(KW_LOG_NOTICE, "%s: Confirmed again. Commands resume.", subject);
    lease->end_ms = end_ms;
    lease->lapsed_ms = 0;
    lease->rejects = false;
    publish(sync);
}

/* ---- Renewal by the metadata service */

static void on_renewed(void *ctx, int err, const char *reply, size_t len) {
    struct kw_family_sync *sync = ctx;
    struct kw_family_lease *lease = &sync->lease;
    lease->renewing = false;
    if (sync->closing || sync->exiting || err) return;
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    uint64_t version = (uint64_t)kw_resp_take_integer(&reader);
    if (reader.failed) return;
    if (!sync->loaded || version != sync->state.version || strcmp(sync->active, sync->state.lines) != 0) {
        kw_families_refresh(sync);
        return;
    }
    lease->vouched_ms = lease->requested_ms;
    if (kw_clock_ms() < lease->vouched_ms + KW_FAMILY_LEASE_MS) lease->accepted_epoch = lease->seen_epoch;
    extend(sync, lease->requested_ms);
}

static void renew_by_service(struct kw_family_sync *sync, uint64_t now) {
    struct kw_family_lease *lease = &sync->lease;
    if (lease->renewing || (lease->vouched_ms && now - lease->vouched_ms < RENEW_MS)) return;
    lease->requested_ms = now;
    lease->renewing = kw_meta_client_poll(sync->client, on_renewed, sync, "KEYWAY PROXY LEASE %s", sync->id) == 0;
}

/* ---- Renewal by the shards */

/*
 * Returns true if this proxy cannot have expired, so that a new epoch concerns other proxies. That holds while the
 * service vouches for it, and for one lease after it started. A proxy that has never reached the service starts from
 * the first epoch that it sees.
 */
static bool may_accept_epoch(const struct kw_family_sync *sync, uint64_t now) {
    const struct kw_family_lease *lease = &sync->lease;
    if (!sync->loaded) return !lease->epoch_read_ms;
    return now < (lease->vouched_ms ? lease->vouched_ms : lease->started_ms) + KW_FAMILY_LEASE_MS;
}

/*
 * Every primary stores the epoch, so those that are busy or loading need not report it. If all of them deny access, no
 * coordinator can have advanced it.
 */
static void on_epoch(void *ctx, const struct kw_epoch_result *result) {
    struct kw_family_sync *sync = ctx;
    struct kw_family_lease *lease = &sync->lease;
    uint64_t now = kw_clock_ms();
    bool majority = result->replied > result->shards / 2 && (result->succeeded || result->denied == result->replied);
    bool accepts = may_accept_epoch(sync, now);
    lease->round = NULL;
    if (majority) lease->epoch_read_ms = lease->polled_ms;
    if (result->epoch > lease->seen_epoch) lease->seen_epoch = result->epoch;
    if (accepts) lease->accepted_epoch = lease->seen_epoch;
    if (lease->seen_epoch > lease->accepted_epoch) {
        if (lease->end_ms > now) lease->end_ms = now; /* gives requests in flight time to finish before the change */
        publish(sync);
    } else if (majority) {
        extend(sync, lease->polled_ms);
    }
}

/*
 * Also reads the epoch at startup and after each attempted change. Otherwise a proxy that pauses just as the service
 * fails would take an old epoch for a revocation.
 */
static void renew_by_shards(struct kw_family_sync *sync, uint64_t now) {
    struct kw_family_lease *lease = &sync->lease;
    bool overdue = now - (lease->vouched_ms ? lease->vouched_ms : lease->started_ms) >= FALLBACK_MS;
    bool urgent = now >= lease->end_ms && lease->seen_epoch <= lease->accepted_epoch;
    if (!overdue && lease->epoch_read_ms > lease->changed_ms) return;
    if (lease->round || now - lease->polled_ms < (urgent ? RETRY_MS : RENEW_MS)) return;
    lease->round =
        kw_epoch_start(lease->timer.loop, sync->topology, kw_server_limits(sync->server), false, on_epoch, sync);
    if (lease->round) lease->polled_ms = now;
}

/* ---- Expiry */

/*
 * Commands wait for a renewal at first. After request-timeout they fail, like requests to an unreachable shard. The
 * wait is counted in ticks, so that a stall of this process does not use it up.
 */
static void handle_lapse(struct kw_family_sync *sync) {
    struct kw_family_lease *lease = &sync->lease;
    lease->lapsed_ms += TICK_MS;
    if (lease->lapsed_ms < RENEW_MS) return;
    kw_warning_ongoing(subject, 0,
                       "Cannot confirm that this proxy's key families are current. Commands on keys in database 0 "
                       "fail. Restore this proxy's connection to the metadata service.");
    if (lease->rejects || lease->lapsed_ms < WAIT_MIN_MS) return;
    if (lease->lapsed_ms * 1000 < kw_server_limits(sync->server)->request_timeout_us) return;
    lease->rejects = true;
    publish(sync);
}

static void on_tick(uv_timer_t *timer) {
    struct kw_family_sync *sync = timer->data;
    uint64_t now = kw_clock_ms();
    renew_by_service(sync, now);
    renew_by_shards(sync, now);
    if (now >= sync->lease.end_ms) handle_lapse(sync);
}

void kw_family_lease_start(struct kw_family_sync *sync, uv_loop_t *loop) {
    struct kw_family_lease *lease = &sync->lease;
    uv_timer_init(loop, &lease->timer);
    lease->timer.data = sync;
    uv_timer_start(&lease->timer, on_tick, TICK_MS, TICK_MS);
    lease->started_ms = kw_clock_ms();
    extend(sync, lease->started_ms);
}

void kw_family_lease_stop(struct kw_family_sync *sync) {
    uv_timer_stop(&sync->lease.timer);
    kw_epoch_cancel(sync->lease.round);
    sync->lease.round = NULL;
}
