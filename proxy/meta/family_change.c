/*
 * Coordinates a key family change. It writes each phase to a record, then polls the service until all proxies have
 * acknowledged it. The polls also serve as a heartbeat. The last write activates the new families and deletes the
 * record. A veto or a timeout rolls the change back. If proxies have expired, the first phase revokes their leases.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/resp/reader.h"
#include "cluster/topology/lease.h"
#include "proxy/core/server.h"
#include "proxy/meta/families_internal.h"

enum {
    POLL_MS = 5,
    IDLE_MS = 500,
    REVOKE_POLL_MS = 100,
    WATCH_MS = 5 * 1000, /* time for earlier writes to drain */
    HOLD_MS = 3 * 1000,  /* limits how long all clients are paused */
    VERSION_SIZE = 24,
};

const char kw_family_change_conflict[] = "Another key family change is in progress. Try again.";

static void poll_acks(struct kw_family_sync *sync);

static void on_timer(uv_timer_t *timer) {
    poll_acks(timer->data);
}

static void poll_in(struct kw_family_sync *sync, uint64_t ms) {
    if (!sync->closing) uv_timer_start(&sync->change.timer, on_timer, ms, 0);
}

void kw_family_change_abort(struct kw_family_sync *sync) {
    struct kw_family_change *change = &sync->change;
    uv_timer_stop(&change->timer);
    kw_epoch_cancel(change->round);
    change->round = NULL;
    /* If this fails, the leader removes the record. A veto has changed the record's version. */
    if (change->version) {
        kw_meta_client_command(sync->client, NULL, NULL,
                               change->vetoed ? "KEYWAY DELETE families %s"
                                              : "KEYWAY DELETE families %s EXPECT %" PRIu64,
                               KW_FAMILIES_CHANGE, change->version);
    }
    change->version = 0;
    change->step = KW_CHANGE_NONE;
}

/* Reports the phase's result to the caller. Aborts the change if it failed. */
static void complete_phase(struct kw_family_sync *sync, enum kw_family_phase next) {
    struct kw_family_change *change = &sync->change;
    kw_family_done_fn *done = change->done;
    char error[sizeof(change->error)];
    memcpy(error, change->error, sizeof(error));
    change->done = NULL;
    if (error[0]) {
        kw_family_change_abort(sync);
    } else if (next == KW_FAMILIES_WATCHED) {
        change->step = KW_CHANGE_IDLE;
        poll_in(sync, IDLE_MS);
    } else {
        change->step = KW_CHANGE_NONE;
        change->version = 0;
    }
    const char *reported = strcmp(error, kw_family_change_conflict) == 0 ? kw_family_change_conflict : error;
    if (done) done(change->ctx, error[0] ? reported : NULL);
}

static void fail(struct kw_family_sync *sync, const char *error, size_t len) {
    struct kw_family_change *change = &sync->change;
    while (len > 0 && (error[len - 1] == '\n' || error[len - 1] == '\r')) len--;
    snprintf(change->error, sizeof(change->error), "%.*s", (int)len, error);
    if (change->done) complete_phase(sync, KW_FAMILIES_SETTLED);
}

static void fail_text(struct kw_family_sync *sync, const char *error) {
    fail(sync, error, strlen(error));
}

/* ---- Commit */

void kw_family_change_applied(struct kw_family_sync *sync) {
    if (sync->change.step == KW_CHANGE_APPLYING) complete_phase(sync, KW_FAMILIES_CHANGED);
}

/* Reads the outcome from the state, because the commit may have succeeded even if its reply was lost. */
static void on_outcome(void *ctx, int err, const char *reply, size_t len) {
    struct kw_family_sync *sync = ctx;
    struct kw_families_state state = {0};
    if (err || !kw_families_read_state(&state, reply, len)) {
        fail_text(sync, "The metadata service timed out. The change may or may not have been applied.");
    } else if (strcmp(state.lines, sync->change.next) != 0 ||
               (state.phase != KW_FAMILIES_SETTLED && state.change == sync->change.version)) {
        /* A commit deletes the phase record. That reveals a failed commit even if the families were to stay equal. */
        fail_text(sync, kw_family_change_conflict);
    } else if (strcmp(sync->active, state.lines) == 0 && !sync->busy) {
        complete_phase(sync, KW_FAMILIES_CHANGED);
    } else {
        sync->change.step = KW_CHANGE_APPLYING;
        kw_families_refresh(sync);
    }
    kw_families_state_deinit(&state);
}

static void on_committed(void *ctx, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    struct kw_family_sync *sync = ctx;
    if (kw_meta_client_command(sync->client, on_outcome, sync, "KEYWAY FAMILY STATE %s", sync->id))
        fail_text(sync, "Lost the connection to the metadata service. The change may or may not have been applied.");
}

