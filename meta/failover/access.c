/*
 * Decides what the service may do, given the access that the Redis nodes grant it (node_access.h), and
 * describes what is missing.
 *
 * A shard is "delegated" if one of its nodes denies a command that a safe failover needs. The service then starts no
 * automatic failover there, and enables Redis Cluster's own failover on the nodes that allow it.
 */
#include <string.h>

#include "base/clock.h"
#include "base/warning.h"
#include "meta/failover/internal.h"

enum {
    LOG_GRACE_MS = 1000,
    VOTE_OVERDUE_MS = 10000, /* followers vote four times per second */
};

static bool is_down(const struct kw_probe *probe) {
    return probe->health == KW_HEALTH_UNRESPONSIVE || probe->health == KW_HEALTH_GONE;
}

/* ---- delegation */

/* Settings that were applied before CONFIG was revoked stay in effect until the node restarts. */
static unsigned not_needed(const struct kw_failover *failover, const struct kw_probe *probe) {
    return kw_maintenance_settings_are_applied(failover->maintenance, probe) ? KW_CAN_CONFIGURE : 0;
}

static bool prevents_failover(const struct kw_failover *failover, unsigned node) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, node);
    if (!probe || !probe->access.denied) return false;

    bool is_absent_replica = is_down(probe) && !failover->map->nodes[node].primary;
    if (is_absent_replica) return false;
    return kw_node_access_denies(&probe->access, KW_CAN_FAIL_OVER & ~not_needed(failover, probe));
}

void kw_failover_access_mark_delegated(struct kw_failover *failover) {
    const struct kw_map *map = failover->map;
    for (unsigned i = 0; i < map->node_count; i++) failover->node_states[i].delegated = false;
    for (unsigned i = 0; i < map->node_count; i++) {
        int primary = map->nodes[i].primary_index;
        if (primary >= 0 && prevents_failover(failover, i)) failover->node_states[primary].delegated = true;
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        int primary = map->nodes[i].primary_index;
        if (primary >= 0) failover->node_states[i].delegated = failover->node_states[primary].delegated;
    }
}

enum kw_failover_mode kw_failover_access_wanted_mode(void *ctx, const struct kw_probe *probe) {
    const struct kw_failover *failover = ctx;
    int node = kw_map_find(failover->map, probe->id);
    if (node < 0 || probe->access_pending) return KW_FAILOVER_UNDECIDED;
    if (kw_node_access_denies(&probe->access, KW_CAN_CONFIGURE)) return KW_FAILOVER_UNDECIDED;

    bool is_delegated = failover->node_states[node].delegated || prevents_failover(failover, (unsigned)node);
    if (!is_delegated) return KW_FAILOVER_BY_KEYWAY;

    /* Redis Cluster could elect one replica while the running failover promotes another. Both would take writes. */
    if (failover->op_version) return KW_FAILOVER_UNDECIDED;
    return KW_FAILOVER_BY_REDIS;
}

static bool withholds_info(const struct kw_probe *probe) {
    if (probe->info_ms) return false;
    return probe->access.login_error[0] || kw_node_access_denies(&probe->access, KW_CAN_MONITOR);
}

void kw_failover_access_restrict(const struct kw_failover *failover, unsigned index, struct kw_failover_node *node) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    if (!probe || failover->map->nodes[index].primary) return;

    /* The planner waits for INFO from a replica that is up, and this one will not provide it. */
    if (node->health == KW_HEALTH_UP && withholds_info(probe)) node->health = KW_HEALTH_UNKNOWN;

    bool is_forced = kw_failover_has_reason(failover, KW_FAILOVER_FORCED);
    node->needs_module = !is_forced;

    /* An operator may fail over a delegated shard, if the replica allows its own promotion. */
    bool is_manual = is_forced || kw_failover_has_reason(failover, KW_FAILOVER_PLANNED);
    if (is_manual) {
        node->restricted = kw_node_access_denies(&probe->access, KW_CAN_PROMOTE);
    } else {
        node->restricted = failover->node_states[index].delegated;
    }
}

