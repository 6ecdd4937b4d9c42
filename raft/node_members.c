/*
 * Membership changes run one at a time, each as a state machine over libraft operations:
 *   add       ADDING (spare) -> PROMOTING (voter); if it cannot catch up: UNDOING, then KW_ETIMEOUT
 *   remove    a voter: DEMOTING (standby) -> NOTIFYING -> REMOVING; nonvoters and this node: REMOVING
 *   transfer  TRANSFERRING
 * A removed node receives no more entries, so it would never learn of its removal. It is therefore demoted first.
 * NOTIFYING waits until it has that entry and heartbeats have carried the commit index, or until its process exits.
 *
 * If leadership is lost, the outcome is in doubt, and repeating the call resumes the change. libraft can also reject a
 * step.
 */
#include <string.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/node_internal.h"

enum { NOTIFY_POLL_MS = 20, NOTIFY_MAX_MS = 2000, NOTIFY_HEARTBEATS = 4 };

static void on_change(struct raft_change *request, int status);

static void finish(struct kw_raft_node *node, int code) {
    struct kw_change *change = &node->change;
    kw_raft_node_done *done = change->done;
    uv_timer_stop(&change->timer);
    change->step = KW_CHANGE_NONE;
    change->done = NULL;
    kw_log(KW_LOG_NOTICE, "raft: Membership change for node %llu finished: %s.", (unsigned long long)change->id,
           code ? kw_error_text(code) : "success");
    kw_raft_node_call(node, done, change->ctx, code, NULL);
}

static int translate_error(int raft_code) {
    switch (raft_code) {
    case 0: return 0;
    case RAFT_NOTLEADER: return KW_ENOTLEADER;
    case RAFT_BADID:
    case RAFT_BADROLE:
    case RAFT_NOTFOUND:
    case RAFT_DUPLICATEID:
    case RAFT_DUPLICATEADDRESS: return KW_EINVALID;
    case RAFT_LEADERSHIPLOST:
    case RAFT_SHUTDOWN: return KW_EINDOUBT;
    case RAFT_NOCONNECTION: return KW_ETIMEOUT;
    default: return KW_ELIMIT; /* CANTCHANGE, NOSPACE, NOMEM: may be temporary */
    }
}

/* libraft keeps a pointer to a request that it rejected. */
static void forget_request(struct kw_raft_node *node) {
    if (node->raft.legacy.change == &node->change.request) node->raft.legacy.change = NULL;
}

static int assign(struct kw_raft_node *node, enum kw_change_step step, int role) {
    struct kw_change *change = &node->change;
    change->step = step;
    int code = raft_assign(&node->raft, &change->request, change->id, role, on_change);
    if (code) forget_request(node);
    return translate_error(code);
}

static int remove_server(struct kw_raft_node *node, enum kw_change_step step) {
    struct kw_change *change = &node->change;
    change->step = step;
    return translate_error(raft_remove(&node->raft, &change->request, change->id, on_change));
}

static void on_notify_timer(uv_timer_t *timer) {
    struct kw_raft_node *node = timer->data;
    struct kw_change *change = &node->change;
    raft_index match = 0;
    uint64_t now = kw_clock_ms();
    if (change->step != KW_CHANGE_NOTIFYING || node->closing) return;
    if (!kw_raft_node_is_leader(node)) {
        finish(node, KW_EINDOUBT);
        return;
    }
    raft_match_index(&node->raft, change->id, &match);
    if (match < change->index && now < change->until_ms) return;
    if (match >= change->index && change->index > 0) {
        uint64_t notified_ms = now + (uint64_t)NOTIFY_HEARTBEATS * node->options.heartbeat_ms;
        change->index = 0;
        if (notified_ms < change->until_ms) change->until_ms = notified_ms;
    }
    if (now < change->until_ms) return;
    uv_timer_stop(timer);
    int code = remove_server(node, KW_CHANGE_REMOVING);
    if (code) finish(node, code == KW_ENOTLEADER ? KW_EINDOUBT : code);
}

static void start_notifying(struct kw_raft_node *node) {
    struct kw_change *change = &node->change;
    change->step = KW_CHANGE_NOTIFYING;
    change->index = node->raft.configuration_committed_index;
    change->until_ms = kw_clock_ms() + NOTIFY_MAX_MS;
    uv_timer_start(&change->timer, on_notify_timer, NOTIFY_POLL_MS, NOTIFY_POLL_MS);
}

void kw_raft_node_members_on_peer_gone(struct kw_raft_node *node, uint64_t id) {
    if (node->change.step == KW_CHANGE_NOTIFYING && node->change.id == id) node->change.until_ms = 0;
}

/* Advances the change after a successful step. */
static int advance(struct kw_raft_node *node) {
    switch (node->change.step) {
    case KW_CHANGE_ADDING: return assign(node, KW_CHANGE_PROMOTING, RAFT_VOTER);
    case KW_CHANGE_DEMOTING: start_notifying(node); return 0;
    case KW_CHANGE_UNDOING: finish(node, KW_ETIMEOUT); return 0;
    default: finish(node, 0); return 0;
    }
}