static void commit(struct kw_family_sync *sync) {
    struct kw_family_change *change = &sync->change;
    char before[VERSION_SIZE] = "ABSENT";
    if (change->from) snprintf(before, sizeof(before), "%" PRIu64, change->from);
    change->step = KW_CHANGE_COMMITTING;
    if (kw_meta_client_command(sync->client, on_committed, sync,
                               "KEYWAY GROUP 6 PUT families %s %s EXPECT %s 5 DELETE families %s EXPECT %" PRIu64,
                               KW_FAMILIES_ROW, change->next, before, KW_FAMILIES_CHANGE, change->version))
        fail_text(sync, "The metadata service is unreachable.");
}

/* ---- Expired proxies */

static void on_epoch_advanced(void *ctx, const struct kw_epoch_result *result) {
    struct kw_family_sync *sync = ctx;
    char error[sizeof(sync->change.error)];
    sync->change.round = NULL;
    if (result->succeeded == result->shards) {
        sync->change.revoked_ms = kw_clock_ms() + KW_FAMILY_LEASE_MS + KW_FAMILY_LEASE_SLACK_MS;
        return;
    }
    snprintf(error, sizeof(error),
             "Cannot revoke the lease of an expired proxy (%s). No changes were made. Try again when all shards accept "
             "writes.",
             result->error);
    fail_text(sync, error);
}

/*
 * Advances the epoch, waits until every lease from before has ended, and deletes the expiry record with this version.
 * Runs for each poll. The key scan starts afterward, so it finds whatever the expired proxies have written. Version 0
 * means that the record is yet to be written.
 */
static void revoke_expired(struct kw_family_sync *sync, uint64_t version) {
    struct kw_family_change *change = &sync->change;
    if (change->step == KW_CHANGE_IDLE || change->phase != KW_FAMILIES_WATCHED) {
        fail_text(sync, "A proxy expired during the change. No changes were made. Try again.");
        return;
    }
    if (version && change->expired != version) {
        kw_epoch_cancel(change->round);
        change->expired = version;
        change->revoked_ms = 0;
        change->round = kw_epoch_start(change->timer.loop, sync->topology, kw_server_limits(sync->server), true,
                                       on_epoch_advanced, sync);
        if (!change->round) {
            fail_text(sync, "No shard is reachable. No changes were made.");
            return;
        }
    }
    if (version && change->revoked_ms && kw_clock_ms() >= change->revoked_ms) {
        kw_meta_client_command(sync->client, NULL, NULL, "KEYWAY DELETE families %s EXPECT %" PRIu64,
                               KW_FAMILIES_EXPIRED, version);
    }
    change->start_ms = kw_clock_ms();
    poll_in(sync, REVOKE_POLL_MS);
}

/* ---- Phases */

/* Continues once all proxies have acknowledged the phase. */
static void on_all_acked(struct kw_family_sync *sync) {
    struct kw_family_change *change = &sync->change;
    kw_epoch_cancel(change->round); /* an earlier coordinator may have completed the revocation */
    change->round = NULL;
    if (change->phase != KW_FAMILIES_WATCHED) {
        commit(sync);
    } else if (change->step == KW_CHANGE_POLLING) {
        complete_phase(sync, KW_FAMILIES_WATCHED);
    } else {
        poll_in(sync, IDLE_MS);
    }
}

/* Polls again, or fails after the timeout. `reply` lists the lagging proxies, and the error names the first. */
static void wait_for_proxies(struct kw_family_sync *sync, const char *reply, size_t len) {
    struct kw_family_change *change = &sync->change;
    uint64_t limit_ms = change->phase == KW_FAMILIES_WATCHED ? WATCH_MS : HOLD_MS;
    if (change->step == KW_CHANGE_IDLE || kw_clock_ms() - change->start_ms < limit_ms) {
        poll_in(sync, change->step == KW_CHANGE_IDLE ? IDLE_MS : POLL_MS);
        return;
    }
    const char *end = reply + len, *at = memchr(reply, '\n', len);
    at = at ? memchr(at + 1, '\n', (size_t)(end - at - 1)) : NULL;
    const char *stop = at ? memchr(at + 1, '\r', (size_t)(end - at - 1)) : NULL;
    char error[sizeof(change->error)];
    snprintf(error, sizeof(error),
             "No changes were made, because a proxy is unresponsive or has long-running requests: %.*s. A proxy "
             "that is gone expires after %d seconds. Try again then.",
             stop ? (int)(stop - at - 1) : 0, stop ? at + 1 : "", KW_PROXY_EXPIRY_S);
    fail_text(sync, error);
}

