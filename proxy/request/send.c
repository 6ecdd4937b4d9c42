/*
 * On the fast path, a request is sent as soon as it is parsed. This requires that its client has nothing parked and
 * that no route has changed while requests were in flight, so all requests for a slot share one link. Otherwise it is
 * parked, and a pass over pipeline->active at the end of the loop iteration sends it in order.
 */
#include "proxy/request/send.h"

#include <stdio.h>
#include <string.h>

#include "base/dialect.h"
#include "base/error.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "cluster/txn/shortcuts.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/features.h"
#include "proxy/core/outage.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable.h"
#include "proxy/request/lock_retry.h"
#include "proxy/request/order.h"
#include "proxy/request/private_link.h"
#include "proxy/request/redirect.h"
#include "proxy/request/reply_queue.h"
#include "proxy/request/route.h"
#include "proxy/request/routing_table.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/script_preload.h"

enum { NODE_RETRY_US = 10 * 1000, BACKOFF_MIN_MS = 5, BACKOFF_MAX_MS = 100, RECENT_TIMEOUT_MS = 1000 };

/*
 * Numbers a request that has just become active. Returns false if the client has no other active request for its slot.
 * Another client's request can cause a false positive, which is harmless.
 */
static KW_INLINE bool note_arrival(struct kw_worker *worker, struct kw_pipeline *pipeline, struct kw_request *req) {
    uint32_t *last = &worker->dispatch.last_arrival[req->slot + 1];
    uint32_t previous = *last, arrival = ++worker->dispatch.arrivals;
    *last = req->arrival = arrival;
    return req->active_prev && arrival - previous <= arrival - pipeline->active_head->arrival;
}

/*
 * Once a migration starts, a node may reject a multi-key command (TRYAGAIN) but run a later one. So later requests for
 * the slot wait for its reply, unless both are reads, and are then bundled. All others stay pipelined.
 */
static KW_NOINLINE bool held_by_multikey(const struct kw_pipeline *pipeline, const struct kw_request *req) {
    if (req->slot < 0) return false;
    /* Fast path: a command with 10,000 keys may have as many parts, and each one checks this. */
    const struct kw_slot_use *use = &pipeline->worker->dispatch.multikey[req->slot];
    unsigned own = (req->flags & KW_REQF_MULTIKEY) != 0;
    if ((req->flags & KW_REQF_READONLY ? use->writes : use->all - own) == 0) return false;
    for (const struct kw_request *at = pipeline->active_head; at && at != req; at = at->active_next) {
        bool both_read = at->flags & req->flags & KW_REQF_READONLY;
        if (at->flags & KW_REQF_MULTIKEY && at->slot == req->slot && !both_read) return true;
    }
    return false;
}

static KW_INLINE bool can_send_now(struct kw_worker *worker, struct kw_pipeline *pipeline,
                                   const struct kw_request *req) {
    if (pipeline->active_head == req) {
        pipeline->route_seq = worker->routes.seq;
        if (KW_LIKELY(!(req->flags & (KW_REQF_EXCLUSIVE | KW_REQF_MULTIKEY)))) return true;
        return !(req->flags & KW_REQF_EXCLUSIVE) && !pipeline->bundle_credits && !kw_request_wants_bundle(req);
    }
    if (pipeline->parked > 0 || pipeline->route_seq != worker->routes.seq || (req->flags & KW_REQF_EXCLUSIVE))
        return false;
    if (KW_UNLIKELY(pipeline->multikey > 0) && (kw_request_wants_bundle(req) || held_by_multikey(pipeline, req)))
        return false;
    if (KW_UNLIKELY(kw_request_is_message(req)) && pipeline->writes > 0) return false;
    return KW_LIKELY(!worker->routes.any_open) || req->slot < 0 ||
           !kw_routing_table_is_open(worker, (unsigned)req->slot);
}

static KW_NOINLINE void fail_out_of_memory(struct kw_worker *worker, struct kw_request *req) {
    kw_request_reply_error(worker, req, "ERR out of memory");
    kw_reply_queue_complete_active(worker, req);
}

