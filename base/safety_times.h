/*
 * The durations on which safety depends, and the relations that must hold between them.
 *
 * The module, the metadata service and the proxies each measure time on their own clock. One of them waits until
 * another's lease, pause or command must have expired. During a rolling upgrade, they run different releases. A new
 * value must therefore satisfy each relation together with the old values of the other programs too.
 *
 * Intervals that affect only speed stay in the files that use them.
 */
#pragma once

/* ---- Constants of the servers, which Keyway cannot change ---- */

/* A replica abandons the election of CLUSTER FAILOVER FORCE after this. */
#define KW_REDIS_ELECTION_MS 5000
/* A restarted primary starts to serve after this. */
#define KW_REDIS_WRITABLE_DELAY_MS 2000

/* ---- The primary's lease (module/lease/rule.h) ---- */

/* A primary serves for this long after the last time that all of its in-sync replicas have confirmed. */
#define KW_LEASE_MS 1800
/* How far the clocks of two hosts may drift apart during one lease. */
#define KW_LEASE_DRIFT_MS 50
/* A replica that renews the lease promises not to take over for this long. */
#define KW_LEASE_PROMISE_MS 1850
/* The interval between a replica's reports, and between samples of the primary's offset. */
#define KW_LEASE_TICK_MS 100
/* A primary reports a replica that has not renewed the lease for this long. */
#define KW_LEASE_OVERDUE_MS 900
/* How long the replicas have to catch up with a primary that was stalled. */
#define KW_LEASE_WAKE_MS 500
/* The timeout of the fence's CLIENT PAUSE after a stall. The fence normally ends it within KW_LEASE_WAKE_MS. */
#define KW_LEASE_PAUSE_MS 1000
/* REVOKE prevents new promises for this long while the last one runs out. The leader repeats the command. */
#define KW_LEASE_REVOKING_MS 500
/* REVOKE prevents new promises for this long once the last one has ended. */
#define KW_LEASE_REVOKED_MS 1000

static_assert(KW_LEASE_PROMISE_MS >= KW_LEASE_MS + KW_LEASE_DRIFT_MS,
              "a replica must not take over while its primary still serves");
static_assert(KW_LEASE_PAUSE_MS > KW_LEASE_WAKE_MS,
              "the pause must not expire before the slots are dropped, or its postponed writes would run");
static_assert(KW_LEASE_TICK_MS < KW_LEASE_OVERDUE_MS && KW_LEASE_OVERDUE_MS < KW_LEASE_MS,
              "the leader needs time to remove a silent replica before the lease ends");

/* ---- The in-sync set (cluster/failover/in_sync.h) ---- */

/* The documented guarantee: an in-sync replica lacks at most this many seconds of its primary's writes. */
#define KW_SYNC_LOSS_S 2
/* The leader assumes that a lease which it has extended lasts this long. */
#define KW_SYNC_EXTENSION_MS 1850
/* How long the leader waits for a change of the set to reach the proxies. */
#define KW_SYNC_ANNOUNCE_MS 600
/* The interval of a metadata node's heartbeats to its proxies. */
#define KW_HEARTBEAT_MS 200
/* A proxy that has had no heartbeat for this long no longer relies on its slot map being current. */
#define KW_HEARTBEAT_OVERDUE_MS (3 * KW_HEARTBEAT_MS)

static_assert(KW_LEASE_MS + KW_LEASE_TICK_MS <= KW_SYNC_LOSS_S * 1000,
              "a primary must stop before its replicas lack more writes than the guarantee allows");
static_assert(KW_SYNC_EXTENSION_MS >= KW_LEASE_MS + KW_LEASE_DRIFT_MS,
              "the leader must not promote a replica while its own extension of the lease lasts");
static_assert(KW_SYNC_ANNOUNCE_MS >= KW_HEARTBEAT_OVERDUE_MS,
              "every proxy must either have the new set or know that it has lost the service");

/* ---- The metadata leader (meta/leader/confirmation.h) ---- */

#define KW_RAFT_HEARTBEAT_MS 50
/* The lowest 'election-timeout'. */
#define KW_RAFT_ELECTION_MIN_MS 100
/* A leader trusts a confirmation for at most this long. However slow elections are, a transfer is immediate. */
#define KW_CONFIRMATION_WINDOW_MAX_MS 1000

static_assert(KW_RAFT_HEARTBEAT_MS < KW_RAFT_ELECTION_MIN_MS,
              "a confirmation counts for the election timeout minus one heartbeat");

/* ---- Every promotion (cluster/failover/promotion.c) ---- */

/* The interval between polls of a promise that is running out. */
#define KW_FAILOVER_REVOKE_POLL_MS 50
/* The leader plans a TAKEOVER only if it has seen this recently that the promise has ended. */
#define KW_FAILOVER_REVOKED_AGE_MS 500
/* The leader drops that plan if a quorum takes longer than this to confirm its leadership. */
#define KW_FAILOVER_QUORUM_READ_MS 100
/* A TAKEOVER that arrives later than this has no effect. */
#define KW_FAILOVER_EXPIRE_MS 300
/* A bound on the time from planning a TAKEOVER to its execution. */
#define KW_FAILOVER_TAKEOVER_DELAY_MS (KW_FAILOVER_QUORUM_READ_MS + KW_FAILOVER_EXPIRE_MS)
/* The leader waits this long before it lifts a useless fence. */
#define KW_FAILOVER_GIVE_UP_MS 5000
/* It abandons an unresponsive replica this long after the last TAKEOVER. */
#define KW_FAILOVER_ABANDON_MS 5500
/* A script that repairs a role or a claim has no effect if it arrives later than this. */
#define KW_FAILOVER_REPAIR_EXPIRE_MS 500
/* How long the failure detector still reports a restarted primary as gone. */
#define KW_FAILOVER_RESTARTED_MS 1500