/* Handles a changed record version: a proxy has vetoed the change, or the leader has canceled it. */
static void on_record_changed(struct kw_family_sync *sync, const char *text, size_t len) {
    static const char veto_prefix[] = "refused: ";
    size_t prefix = sizeof(veto_prefix) - 1;
    sync->change.vetoed = len > prefix && memcmp(text, veto_prefix, prefix) == 0;
    if (sync->change.vetoed)
        fail(sync, text + prefix, len - prefix);
    else
        fail_text(sync, "The metadata service canceled the change. No changes were made.");
}

static void on_poll_reply(void *ctx, int err, const char *reply, size_t len) {
    static const char changed[] = "-CHANGED ";
    struct kw_family_sync *sync = ctx;
    struct kw_family_change *change = &sync->change;
    size_t prefix = sizeof(changed) - 1;
    change->polling = false;
    if (sync->closing || (change->step != KW_CHANGE_POLLING && change->step != KW_CHANGE_IDLE)) return;
    if (!err && len > prefix && memcmp(reply, changed, prefix) == 0) {
        on_record_changed(sync, reply + prefix, len - prefix);
    } else if (!err && kw_resp_is_error(reply, len, "EXPIRED")) {
        revoke_expired(sync, kw_digits(reply + strlen("-EXPIRED "), reply + len));
    } else if (!err && len >= 4 && memcmp(reply, "*0\r\n", 4) == 0) {
        on_all_acked(sync);
    } else {
        wait_for_proxies(sync, err ? "" : reply, err ? 0 : len);
    }
}

static void poll_acks(struct kw_family_sync *sync) {
    struct kw_family_change *change = &sync->change;
    if (change->polling) return;
    change->polling = kw_meta_client_command(sync->client, on_poll_reply, sync, "KEYWAY FAMILY AGREED %" PRIu64,
                                             change->version) == 0;
    if (!change->polling) wait_for_proxies(sync, "", 0);
}

static void on_written(void *ctx, int err, const char *reply, size_t len) {
    struct kw_family_sync *sync = ctx;
    struct kw_family_change *change = &sync->change;
    if (sync->closing || change->step != KW_CHANGE_WRITING) return;
    if (err) {
        fail_text(sync, kw_error_text(err));
    } else if (kw_resp_is_error(reply, len, "CONFLICT")) {
        fail_text(sync, kw_family_change_conflict);
    } else if (reply[0] != ':') {
        fail(sync, reply + 1, len - 1);
    } else {
        change->version = kw_digits(reply + 1, reply + len);
        change->step = KW_CHANGE_POLLING;
        poll_acks(sync);
    }
}

/* Writes the phase record, replacing the previous phase, if any. */
static void write_phase(struct kw_family_sync *sync, enum kw_family_phase phase) {
    struct kw_family_change *change = &sync->change;
    char version[VERSION_SIZE] = "ABSENT";
    const char *phase_name = phase == KW_FAMILIES_WATCHED ? KW_FAMILIES_WATCHING
                             : phase == KW_FAMILIES_HELD  ? KW_FAMILIES_HOLDING
                                                          : KW_FAMILIES_FORCING;
    if (change->version) snprintf(version, sizeof(version), "%" PRIu64, change->version);
    change->phase = phase;
    change->step = KW_CHANGE_WRITING;
    change->start_ms = kw_clock_ms();
    if (kw_meta_client_command(sync->client, on_written, sync, "KEYWAY PUT families %s %s\n%s EXPECT %s",
                               KW_FAMILIES_CHANGE, phase_name, change->next, version))
        fail_text(sync, "The metadata service is unreachable. No changes were made.");
}

void kw_family_change_watch(struct kw_family_sync *sync, const char *from, const char *lines, kw_family_done_fn *done,
                            void *ctx) {
    struct kw_family_change *change = &sync->change;
    if (change->step != KW_CHANGE_NONE) {
        done(ctx, kw_family_change_conflict);
        return;
    }
    if (!sync->config_checked) {
        done(ctx, "The metadata service is unreachable. No changes were made.");
        return;
    }
    if (strcmp(from, sync->state.lines) != 0) {
        done(ctx, kw_family_change_conflict);
        return;
    }
    change->from = sync->state.version;
    kw_free(change->next);
    change->next = kw_strdup(lines);
    change->version = 0;
    change->expired = 0;
    change->vetoed = false;
    change->error[0] = '\0';
    change->done = done;
    change->ctx = ctx;
    write_phase(sync, KW_FAMILIES_WATCHED);
}

void kw_family_change_commit(struct kw_family_sync *sync, bool force, kw_family_done_fn *done, void *ctx) {
    struct kw_family_change *change = &sync->change;
    KW_ASSERT(change->step == KW_CHANGE_IDLE);
    uv_timer_stop(&change->timer);
    change->done = done;
    change->ctx = ctx;
    if (change->error[0])
        complete_phase(sync, KW_FAMILIES_SETTLED); /* the change was canceled during the key scan */
    else
        write_phase(sync, force ? KW_FAMILIES_FORCED : KW_FAMILIES_HELD);
}