/* Sets an error that explains why no node was available in time. */
static void reply_unavailable(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    if (!worker->topology && worker->server->stranded) {
        kw_request_reply_error(
            worker, req,
            "CLUSTERDOWN No address in 'cluster-nodes' is a Redis Cluster node. See the keyway-proxy log.");
    } else if (!worker->topology) {
        kw_request_reply_error(worker, req, "CLUSTERDOWN No cluster node has responded yet");
    } else if (!node) {
        kw_request_reply_error(worker, req,
                               "CLUSTERDOWN No shard has a serving primary. Run `keyway-cli status` for details. The "
                               "command did not run.");
    } else if (kw_lock_retry_is_recent(node)) {
        kw_lock_retry_reply_timeout(node, req);
    } else if (node->busy.since_us) {
        kw_request_reply_error(worker, req, "%s", node->busy.text);
    } else {
        kw_request_reply_error(worker, req,
                               "CLUSTERDOWN Node %s did not become available within 'request-timeout' (%s).%s",
                               node->addr, node->last_error[0] ? node->last_error : "no response",
                               req->flags & KW_REQF_IN_DOUBT ? "" : " The command did not run.");
    }
}

static KW_NOINLINE void expire_request(struct kw_worker *worker, struct kw_request *req) {
    KW_ASSERT(req->state != KW_REQ_INFLIGHT);
    if (req->flags & KW_REQF_IN_DOUBT && !(req->flags & KW_REQF_READONLY)) {
        kw_request_reply_error(worker, req,
                               "INDOUBT The node was lost while the command was blocked, and no replacement became "
                               "available within 'request-timeout'. The command may or may not have run.");
    } else if (kw_route_reply_outage(worker, req) ||
               (req->flags & KW_REQF_DURABLE && kw_durable_reply_noreplicas(worker, req))) {
        /* The missing primary or replicas explain more than any earlier rejection. */
    } else if (req->reply.bytes == 0) {
        reply_unavailable(worker, req);
    }
    req->pipeline->last_timeout_ms = kw_worker_mark_ms(worker);
    kw_outage_note_timeout(worker->server);
    if (req->flags & KW_REQF_STREAMED) kw_private_link_upload_cancel(req);
    kw_reply_queue_complete_active(worker, req);
}

/*
 * Returns true if a new request has already spent request-timeout queued after others for a dead node. A node is dead
 * if its link was unresponsive all that time, or if it has no link and earlier requests just timed out. A node that is
 * working through a long pipeline never counts as dead.
 */
static KW_NOINLINE bool timed_out_in_backlog(const struct kw_pipeline *pipeline, const struct kw_link *link) {
    struct kw_worker *worker = pipeline->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    uint64_t timeout_us = kw_request_timeout_us(worker);
    if (now_us - worker->clock.received_us < timeout_us) return false;
    if (link && link->last_read_us) return link->head && kw_link_stalled_us(link, now_us) >= timeout_us;
    return pipeline->last_timeout_ms && kw_worker_now_ms(worker) - pipeline->last_timeout_ms < RECENT_TIMEOUT_MS;
}

/* Returns true if a request that a lock could reorder has to go through a pass, which knows what is before it. */
static bool held_by_locks(struct kw_pipeline *pipeline, const struct kw_link *link, const struct kw_request *req,
                          bool follows) {
    if (!(req->flags & KW_REQF_ANY_SLOT)) return follows && req->slot >= 0 && !kw_lock_retry_may_follow(link, req);
    if (!kw_lock_retry_may_reorder(link, req)) return false;
    /* FLUSHALL can be rejected too, so later requests must also go through a pass. */
    if (req->cmd->flags & KW_CMD_WRITE) pipeline->route_seq = pipeline->worker->routes.seq - 1;
    return pipeline->active_head->parent != req->parent;
}

/* Returns true if a new request needs nothing from lock_retry.h: it is one command, and no lock can reorder it. */
static KW_INLINE bool ignores_locks(const struct kw_link *link, const struct kw_request *req, bool follows) {
    if (req->slot < 0 || req->skip_total) return false;
    return KW_LIKELY(!follows) || (!(req->flags & KW_REQF_UNBOUNDED) && !kw_lock_retry_may_reorder(link, req));
}

/* Sends a request that key locks may affect. Returns false if it has to go through a pass instead. */
static KW_NOINLINE bool send_around_locks(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len,
                                          bool follows) {
    if (held_by_locks(req->pipeline, link, req, follows)) return false;
    kw_request_set_state(req, KW_REQ_INFLIGHT);
    if (kw_lock_retry_send(link, req, bytes, len, follows && req->slot >= 0)) fail_out_of_memory(link->worker, req);
    return true;
}

static KW_NOINLINE void park_new(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len) {
    struct kw_worker *worker = pipeline->worker;
    if (req->flags & KW_REQF_DURABLE && kw_durable_must_reject(worker, req)) {
        expire_request(worker, req);
        return;
    }
    if (req->flags & KW_REQF_ANY_SLOT && req->cmd->flags & KW_CMD_WRITE) pipeline->route_seq = worker->routes.seq - 1;
    if (bytes && kw_request_copy_frame(worker, req, bytes, len)) {
        fail_out_of_memory(worker, req);
        return;
    }
    kw_active_list_park(req, 0);
}

