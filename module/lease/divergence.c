/*
 * Handles a replica that has rejected a command of its primary, for example one that only a newer release has. The
 * server skips that command and its whole transaction, and still acknowledges the offset. Only a counter in INFO shows
 * the loss.
 *
 * The module reads that counter before each acknowledgment leaves the process. If it has risen, the replica:
 *
 * 1. Records in its lease file that it has diverged, and reports that in INFO, so that it is not promoted
 *    automatically.
 * 2. Leaves its primary's replication history and disconnects. It thus confirms no further write to WAIT or to the
 *    lease, and only a full synchronization can reconnect it.
 * 3. Copies the primary again, which ends the divergence. It keeps its data instead while the primary runs a newer
 *    release, because a server deletes its keys before it finds out that it cannot read a snapshot.
 *
 * 'propagation-error-behavior panic-on-replicas' would also prevent the acknowledgment, but it crashes the replica, and
 * the restart then deletes its keys in the same way.
 *
 * A primary that is demoted during a script diverges too, because its offset omits the script's writes.
 */
#include "module/lease/divergence.h"

#include "module/lease/fence.h"
#include "module/lease/idle.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/lib/sm.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/replication.h"

/* A lasting cause, such as a renamed command, must not keep the primary busy with full synchronizations. */
static const uint64_t REPAIR_INTERVAL_US = 5ULL * 60 * 1000 * 1000;

/* Whether the node has every write of its primary's stream. The lease file stores whether it is intact. */
enum stream_state {
    STREAM_INTACT,
    STREAM_REJECTED, /* the replica lacks a write */
    STREAM_LEFT,     /* this process has also left the history since */
};

/* Whether the node has writes that its own stream lacks. */
enum script_state {
    SCRIPT_REPLICATED,
    SCRIPT_DEMOTED,      /* the running script began on a primary, and the node is a replica now */
    SCRIPT_UNREPLICATED, /* it has ended there, and may have left writes that no other node has */
};

static struct divergence {
    enum stream_state stream;
    enum script_state script;
    enum {
        LOAD_OTHER,  /* or none */
        LOAD_COPY,   /* a full synchronization */
        LOAD_REPLAY, /* Valkey loads its own file, and may reject the records of old slot imports */
    } load;
    bool was_fenced;        /* when the running script began */
    long long known_errors; /* the last value of the counter, which CONFIG RESETSTAT lowers */
    uint64_t intact_digest; /* of the errors when the last check found the stream intact, if that was a frequent one */
    uint64_t next_repair_us;
} divergence;

bool kw_divergence_script_is_demoted;

/* ---- States */

static void check_stream(const void *object) {
    const struct divergence *self = object;
    KW_MODULE_ASSERT((self->stream != STREAM_INTACT) == (kw_lease_file->is_diverged != 0));
    if (self->stream == STREAM_LEFT) KW_MODULE_ASSERT(!kw_context_is_replica());
}

static void check_script(const void *object) {
    const struct divergence *self = object;
    KW_MODULE_ASSERT(kw_divergence_script_is_demoted == (self->script == SCRIPT_DEMOTED));
    if (self->script != SCRIPT_REPLICATED) KW_MODULE_ASSERT(kw_context_is_replica());
    if (self->script == SCRIPT_DEMOTED) {
        KW_MODULE_ASSERT(kw_context_is_in_script());
        KW_MODULE_ASSERT(!self->was_fenced);
    }
}

/* Only a full synchronization or a promotion leads back to STREAM_INTACT. */
static const struct kw_sm stream_sm = {
    .next[STREAM_INTACT] = KW_SM_BIT(STREAM_REJECTED),
    .next[STREAM_REJECTED] = KW_SM_BIT(STREAM_LEFT) | KW_SM_BIT(STREAM_INTACT),
    .next[STREAM_LEFT] = KW_SM_BIT(STREAM_INTACT),
    .invariant = check_stream,
};

static const struct kw_sm script_sm = {
    .next[SCRIPT_REPLICATED] = KW_SM_BIT(SCRIPT_DEMOTED),
    .next[SCRIPT_DEMOTED] = KW_SM_BIT(SCRIPT_REPLICATED) | KW_SM_BIT(SCRIPT_UNREPLICATED),
    .next[SCRIPT_UNREPLICATED] = KW_SM_BIT(SCRIPT_REPLICATED),
    .invariant = check_script,
};

/* Without the file, a replica that rejected a write and then restarted would pass for a complete copy. */
static void enter_stream(enum stream_state state) {
    bool is_diverged = state != STREAM_INTACT;
    if (is_diverged != (kw_lease_file->is_diverged != 0)) kw_lease_file_save_diverged(is_diverged);
    KW_MODULE_SM_MOVE(&stream_sm, &divergence, stream, state);
}

static void enter_script(enum script_state state) {
    kw_divergence_script_is_demoted = state == SCRIPT_DEMOTED;
    KW_MODULE_SM_MOVE(&script_sm, &divergence, script, state);
}

/* The file is loaded when the process starts, and again after CLUSTER RESET. */
static void follow_lease_file(void) {
    bool is_diverged = kw_lease_file->is_diverged != 0;
    if (is_diverged != (divergence.stream != STREAM_INTACT))
        enter_stream(is_diverged ? STREAM_REJECTED : STREAM_INTACT);
}

/* ---- Rejected writes */

/* Returns true if the counter has changed to a value other than 0 since the last call. */
static bool take_new_errors(void) {
    if (kw_idle_is_reached()) return false; /* it has received no write that it could reject */

    long long errors = kw_server_info_rejected_replication();
    bool changed = errors > 0 && errors != divergence.known_errors;
    divergence.known_errors = errors;
    return changed;
}