/* ---- descriptions */

static void print_node(struct kw_str *out, const struct kw_probe *probe) {
    kw_str_printf(out, strchr(probe->host, ':') ? "Redis node [%s]:%u" : "Redis node %s:%u", probe->host, probe->port);
}

static void print_denial(struct kw_str *out, const struct kw_probe *probe, unsigned capabilities) {
    print_node(out, probe);
    kw_str_append_text(out, " denies ");
    kw_node_access_print_denied(out, &probe->access, capabilities);
}

static bool find_obstacle_at(const struct kw_failover *failover, unsigned index, unsigned capabilities,
                             struct kw_str *out) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    if (!probe || is_down(probe)) return false;

    if (probe->access.login_error[0] && !probe->info_ms) {
        print_node(out, probe);
        kw_str_printf(out, " rejects the metadata service (%s)", probe->access.login_error);
        return true;
    }
    if (kw_node_access_denies(&probe->access, capabilities & ~not_needed(failover, probe))) {
        print_denial(out, probe, capabilities);
        return true;
    }
    return false;
}

bool kw_failover_access_find_obstacle(const struct kw_failover *failover, const char *id, unsigned capabilities,
                                      struct kw_str *out) {
    if (!failover) return false;
    if (id) {
        int index = kw_map_find(failover->map, id);
        if (index < 0) return false;
        return find_obstacle_at(failover, (unsigned)index, capabilities, out);
    }

    for (unsigned i = 0; i < failover->map->node_count; i++) {
        if (find_obstacle_at(failover, i, capabilities, out)) return true;
    }
    return false;
}

static bool is_mute(const struct kw_probe *probe) {
    return probe->health == KW_HEALTH_UNRESPONSIVE && probe->never_replied;
}

/* Returns a node that accepts connections but has never replied, if no node at all replies. TLS is the usual cause. */
static const struct kw_probe *find_protocol_mismatch(const struct kw_failover *failover) {
    const struct kw_probe *found = NULL;
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        if (!probe) continue;
        if (probe->health == KW_HEALTH_UP) return NULL;
        if (is_mute(probe)) found = probe;
    }
    return found;
}

bool kw_failover_access_is_down(const struct kw_failover *failover, const char *id) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    return probe && is_down(probe);
}

bool kw_failover_access_is_unavailable(const struct kw_failover *failover, const char *id) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    if (!probe) return false;

    bool is_primary = kw_failover_node_is_primary(failover, kw_map_find(failover->map, id));
    bool is_fenced = probe->info_ms && kw_node_info_is_fenced(&probe->info);
    if (is_primary && is_fenced) return true;

    /* If this metadata node speaks the wrong protocol, the node may well be serving its clients. */
    if (is_mute(probe)) return !find_protocol_mismatch(failover);
    if (is_down(probe)) return true;
    return probe->info_ms && probe->info.loading;
}

bool kw_failover_access_is_outage(const struct kw_failover *failover, const char *id) {
    return kw_failover_access_is_unavailable(failover, id) && !kw_failover_node_probe(failover, id)->busy;
}

/* The access problems of one metadata node. */
struct survey {
    const struct kw_probe *rejecting, *denying, *misconfigured; /* the first node of each kind */
    unsigned rejections, denials, down;
};

static struct survey take_survey(const struct kw_failover *failover) {
    struct survey survey = {0};
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        if (!probe) continue;
        if (is_down(probe)) {
            survey.down++;
        } else if (probe->access.login_error[0]) {
            if (!survey.rejecting) survey.rejecting = probe;
            survey.rejections++;
        } else if (kw_node_access_denies(&probe->access, KW_CAN_FAIL_OVER)) {
            if (!survey.denying) survey.denying = probe;
            survey.denials++;
        } else if (kw_maintenance_problem_exists(failover->maintenance, probe->id, KW_PROBLEM_MANAGED_SETTINGS)) {
            survey.misconfigured = probe;
        }
    }
    return survey;
}