KW_INLINE void kw_request_send_inline(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes,
                                      size_t len) {
    struct kw_worker *worker = pipeline->worker;
    kw_active_list_append(pipeline, req);
    bool follows = note_arrival(worker, pipeline, req);
    struct kw_link *prefer = KW_UNLIKELY(kw_durable_is_active(worker)) ? kw_durable_begin(pipeline, req) : NULL;
    if (KW_LIKELY(can_send_now(worker, pipeline, req))) {
        struct kw_link *link = kw_route_link(worker, req, prefer);
        if (KW_UNLIKELY(worker->clock.received_us != worker->clock.now_us) && timed_out_in_backlog(pipeline, link)) {
            expire_request(worker, req);
            return;
        }
        if (KW_LIKELY(link && ignores_locks(link, req, follows))) {
            kw_request_set_state(req, KW_REQ_INFLIGHT);
            if (KW_UNLIKELY(kw_link_send(link, req, bytes, len))) fail_out_of_memory(worker, req);
            return;
        }
        if (link && send_around_locks(link, req, bytes, len, follows)) return;
    }
    park_new(pipeline, req, bytes, len);
}

KW_NOINLINE void kw_request_send(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len) {
    kw_request_send_inline(pipeline, req, bytes, len);
}

/* ---- Bundles */

/*
 * Keeps multi-key commands pipelined. During a slot migration, a node may reject one (TRYAGAIN) but run the next. So
 * the requests for a slot are sent as a bundle, in which no member runs after one that the node has rejected.
 *
 * A bundle is normally a chain, which the module enforces (module/filter/bundle.h). Without that, it needs MULTI.
 *
 * A script fails halfway if it touches a missing key in a migrating slot. Such a script (KW_GUARD_WANTED) is always
 * bundled, so that the node rejects it there, and it waits for the migration to finish. Worker thread only.
 */

enum {
    MAX_MEMBERS = 64,
    MAX_LOOKAHEAD = 4 * MAX_MEMBERS, /* how many requests to scan for members */
    MAX_BYTES = 16 * 1024,           /* what a node reads from one client at a time */
    BUNDLE_CREDITS = 8,              /* unsuccessful waits before a client stops batching */
};

/* Excludes commands that need special handling, were already rejected, or are subject to the script time limit. */
static bool can_bundle(const struct kw_request *req) {
    const uint32_t alone = KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE | KW_REQF_STREAMED | KW_REQF_ADMIN | KW_REQF_DURABLE |
                           KW_REQF_WATCH | KW_REQF_PUBLISH | KW_REQF_RUN;
    const struct kw_worker *worker = req->pipeline->worker;
    if (!kw_shortcuts_allow(KW_SHORTCUT_BUNDLES)) return false;
    if (req->flags & alone || req->skip_total || req->parent || req->target || req->attempts) return false;
    if (req->wrapped_script) return false; /* it can take locks, which the rest of a MULTI would ignore */
    if (req->flags & KW_REQF_SCRIPT && kw_server_limits(worker->server)->script_kill_us) return false;
    return req->cmd->origin != KW_COMMAND_LEARNED && !(req->cmd->flags & KW_CMD_NO_MULTI);
}

/* Returns true if the request needs a guard and can be sent with one. */
static bool needs_guard(const struct kw_request *req) {
    return req->guard == KW_GUARD_WANTED && !req->target;
}

/* Collects the requests that can be bundled, in order, starting with `first`. */
static unsigned collect(struct kw_request *first, struct kw_request *members[MAX_MEMBERS]) {
    unsigned count = 0, seen = 0;
    size_t bytes = 0;
    for (struct kw_request *req = first; req && count < MAX_MEMBERS && seen++ < MAX_LOOKAHEAD; req = req->active_next) {
        if (req->flags & (KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE) || req->is_txn) break; /* it has other slots too */
        if (req->slot != first->slot) continue;
        bytes += kw_frame_bytes(&req->frame);
        if (req->state != KW_REQ_PARKED || req->overtaken || bytes > MAX_BYTES || !can_bundle(req)) break;
        members[count++] = req;
    }
    return count;
}