bool kw_divergence_check(void) {
    divergence.intact_digest = 0; /* CONFIG RESETSTAT may follow, after which other errors could repeat it */
    if (!kw_node_table_own_id()[0]) return false;
    follow_lease_file();

    /* A primary reads the counter too, so that old errors do not count once it is a replica. */
    bool has_primary = kw_node_table_primary_id()[0] != '\0';
    bool has_new_errors = take_new_errors();
    if (!has_primary) return false;
    if (divergence.stream != STREAM_INTACT) return true;

    bool has_rejected_write = has_new_errors && divergence.load != LOAD_REPLAY;
    if (!has_rejected_write) return false;

    rm.Log(kw_context, "warning",
           "This replica has rejected a write of its primary. It confirms no writes and is not promoted "
           "automatically until a full synchronization. If the primary runs a newer release, upgrade this node.");
    enter_stream(STREAM_REJECTED);
    return true;
}

bool kw_divergence_check_often(void) {
    kw_server_info_expect_frequent_reads();
    uint64_t digest = kw_server_info_error_digest();
    if (digest && digest == divergence.intact_digest) return false;

    bool is_diverged = kw_divergence_check();
    if (!is_diverged) divergence.intact_digest = digest;
    return is_diverged;
}

/*
 * A replica rejects a write, and then reads its primary's request for an acknowledgment. If it replied, the primary
 * would confirm the write as durable, and a failover would lose it.
 */
void kw_divergence_on_replconf(rm_command *replconf) {
    if (!kw_replication_is_ack_request(replconf)) return;

    bool is_diverged = kw_divergence_check();
    if (is_diverged) kw_replication_ignore_ack_request(replconf);
}

/* ---- Demoted scripts */

/* A script has made no write if the node is paused, as in a planned failover. */
static bool script_may_have_written(void) {
    return kw_context_is_in_script() && !rm.AvoidReplicaTraffic();
}

/* A script without writes is ignored, because a full synchronization would only cost the shard a copy of its data. */
static void on_demotion(void) {
    if (!script_may_have_written()) return;
    if (divergence.was_fenced) return; /* the filter has rejected any write; rejoin.lua runs like this */

    if (divergence.script == SCRIPT_REPLICATED) enter_script(SCRIPT_DEMOTED);
}

static void on_promotion(void) {
    switch (divergence.script) {
    case SCRIPT_REPLICATED: break;
    case SCRIPT_DEMOTED:
        /* If the script is still running, it ends on a primary, which replicates it after all. */
        if (script_may_have_written()) enter_script(SCRIPT_REPLICATED);
        break;
    case SCRIPT_UNREPLICATED:
        /* The script's writes are part of the primary's data from now on. */
        enter_script(SCRIPT_REPLICATED);
        break;
    }
}

void kw_divergence_on_role_change(bool was_primary) {
    if (!kw_context_is_replica())
        on_promotion();
    else if (was_primary)
        on_demotion();
}

/*
 * A server replicates a script's writes when the script ends, and only if it is still a primary. Otherwise, its offset
 * omits them. If the leader restores the node, its replicas would continue from that offset, and never get those
 * writes. If the node was replaced, it would continue from its successor, and keep writes that the shard has lost.
 */
void kw_divergence_between_scripts(void) {
    divergence.was_fenced = kw_fence_is_rejecting;
    if (divergence.script != SCRIPT_DEMOTED) return;
    enter_script(kw_context_is_replica() ? SCRIPT_UNREPLICATED : SCRIPT_REPLICATED);
    kw_replication_change_history();
}

/* ---- Repair */

void kw_divergence_tick(void) {
    /* The link to the primary still has the former ID, so it would continue without a full synchronization. */
    bool must_discard_script = divergence.script == SCRIPT_UNREPLICATED && kw_lease->replica;
    if (must_discard_script) kw_lease_leave_history();

    bool is_diverged_replica = kw_divergence_check();
    if (!is_diverged_replica) {
        /* After a forced promotion, this node's data is the shard's data. */
        if (divergence.stream != STREAM_INTACT) enter_stream(STREAM_INTACT);
        return;
    }
    if (divergence.stream == STREAM_LEFT) return;
    if (!kw_context_is_replica()) return;

    /* If this succeeds, the server stops replicating until the cluster's timer connects it again. */
    kw_lease_leave_history();
    if (!kw_context_is_replica()) enter_stream(STREAM_LEFT);
}

static void on_copied(void) {
    (void)take_new_errors(); /* they concern the data that was replaced */
    follow_lease_file();
    if (divergence.script == SCRIPT_UNREPLICATED) enter_script(SCRIPT_REPLICATED);
    if (divergence.stream == STREAM_INTACT) return;
    divergence.next_repair_us = kw_server_clock_us() + REPAIR_INTERVAL_US;
    enter_stream(STREAM_INTACT);
}

void kw_divergence_on_loading(uint64_t phase) {
    if (phase == RM_LOADING_ENDED && divergence.load == LOAD_COPY) on_copied();
    if (divergence.load == LOAD_REPLAY) (void)take_new_errors();

    divergence.load = LOAD_OTHER;
    if (phase == RM_LOADING_FROM_AOF && kw_server_info_is_valkey()) divergence.load = LOAD_REPLAY;
    if (phase == RM_LOADING_FROM_PRIMARY) divergence.load = LOAD_COPY;
}

/* Returns the major and minor version as one number. */
static int own_release(void) {
    return rm.GetServerVersion() >> 8;
}

int kw_divergence_newest_source(void) {
    return kw_server_clock_us() < divergence.next_repair_us ? 0 : own_release();
}

bool kw_divergence_may_copy(struct kw_text newest_source) {
    uint64_t newest;
    if (!kw_text_to_number(newest_source, UINT16_MAX, &newest)) return false;
    return own_release() <= (int)newest;
}
