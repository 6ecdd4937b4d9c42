/* Classifies writes by their commands' ACL categories, and compares each push with a summary of the earlier writes. */
#include "proxy/order/push.h"

#include "base/alloc.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/script_facts.h"
#include "proxy/core/pipeline.h"
#include "proxy/order/key_set.h"
#include "proxy/order/retry.h"
#include "proxy/order/strict.h"

/* ---- Kinds of writes */

static KW_INLINE uint32_t flags_of_command(const struct kw_command *cmd) {
    if (!(cmd->flags & KW_CMD_WRITE)) return 0;
    if (kw_command_writes_queue(cmd)) return KW_REQF_PUSHES;
    if (!(cmd->acl_categories & KW_ACL_KEYSPACE)) return KW_REQF_STORES;
    bool creates_key = cmd->flags & KW_CMD_DENYOOM || cmd->key_spec_count > 1; /* RESTORE, COPY and RENAME */
    return creates_key ? KW_REQF_STORES : 0;
}

uint32_t kw_order_push_flags(const struct kw_command *cmd, unsigned script_flags) {
    if (!kw_command_runs_script(cmd)) return flags_of_command(cmd);
    if (cmd->flags & KW_CMD_READONLY) return 0;
    return script_flags & KW_SCRIPT_NAMES_QUEUE_WRITE ? KW_REQF_STORES | KW_REQF_PUSHES : KW_REQF_STORES;
}

KW_INLINE enum kw_write_kind kw_order_push_classify(const struct kw_request *req) {
    uint32_t flags = req->plan.flags & (KW_REQF_PUSHES | KW_REQF_STORES);
    if (flags & KW_REQF_STORES) return flags & KW_REQF_PUSHES ? KW_WRITE_PUSHING_PROGRAM : KW_WRITE_PROGRAM;
    if (!flags && req->plan.cmd) flags = flags_of_command(req->plan.cmd);
    if (flags & KW_REQF_STORES) return KW_WRITE_STORE;
    return flags ? KW_WRITE_PUSH : KW_WRITE_OTHER;
}

static KW_INLINE bool pushes(enum kw_write_kind kind) {
    return kind == KW_WRITE_PUSH || kind == KW_WRITE_PUSHING_PROGRAM;
}

KW_INLINE bool kw_order_push_may_wait(const struct kw_order_queue *queue, enum kw_write_kind kind) {
    const uint32_t *counts = queue->writes_by_kind;
    if (KW_LIKELY(!pushes(kind))) return false;
    if (counts[KW_WRITE_STORE] > 0) return true;
    return kind == KW_WRITE_PUSH && counts[KW_WRITE_PROGRAM] + counts[KW_WRITE_PUSHING_PROGRAM] > 0;
}

/* ---- Where the hash tags of a request's keys come from */

enum { TAG_UNKNOWN, TAG_NONE, TAG_OF_CLIENT, TAG_OF_FIRST_FAMILY };

/* The tag of a numbered database does not count. Its keys keep their order because they are all in one slot. */
static unsigned tag_source_of_key(struct kw_arg stored) {
    if (!stored.data || !kw_slot_has_tag(stored.data, stored.len)) return TAG_NONE;
    const struct kw_namespace *ns = kw_namespace_of_stored(stored.data, stored.len);
    char *buffer = kw_malloc(stored.len);
    struct kw_arg name = kw_namespace_client_name(ns, stored, buffer);
    unsigned source = TAG_NONE;
    int family = -1;
    if (kw_slot_has_tag(name.data, name.len)) {
        source = TAG_OF_CLIENT;
    } else if (ns && ns->families && kw_families_find(ns->families, name.data, name.len, &family) == KW_FAMILY_TAGGED) {
        source = TAG_OF_FIRST_FAMILY + (unsigned)family;
    }
    kw_free(buffer);
    return source <= UINT16_MAX ? source : TAG_NONE;
}

static unsigned tag_source_of_keys(const struct kw_request *req) {
    struct kw_order_key_set set;
    kw_order_key_set_init(&set, req);
    size_t count = set.is_unknown ? 0 : kw_order_key_set_count(&set);
    unsigned source = count > 0 ? tag_source_of_key(kw_order_key_set_at(&set, 0)) : TAG_NONE;
    for (size_t i = 1; i < count && source != TAG_NONE; i++) {
        if (tag_source_of_key(kw_order_key_set_at(&set, i)) != source) source = TAG_NONE;
    }
    kw_order_key_set_deinit(&set);
    return source;
}