/* Sends what the members need, such as SCRIPT LOAD, which must not come between them. Returns 0 or KW_ENOMEM. */
static int prepare_members(struct kw_link *link, struct kw_request *const *members, unsigned count) {
    KW_ASSERT(count > 0 && count <= MAX_MEMBERS);
    for (unsigned i = 0; i < count; i++) {
        if (members[i]->flags & KW_REQF_RUNS_SCRIPTS) kw_script_preload_prepare(link, members[i], NULL, 0);
    }
    link->repeated++; /* some members may have waited a long time */
    return kw_link_set_no_touch(link, members[0]->pipeline->no_touch);
}

/* Sends one prepared member, with `tag` unless that is NULL. Returns 0, or KW_ENOMEM and leaves it parked. */
static int send_member(struct kw_link *link, struct kw_request *req, const struct kw_arg *tag) {
    if (kw_link_is_closing(link)) return KW_ENOMEM;
    uint32_t calls = req->flags & KW_REQF_RUNS_SCRIPTS;
    bool asking = req->asking; /* ASKING precedes MULTI too */
    kw_active_list_unpark(req);
    req->asking = false;
    req->flags &= ~calls;
    int err = tag ? kw_link_send_prefixed(link, req, NULL, 0, tag) : kw_link_send(link, req, NULL, 0);
    req->flags |= calls;
    req->asking = asking;
    if (err) kw_active_list_park(req, 0);
    return err;
}

/* The replies arrive together. Splits the time evenly, so that fast scripts do not look slow. */
static void share_time(struct kw_link *link, const struct kw_request *opener) {
    KW_ASSERT(opener->part_index > 0);
    uint64_t now_us = kw_worker_now_us(link->worker), share_us = (now_us - opener->sent_us) / opener->part_index;
    struct kw_request *req = link->head;
    for (uint32_t i = 0; i < opener->part_index; i++, req = req->link_next) req->sent_us = now_us - share_us;
}

/* ---- Bundles as chains */

/*
 *   KW.BUNDLE, KW.CHAIN:<slot>:<id> command, KW.CHAIN:<slot>:<id> command ...        :<id> reply reply ...
 *
 * The members are ordinary commands, so the node serves blocked clients between them. It rejects them as a lock does.
 */

static void on_chain_opened(struct kw_link *link, struct kw_request *opener, const char *text, size_t len) {
    kw_key_locks_note_bundle(link, text, len);
    if (opener->part_index > 0) share_time(link, opener);
}

static int open_chain(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_chain_opened};
    static const char command[] = "*1\r\n$9\r\nKW.BUNDLE\r\n";
    return kw_link_send_internal(link, &handler, command, sizeof(command) - 1);
}

/* Returns true if the link can carry chains. If that is not known yet, sends an empty one to find out. */
static bool probe_chains(struct kw_link *link) {
    kw_key_locks_identify(link);
    return link->locks.connection_id && !link->locks.refuses_bundles;
}

/* Returns false if nothing was sent. */
static bool send_chain(struct kw_link *link, struct kw_request *const *members, unsigned count) {
    if (prepare_members(link, members, count) || open_chain(link)) return false;
    struct kw_request *opener = link->tail;
    char buffer[KW_ORDER_TAG_MAX];
    struct kw_arg tag = kw_key_locks_chain_tag(link, members[0]->slot, buffer);
    for (unsigned i = 0; i < count; i++) {
        if (send_member(link, members[i], &tag)) {
            kw_link_close(link, "out of memory"); /* this parks the members that were queued */
            return true;
        }
    }
    opener->part_index = count;
    return true;
}

/* ---- Bundles as transactions */

/*
 *   MULTI command command ... EXEC        +OK +QUEUED +QUEUED ... *2 reply reply ...
 *
 * An internal request consumes everything up to the header of EXEC's reply. The commands then get their replies as
 * usual. After a rejection, each is retried alone.
 *
 * A transaction can end with a guard: a command on a key that never exists. In a migrating slot, the node rejects the
 * guard, and thus the transaction.
 *
 * A function that can return the text of a rejection (`needs_bundle`) is always sent in this form. A real rejection
 * then fails the transaction, and an error inside the reply to EXEC is the function's own.
 */

/* What keeps a transaction from running after a rejected one of its bundle. */
enum multi_order {
    MULTI_FIRST,   /* there is none before it */
    MULTI_GUARDED, /* a migration that stops the earlier one also stops its guard; the node must have no locks */
    MULTI_CHAINED, /* its EXEC is a member of a chain, which replaces both the guard and the watch of the locks */
};

static bool command_may_unblock(const struct kw_command *cmd) {
    const uint64_t categories = KW_ACL_LIST | KW_ACL_SORTEDSET | KW_ACL_GEO | KW_ACL_STREAM | KW_ACL_KEYSPACE;
    if (cmd->flags & KW_CMD_READONLY) return false;
    return cmd->acl_categories & categories || cmd->origin == KW_COMMAND_LEARNED;
}