static void on_change(struct raft_change *request, int status) {
    struct kw_change *change = KW_CONTAINER_OF(request, struct kw_change, request);
    struct kw_raft_node *node = KW_CONTAINER_OF(change, struct kw_raft_node, change);
    if (change->step == KW_CHANGE_NONE) return; /* already aborted */
    int code = node->closing ? KW_ECLOSED : translate_error(status);
    if (code == 0)
        code = advance(node);
    else if (code == KW_ETIMEOUT && change->step == KW_CHANGE_PROMOTING)
        code = remove_server(node, KW_CHANGE_UNDOING);
    /* An earlier step may have committed. */
    if (code) finish(node, code == KW_ENOTLEADER ? KW_EINDOUBT : code);
}

/* libraft never calls back for a promotion whose entry it failed to submit. */
void kw_raft_node_members_check_change(struct kw_raft_node *node) {
    struct kw_change *change = &node->change;
    struct raft *raft = &node->raft;
    if (change->step != KW_CHANGE_PROMOTING || raft->legacy.change != &change->request || !kw_raft_node_is_leader(node))
        return;
    if (raft->leader_state.promotee_id != 0 || raft->configuration_uncommitted_index != 0) return;
    forget_request(node);
    int code = remove_server(node, KW_CHANGE_UNDOING);
    if (code) finish(node, code);
}

static int change_begin(struct kw_raft_node *node, uint64_t id, kw_raft_node_done *done, void *ctx) {
    if (!kw_raft_node_is_leader(node)) return KW_ENOTLEADER;
    if (node->change.step != KW_CHANGE_NONE || kw_raft_node_is_transferring(node)) return KW_ELIMIT;
    if (node->raft.configuration_uncommitted_index != 0) return KW_ELIMIT;
    node->change.id = id;
    node->change.done = done;
    node->change.ctx = ctx;
    return 0;
}

/* Resets the change if its first step failed. Returns `code`. */
static int reset_on_error(struct kw_raft_node *node, int code) {
    if (code) {
        node->change.step = KW_CHANGE_NONE;
        node->change.done = NULL;
    }
    return code;
}

int kw_raft_node_members_add(struct kw_raft_node *node, const struct kw_raft_peer *peer, kw_raft_node_done *done,
                             void *ctx) {
    char address[KW_RAFT_ADDRESS_SIZE];
    const struct raft_configuration *conf = &node->raft.configuration;
    int code = change_begin(node, peer->id, done, ctx);
    if (code) return code;
    kw_raft_address_print(&peer->address, address);
    const struct raft_server *known = kw_raft_transport_find_server(conf, peer->id);
    /* A spare was left by an addition that was cut off. */
    if (known && known->role == RAFT_SPARE && strcmp(known->address, address) == 0) {
        return reset_on_error(node, assign(node, KW_CHANGE_PROMOTING, RAFT_VOTER));
    }
    if (known || conf->n >= KW_RAFT_PEERS_MAX || peer->id == 0) return reset_on_error(node, KW_EINVALID);
    node->change.step = KW_CHANGE_ADDING;
    return reset_on_error(node,
                          translate_error(raft_add(&node->raft, &node->change.request, peer->id, address, on_change)));
}

int kw_raft_node_members_remove(struct kw_raft_node *node, uint64_t id, kw_raft_node_done *done, void *ctx) {
    const struct raft_configuration *conf = &node->raft.configuration;
    int code = change_begin(node, id, done, ctx);
    if (code) return code;
    const struct raft_server *server = kw_raft_transport_find_server(conf, id);
    if (!server) return reset_on_error(node, KW_EINVALID);
    bool voter = server->role == RAFT_VOTER;
    if (voter && kw_raft_node_voters(node) == 1) return reset_on_error(node, KW_EINVALID);
    if (voter && id != node->options.id) return reset_on_error(node, assign(node, KW_CHANGE_DEMOTING, RAFT_STANDBY));
    return reset_on_error(node, remove_server(node, KW_CHANGE_REMOVING));
}

static void on_transfer(struct raft_transfer *transfer) {
    struct kw_change *change = KW_CONTAINER_OF(transfer, struct kw_change, transfer);
    struct kw_raft_node *node = KW_CONTAINER_OF(change, struct kw_raft_node, change);
    if (node->closing)
        finish(node, KW_ECLOSED);
    else
        finish(node, node->raft.state == RAFT_LEADER ? KW_ETIMEOUT : 0);
}

/* Returns 0 if there is no other voter. Under load, libraft would choose the last one, even if it is down. */
static uint64_t most_current_voter(const struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    uint64_t best = 0;
    raft_index best_match = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *server = &conf->servers[i];
        raft_index match = 0;
        if (server->role != RAFT_VOTER || server->id == node->options.id) continue;
        if (raft_match_index(&node->raft, server->id, &match) != 0 || (best != 0 && match <= best_match)) continue;
        best = server->id;
        best_match = match;
    }
    return best;
}

int kw_raft_node_members_transfer_leadership(struct kw_raft_node *node, uint64_t id, kw_raft_node_done *done,
                                             void *ctx) {
    int code = change_begin(node, id, done, ctx);
    if (code) return code;
    node->change.step = KW_CHANGE_TRANSFERRING;
    if (id == 0) id = most_current_voter(node);
    return reset_on_error(node, translate_error(raft_transfer(&node->raft, &node->change.transfer, id, on_transfer)));
}