unsigned kw_failover_access_describe(const struct kw_failover *failover, struct kw_str *out) {
    struct survey survey = take_survey(failover);
    if (survey.rejecting) {
        kw_str_append_text(out, "cannot log in to ");
        print_node(out, survey.rejecting);
        if (survey.rejections > 1) kw_str_printf(out, " and %u more", survey.rejections - 1);
        kw_str_printf(out,
                      " (%s). Automatic failover is at risk, because this metadata node cannot perform one. Check its "
                      "'cluster-username', 'cluster-password' and TLS settings.",
                      survey.rejecting->access.login_error);
    } else if (survey.denying) {
        kw_str_printf(out, "lacks permissions on %u Redis node%s: ", survey.denials, survey.denials == 1 ? "" : "s");
        print_denial(out, survey.denying, KW_CAN_FAIL_OVER);
        kw_str_append_text(out,
                           ". Keyway cannot guarantee automatic failover for the affected shards, and leaves it to "
                           "Redis Cluster where it can. Allow these commands for 'cluster-username', and do not "
                           "rename them.");
    } else if (survey.misconfigured) {
        kw_str_append_text(out, "cannot set 'cluster-replica-no-failover' on ");
        print_node(out, survey.misconfigured);
        kw_str_append_text(out,
                           ". Keyway and Redis Cluster may both promote a replica. Check the metadata node's log.");
    } else if (survey.down > 0 && survey.down == failover->map->node_count) {
        kw_str_printf(out, "gets no reply from any Redis node. It cannot perform a failover. Check %s.",
                      find_protocol_mismatch(failover) ? "that its 'tls-cluster' setting matches the Redis nodes"
                                                       : "that the nodes are running and reachable from its host");
    }
    return survey.rejections + survey.denials;
}

void kw_failover_access_log(const struct kw_failover *failover) {
    struct kw_str text = {0};
    if (kw_failover_access_describe(failover, &text) > 0) {
        kw_warning_ongoing("Redis access", LOG_GRACE_MS, "Failover is impaired: this node %s", text.data);
    } else {
        kw_warning_clear("Redis access");
    }
    kw_str_deinit(&text);
}

/* Appends what the leader knows to be wrong with a follower. A follower that is down is reported elsewhere. */
static void describe_follower(const struct kw_failover *failover, const struct kw_raft_node_member *member,
                              struct kw_str *out) {
    if (!member->voter || member->level == 0) return;

    const struct kw_vote *vote = kw_votes_find(&failover->votes, member->peer.id);
    bool has_voted = vote && vote->at_ms >= failover->leader_since_ms;
    uint64_t silent_since_ms = has_voted ? vote->at_ms : failover->leader_since_ms;
    if (kw_clock_ms() - silent_since_ms >= VOTE_OVERDUE_MS) {
        kw_str_append_text(out, "is not reporting to the leader, so it does not count toward the majority that a "
                                "failover needs. Check that it can reach the leader's client port.");
    } else if (has_voted && vote->problem.len) {
        kw_str_append(out, vote->problem.data, vote->problem.len);
    }
}

unsigned kw_failover_access_problems(const struct kw_failover *failover, struct kw_str *out) {
    struct kw_raft_node_stats stats;
    unsigned count = 0;
    if (!failover || !failover->prober) return 0;
    kw_raft_node_stats(failover->options.raft_node, &stats);
    for (unsigned i = 0; i < stats.member_count; i++) {
        struct kw_str text = {0};
        kw_str_printf(&text, "Metadata node %llu ", (unsigned long long)stats.members[i].peer.id);
        size_t subject_len = text.len;
        if (stats.members[i].peer.id == stats.id) {
            kw_failover_access_describe(failover, &text);
        } else if (failover->is_leader) {
            describe_follower(failover, &stats.members[i], &text);
        }

        bool has_problem = text.len > subject_len;
        if (has_problem) {
            count++;
            if (out) kw_str_resp_text(out, text.data);
        }
        kw_str_deinit(&text);
    }
    return count;
}