/* Returns true if the request may end the wait of a blocked client. */
static bool may_unblock(const struct kw_request *req) {
    if (!(req->cmd->acl_categories & KW_ACL_SCRIPTING)) return command_may_unblock(req->cmd);
    if (!req->script || !req->script->text.data) return true;
    const struct kw_script_facts *facts = kw_script_get_facts(req->script);
    for (size_t i = 0; i < facts->literal_count; i++) {
        if (command_may_unblock(facts->literals[i].cmd)) return true;
    }
    return facts->flags & (KW_SCRIPT_COMPUTED_CALLS | KW_SCRIPT_HIDDEN_CALLS);
}

/* Returns how many of the first members can share a MULTI, and still have the results of separate commands. */
static unsigned multi_length(struct kw_request *const *members, unsigned count) {
    for (unsigned length = 1; length < count; length++) {
        const struct kw_request *last = members[length - 1];
        /* A blocked worker would not get the job that this member pushes before the next member trims the list. */
        if (may_unblock(last)) return length;
        /* A sliding window that stores TIME would count all calls of one MULTI as a single call. */
        if (last->reads_time && kw_dialect_has(KW_DIALECT_FREEZES_TIME)) return length;
    }
    return count;
}

static int send_guard(struct kw_link *link, int slot) {
    /* Unlike EXISTS, this does not count as a miss. */
    char text[64];
    int len = snprintf(text, sizeof(text), "*3\r\n$6\r\nMEMORY\r\n$5\r\nUSAGE\r\n$13\r\nkeyway:{%.*s}\r\n",
                       (int)KW_SLOT_TAG_LEN, kw_slot_tag((unsigned)slot));
    return kw_link_send_internal(link, NULL, text, (size_t)len);
}

/* Parks a script while its slot migrates. It never runs without the guard, even if that takes all of its time. */
static void wait_for_migration(struct kw_worker *worker, struct kw_request *req) {
    enum { MAX_BACKOFF_US = 10 * 1000 };
    uint64_t waited_us = kw_worker_now_us(worker) - req->start_us;
    kw_request_reply_error(worker, req,
                           "TRYAGAIN Slot %d was still migrating after 'request-timeout'. The script did not run.",
                           req->slot);
    kw_active_list_park(req, waited_us / 4 < MAX_BACKOFF_US ? waited_us / 4 : MAX_BACKOFF_US);
}

static void note_members_ran(struct kw_link *link, const struct kw_request *opener) {
    struct kw_request *req = link->head;
    for (uint32_t i = 0; i < opener->part_index; i++, req = req->link_next) req->lua.has_run = req->lua.needs_bundle;
}

/* Keeps the error that a rejected member gets if it cannot be retried in time or in order. */
static void keep_rejection(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len) {
    if (kw_resp_is_error(text, len, "MOVED") || kw_resp_is_error(text, len, "ASK")) {
        kw_request_reply_error(worker, req, KW_STILL_MIGRATING, req->slot);
    } else {
        kw_request_reply_error(worker, req, "%.*s", (int)kw_resp_line_len(text, len) - 1, text + 1);
    }
}

/*
 * Handles the rejection of a bundle as that of its only member. Returns false if the member must be sent without MULTI.
 * For example, a node above maxmemory queues nothing, but still runs a function that only deletes.
 */
static bool retry_in_bundle(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    keep_rejection(link->worker, req, text, len);
    if (kw_redirect_handle(link, req, text, len)) return true;
    kw_request_clear_reply(link->worker, req);
    req->lua.needs_bundle = false;
    return false;
}

/* `text` starts the reply to EXEC, or is the first error before it. The link's next requests are the members. */
static void on_exec_reply(struct kw_link *link, struct kw_request *opener, const char *text, size_t len) {
    /* EXEC returns nil if the slot's locks have changed since they were watched. */
    bool locked = text[0] == '_' || kw_starts_with(text, len, "*-") || kw_key_locks_is_rejection(text, len);
    if (text[0] == '*' && !locked) {
        share_time(link, opener);
        note_members_ran(link, opener);
        return;
    }
    bool migrating = kw_resp_is_error(text, len, "ASK") || kw_resp_is_error(text, len, "TRYAGAIN");
    for (uint32_t i = 0; i < opener->part_index + (opener->guard != KW_GUARD_NONE); i++) {
        struct kw_request *req = kw_link_pop(link);
        if (!req->pipeline) {
            kw_request_free(link->worker, req); /* the guard, or its client has disconnected */
            continue;
        }
        if (locked && kw_lock_retry_schedule(link, req, text, len)) continue;
        bool is_alone = opener->part_index == 1 && !opener->guard;
        if (is_alone && req->lua.needs_bundle && retry_in_bundle(link, req, text, len)) continue;
        if (req->attempts == 0) req->attempts++;
        if (req->guard && migrating) {
            wait_for_migration(link->worker, req);
            continue;
        }
        if (req->guard) req->guard = KW_GUARD_SKIP_ONCE; /* retry it alone to get the actual redirect */
        if (!locked) keep_rejection(link->worker, req, text, len);
        kw_active_list_park(req, 0);
    }
}