static unsigned tag_source(struct kw_request *req) {
    if (req->attempt.is_streamed) return TAG_NONE; /* its frame is not a command */
    if (req->order.tag_source == TAG_UNKNOWN) {
        bool is_simple = req->plan.cmd->single_key && !(req->plan.flags & KW_REQF_RUNS_SCRIPTS);
        unsigned source = is_simple ? tag_source_of_key(kw_request_arg(req, 1)) : tag_source_of_keys(req);
        req->order.tag_source = (uint16_t)source;
    }
    return req->order.tag_source;
}

/* ---- Comparing a push with the earlier writes */

/* What a set of writes has in common. If they differ, a push waits until the remaining ones have something in common.
 */
struct stores {
    bool exist;
    int slot;            /* -1: several */
    unsigned tag_source; /* TAG_NONE: several */
};

/* Returns -1 if the request may use several slots. */
static int only_slot(const struct kw_request *req) {
    return req->order.txn || req->plan.flags & KW_REQF_WRAPPED_SCRIPT ? -1 : req->plan.slot;
}

static void add_store(struct stores *stores, struct kw_request *req) {
    if (!stores->exist) *stores = (struct stores){true, only_slot(req), tag_source(req)};
    if (stores->slot != only_slot(req)) stores->slot = -1;
    if (stores->tag_source != TAG_NONE && stores->tag_source != tag_source(req)) stores->tag_source = TAG_NONE;
}

static bool must_wait(struct kw_request *push, const struct stores *stores) {
    if (!stores->exist || push->state != KW_REQ_PARKED) return false;
    if (stores->slot >= 0 && stores->slot == only_slot(push)) return false; /* a slot keeps its own order */
    return stores->tag_source == TAG_NONE || stores->tag_source != tag_source(push);
}

static bool has_candidates(const struct kw_order_queue *queue, enum kw_write_kind kind) {
    return queue->writes_by_kind[kind] > 0 && kw_order_push_may_wait(queue, kind);
}

void kw_order_push_find_waiting(struct kw_order_queue *queue) {
    bool may_wait = has_candidates(queue, KW_WRITE_PUSH) || has_candidates(queue, KW_WRITE_PUSHING_PROGRAM);
    if (!may_wait && !queue->has_waiting_push) return;
    queue->has_waiting_push = false;
    struct stores commands = {0}, all = {0};
    for (struct kw_request *req = queue->head; req; req = req->order.next) {
        enum kw_write_kind kind = req->order.write_kind;
        /* A strict request waits for all earlier ones anyway, or shares a bundle or a batch with them. */
        if (kind == KW_WRITE_OTHER || kw_order_strict_applies(req)) continue;
        if (kind == KW_WRITE_PUSH) req->order.awaits_store = must_wait(req, &all);
        if (kind == KW_WRITE_PUSHING_PROGRAM) req->order.awaits_store = must_wait(req, &commands);
        if (req->order.awaits_store) queue->has_waiting_push = true;

        if (kind != KW_WRITE_PUSH) add_store(&all, req);
        if (kind == KW_WRITE_STORE) add_store(&commands, req);
    }
}

/* ---- Failures */

/* A request for a private link, such as BLPOP, waits for all earlier ones, so it is unlikely to depend on any. */
static bool is_waiting_push(const struct kw_request *req) {
    if (req->state != KW_REQ_PARKED || req->is_async || req->plan.flags & KW_REQF_EXCLUSIVE) return false;
    if (req->order.must_fail || req->order.is_in_doubt || req->fence.token_query) return false;
    if (req->order.txn && req->order.txn->is_started) return false;
    return kw_order_strict_applies(req) ? pushes(req->order.write_kind) : req->order.awaits_store;
}

void kw_order_push_fail_waiting(const struct kw_request *failed) {
    enum kw_write_kind kind = failed->order.write_kind;
    if (!failed->pipeline || kind == KW_WRITE_OTHER || kind == KW_WRITE_PUSH) return;
    struct kw_order_queue *queue = &failed->pipeline->order;
    if (queue->writes_by_kind[KW_WRITE_PUSH] + queue->writes_by_kind[KW_WRITE_PUSHING_PROGRAM] == 0) return;
    for (struct kw_request *req = failed->order.next; req; req = req->order.next) {
        bool depends_on_kind = req->order.write_kind == KW_WRITE_PUSH || kind == KW_WRITE_STORE;
        if (!depends_on_kind || !is_waiting_push(req)) continue;
        kw_request_reply_error(
            req->pipeline->worker, req,
            "TRYAGAIN An earlier write of this pipeline has failed, and this write to a list or stream "
            "may refer to it. The command did not run.");
        kw_order_retry_give_up(req);
    }
}