static_assert(KW_FAILOVER_REVOKE_POLL_MS < KW_LEASE_REVOKING_MS,
              "a replica must not make a new promise between two polls");
static_assert(KW_FAILOVER_REVOKED_AGE_MS + KW_FAILOVER_TAKEOVER_DELAY_MS < KW_LEASE_REVOKED_MS,
              "a replica must not renew the old primary's lease while a TAKEOVER is in flight");
static_assert(KW_FAILOVER_QUORUM_READ_MS < KW_FAILOVER_EXPIRE_MS,
              "the deadline of a TAKEOVER counts from the start of the quorum read");
static_assert(KW_FAILOVER_ABANDON_MS > KW_FAILOVER_TAKEOVER_DELAY_MS + KW_REDIS_ELECTION_MS,
              "one replica's TAKEOVER or election must have expired before the leader chooses another replica");
static_assert(KW_FAILOVER_GIVE_UP_MS > KW_SYNC_EXTENSION_MS, "the leader must not give up while it waits out a lease");
static_assert(KW_FAILOVER_RESTARTED_MS < KW_REDIS_WRITABLE_DELAY_MS,
              "a restarted primary must not count as gone once it can accept writes");

/* ---- A planned failover ---- */

/* The leader waits for a proxy until this long after its last report. */
#define KW_FAILOVER_LATE_PROXY_MS 2500
/* The failover is canceled if the proxies have unconfirmed writes for this long. */
#define KW_FAILOVER_CONFIRM_MS 3000
/* It is also canceled if the replica then needs this long to catch up. */
#define KW_FAILOVER_CATCH_UP_MS 1500
/* A PAUSE blocks the old primary's writes for this long, unless the leader resumes them. */
#define KW_FAILOVER_HOLD_MS 7000
/* A PAUSE or a RESUME that arrives later than this has no effect. */
#define KW_FAILOVER_PAUSE_EXPIRE_MS 500
/* Before a TAKEOVER, the leader renews a PAUSE that is older than this. */
#define KW_FAILOVER_RENEW_PAUSE_MS 1000
/* A slow old primary has this long to step down. Then the writes that wait on it are given up. */
#define KW_FAILOVER_DEMOTE_MS 4000
/* Proxies hold the steps of transactions for at most this long, from the announcement of the failover. */
#define KW_FAILOVER_LEAVING_MS 11500
/* The least time for which a PAUSE still lasts when a TAKEOVER runs. */
#define KW_FAILOVER_HOLD_LEFT_MS (KW_FAILOVER_HOLD_MS - KW_FAILOVER_RENEW_PAUSE_MS - KW_FAILOVER_TAKEOVER_DELAY_MS)

static_assert(KW_FAILOVER_LATE_PROXY_MS < KW_FAILOVER_CONFIRM_MS, "a dead proxy must not cancel the failover");
static_assert(KW_FAILOVER_PAUSE_EXPIRE_MS < KW_FAILOVER_CATCH_UP_MS,
              "a new leader must have time to wait out an earlier RESUME");
static_assert(KW_FAILOVER_HOLD_LEFT_MS > KW_LEASE_PROMISE_MS,
              "an old primary that is cut off must lose its lease before its pause ends");
static_assert(KW_FAILOVER_HOLD_LEFT_MS > KW_FAILOVER_DEMOTE_MS,
              "the old primary must not resume its writes while the leader waits for it to step down");
static_assert(KW_FAILOVER_HOLD_LEFT_MS > KW_REDIS_ELECTION_MS,
              "the old primary must not resume its writes while its replica can still win an election");
static_assert(KW_FAILOVER_LEAVING_MS >= KW_FAILOVER_CONFIRM_MS + KW_FAILOVER_CATCH_UP_MS + KW_FAILOVER_HOLD_MS,
              "proxies must hold their steps until the latest possible PAUSE has expired");

/* ---- Slot migration (meta/migration/migration.c) ---- */

/* A script or a SETSLOT that arrives later than this has no effect. */
#define KW_MIGRATION_EXPIRE_MS 300
/* That time doubles up to this limit if a busy node keeps missing it. A new leader must assume the limit. */
#define KW_MIGRATION_EXPIRE_MAX_MS (KW_MIGRATION_EXPIRE_MS << 2)

/* ---- Changes of the ACL users (proxy/acl/enforcement.h) ---- */

/* The interval at which a proxy reports the version of the users that it enforces. */
#define KW_USERS_REPORT_MS 400
/* A proxy whose main thread has not run for this long reads the users again before it serves. */
#define KW_USERS_STALL_MS 1000
/* It serves without that read if the metadata service does not respond for this long. */
#define KW_USERS_CATCH_UP_MS 3000
/* The leader stops waiting for a proxy that has not reported for this long. */
#define KW_USERS_SILENT_MS 2000

static_assert(KW_USERS_SILENT_MS > KW_USERS_REPORT_MS + KW_USERS_STALL_MS,
              "a connected proxy that the leader skips must notice that it has stalled");