/* Sends MULTI. The returned request represents the bundle in checks for long-running scripts. */
static struct kw_request *open_multi(struct kw_link *link, struct kw_request *const *members, unsigned count,
                                     enum multi_order order) {
    static const struct kw_reply_handler handler = {.reply = on_exec_reply, .opens_bundle = true};
    uint32_t script = 0;
    bool guarded = order == MULTI_GUARDED, watching = false;
    for (unsigned i = 0; i < count; i++) {
        script |= members[i]->flags & KW_REQF_SCRIPT;
        guarded |= order == MULTI_FIRST && needs_guard(members[i]);
    }
    if (prepare_members(link, members, count) || kw_lock_retry_reserve(link, members[0])) return NULL;
    bool needs_watch = order == MULTI_FIRST && kw_lock_retry_may_reorder(link, members[0]);
    if (needs_watch && kw_key_locks_watch(link, members[0]->slot, &watching)) return NULL;
    if (members[0]->flags & KW_REQF_DURABLE && kw_node_history_begin_write(link)) return NULL; /* it can send INFO */
    if (kw_link_send_asking(link, members[0])) return NULL;
    if (kw_link_send_internal(link, &handler, KW_RESP_MULTI, strlen(KW_RESP_MULTI))) return NULL;
    struct kw_request *opener = link->tail;
    opener->flags |= script;
    opener->part_index = count;
    opener->skip = 1 + count + guarded;
    opener->guard = guarded ? KW_GUARD_WANTED : KW_GUARD_NONE;
    if (count == 1) opener->cmd = members[0]->cmd;
    return opener;
}

static int send_exec(struct kw_link *link, int slot, enum multi_order order) {
    if (order != MULTI_CHAINED) return kw_link_send_untracked(link, KW_RESP_EXEC, strlen(KW_RESP_EXEC));
    char buffer[KW_ORDER_TAG_MAX], text[KW_ORDER_TAG_MAX + sizeof(KW_RESP_EXEC)];
    struct kw_arg tag = kw_key_locks_chain_tag(link, slot, buffer);
    int len = snprintf(text, sizeof(text), "*2\r\n%.*s$4\r\nEXEC\r\n", KW_ARG(tag));
    return kw_link_send_untracked(link, text, (size_t)len);
}

/* Returns false if nothing was sent. */
static bool send_multi(struct kw_link *link, struct kw_request *const *members, unsigned count,
                       enum multi_order order) {
    int slot = members[0]->slot;
    struct kw_request *opener = open_multi(link, members, count, order);
    if (!opener) return false;
    unsigned sent = 0;
    while (sent < count && send_member(link, members[sent], NULL) == 0) sent++;
    if (sent < count || (opener->guard && send_guard(link, slot)) || send_exec(link, slot, order)) {
        /* Nothing runs without EXEC. Closing the link parks the members that were sent. */
        kw_link_close(link, "out of memory");
        return true;
    }
    for (unsigned i = 0; i < count; i++) {
        members[i]->link_end = link->enqueued;
        /* The node can reject even a single-key member with its transaction, and run a later command on that key. */
        if (order != MULTI_FIRST) kw_active_list_mark_multikey(members[i]);
    }
    return true;
}

/* Sends the members in as many transactions as they need. Returns false if nothing was sent. */
static bool send_multis(struct kw_link *link, struct kw_request *const *members, unsigned count, bool can_chain) {
    bool is_chain = can_chain && multi_length(members, count) < count;
    if (is_chain && open_chain(link)) return false;
    enum multi_order order = is_chain ? MULTI_CHAINED : MULTI_FIRST;
    unsigned sent = 0;
    do {
        unsigned length = multi_length(members + sent, count - sent);
        if (!send_multi(link, members + sent, length, order)) break;
        if (!is_chain) order = MULTI_GUARDED;
        sent += length;
    } while (sent < count && !kw_link_is_closing(link));
    return sent > 0;
}

/* ---- Choosing a bundle */

static bool can_lead_others(const struct kw_worker *worker, const struct kw_request *req) {
    /* A chain's rejection does not give its cause. Alone, the request gets its redirect, or waits for its lock. */
    if (req->lock.waits > 0) return false;
    return !(req->flags & KW_REQF_READONLY) && !kw_routing_table_is_open(worker, (unsigned)req->slot);
}

/*
 * Sends a parked request together with the later ones for its slot. Returns false, and leaves it parked, if it must be
 * sent alone.
 */
static bool send_bundle(struct kw_link *link, struct kw_request *first) {
    struct kw_request *members[MAX_MEMBERS];
    struct kw_pipeline *pipeline = first->pipeline;
    bool can_batch = first->slot >= 0 && !pipeline->tracking;
    if (!can_batch && !first->lua.needs_bundle) return false;
    unsigned count = can_batch && can_lead_others(link->worker, first) ? collect(first, members) : 0;
    bool can_chain = count >= 2 && probe_chains(link);
    /* Outside a chain, a lock could stop one transaction, but not the next. */
    if (!can_chain && kw_lock_retry_may_reorder(link, first)) count = multi_length(members, count);
    if (count >= 2) {
        pipeline->bundle_credits = BUNDLE_CREDITS;
    } else {
        if (pipeline->bundle_credits > 0) pipeline->bundle_credits--;
        if (!needs_guard(first) && !first->lua.needs_bundle) return false;
        members[0] = first;
        count = 1;
    }
    bool needs_multi = !can_chain;
    for (unsigned i = 0; i < count; i++) {
        members[i]->lock.follows = i > 0;
        needs_multi |= members[i]->lua.needs_bundle;
    }
    return needs_multi ? send_multis(link, members, count, can_chain) : send_chain(link, members, count);
}

/* ---- Passes */

/* Returns true if a parked request only holds its place, while the metadata service or a transaction works on it. */
static bool is_delegated(const struct kw_request *req) {
    return (req->fenced && req->token_query) || req->flags & KW_REQF_ASYNC;
}

/* An upload cannot be mapped again before it is complete, but it must not overtake a request that is withdrawn. */
static bool must_withdraw(const struct kw_pipeline *pipeline, const struct kw_request *req) {
    return req->flags & KW_REQF_STREAMED ? req != pipeline->queue_head : !is_delegated(req);
}

/* Sends a parked request, on `prefer` only if that is set (see order.h). Returns true if it is no longer parked. */
static bool try_send(struct kw_worker *worker, struct kw_request *req, struct kw_link *prefer) {
    KW_ASSERT(req->state == KW_REQ_PARKED);
    if (is_delegated(req)) return false;
    if (req->flags & KW_REQF_EXCLUSIVE) return kw_private_link_start(worker, req);
    struct kw_link *link = kw_route_link(worker, req, prefer);
    if (!link) {
        req->retry_us = kw_worker_now_us(worker) + NODE_RETRY_US;
        return kw_private_link_fail_if_refused(worker, req);
    }
    if (prefer && prefer != link) return false;
    if (prefer && !kw_lock_retry_may_follow(link, req)) return false;
    const uint32_t mask = KW_REQF_MULTIKEY | KW_REQF_READONLY;
    bool bundles = (req->flags & mask) == KW_REQF_MULTIKEY || req->guard;
    if (bundles && !(prefer && kw_lock_retry_may_reorder(link, req)) && send_bundle(link, req)) return true;
    kw_active_list_unpark(req);
    if (req->start_us + 1000 < kw_worker_now_us(worker)) link->repeated++;
    if (kw_lock_retry_send(link, req, NULL, 0, prefer != NULL)) fail_out_of_memory(worker, req);
    return true;
}

/* Backs off exponentially, because a fruitless pass over many requests delays other clients. */
static void schedule_next_pass(struct kw_pipeline *pipeline, bool sent, uint64_t due_us) {
    unsigned backoff_ms = sent || !pipeline->pass_backoff_ms ? BACKOFF_MIN_MS : pipeline->pass_backoff_ms * 2U;
    pipeline->pass_backoff_ms = (uint16_t)(backoff_ms < BACKOFF_MAX_MS ? backoff_ms : BACKOFF_MAX_MS);
    pipeline->pass_due_ms = kw_worker_now_ms(pipeline->worker) + pipeline->pass_backoff_ms;
    uint32_t due_ms = (uint32_t)((due_us + 999) / 1000);
    if (due_us != UINT64_MAX && (int32_t)(due_ms - pipeline->pass_due_ms) < 0) pipeline->pass_due_ms = due_ms;
}

static void pass(struct kw_pipeline *pipeline) {
    struct kw_worker *worker = pipeline->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    uint64_t due_us = UINT64_MAX; /* earliest retry time of an otherwise ready request */
    bool sent = false;
    unsigned retries = 0;      /* requests in flight that a lock has rejected before */
    uint32_t awaiting_txn = 0; /* transactions, and the parked requests that they hold back */
    pipeline->needs_pass = false;
    if (kw_pipeline_is_cut_off(pipeline)) return; /* the client would never learn that a later command ran */
    kw_order_mark_later(pipeline);
    kw_order_begin(worker);
    struct kw_request *next;
    for (struct kw_request *req = pipeline->active_head; req; req = next) {
        next = req->active_next;
        if (req->state == KW_REQ_INFLIGHT) {
            retries += req->rejected;
            kw_order_note_inflight(worker, req);
            continue;
        }
        if (req->state != KW_REQ_PARKED) continue;
        if (req->overtaken) {
            /* Running it now would reverse the order, so the client gets the error that it has kept. */
            kw_reply_queue_complete_active(worker, req);
            if (pipeline->closing) return;
            continue;
        }
        if (req->flags & KW_REQF_OUTDATED && must_withdraw(pipeline, req)) {
            kw_active_list_withdraw(req);
            continue;
        }
        if (req->is_txn) {
            kw_features.pass_txn(req);
            awaiting_txn++;
            continue;
        }
        struct kw_link *prefer = NULL;
        bool ready = kw_order_may_send(worker, req, &prefer);
        /* A long pipeline of transactions can take any time, and each of them has its own timeout. */
        if (!ready && worker->pass.txn && !req->sent_us) {
            req->start_us = now_us;
            awaiting_txn += !req->target; /* kw_node_sweep() must find a request with a target */
        }
        /* Slow start: resending the whole pipeline after every rejection would take quadratic time. */
        if (prefer && req->rejected && retries >= pipeline->retry_window) ready = false;
        if (ready && req->retry_us > now_us) {
            if (req->retry_us < due_us) due_us = req->retry_us;
            ready = false;
        }
        retries += ready && req->rejected;
        if (ready && try_send(worker, req, prefer)) {
            if (pipeline->closing) return;
            sent = true;
            if (req->state == KW_REQ_INFLIGHT) kw_order_note_inflight(worker, req);
        } else {
            kw_order_note_waiting(worker, req);
        }
    }
    /* Requests may now be in flight on both kinds of link, so disable the fast path until they complete. */
    if (KW_UNLIKELY(worker->routes.durable)) pipeline->route_seq = worker->routes.seq - 1;
    schedule_next_pass(pipeline, sent, due_us);
    if (awaiting_txn > 0 && awaiting_txn == pipeline->parked && !pipeline->needs_pass)
        kw_active_list_await_txn(pipeline);
}

void kw_request_send_parked(struct kw_worker *worker, enum kw_run_passes which) {
    for (uint32_t at = worker->dispatch.waiting_count; at > 0; at--) {
        if (at > worker->dispatch.waiting_count) continue;
        struct kw_pipeline *pipeline = worker->dispatch.waiting[at - 1];
        bool due = which == KW_RUN_ALL ||
                   (which == KW_RUN_DUE && (int32_t)(kw_worker_now_ms(worker) - pipeline->pass_due_ms) >= 0);
        if (due || pipeline->needs_pass) pass(pipeline);
    }
}

void kw_request_send_expire(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker);
    uint64_t timeout_us = kw_request_timeout_us(worker);
    bool stranded = !worker->topology && worker->server->stranded;
    for (uint32_t at = worker->dispatch.waiting_count; at > 0; at--) {
        if (at > worker->dispatch.waiting_count) continue;
        struct kw_request *next;
        for (struct kw_request *req = worker->dispatch.waiting[at - 1]->active_head; req; req = next) {
            next = req->active_next;
            if (req->state != KW_REQ_PARKED || req->flags & KW_REQF_ASYNC || req->is_txn) continue;
            bool late = now_us - req->start_us >= timeout_us;
            /* It must block on this node, which no longer serves any slots and has no successor. */
            bool gone = req->target && !req->asking && req->flags & KW_REQF_UNBOUNDED && !req->target->serves_slots &&
                        !(req->flags & KW_REQF_SHARD && req->target->successor);
            bool no_replicas = req->flags & KW_REQF_DURABLE && kw_durable_must_reject(worker, req);
            if (late || gone || stranded || no_replicas) expire_request(worker, req);
        }
    }
}
