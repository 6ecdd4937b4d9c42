/* Tracks the parts of a request. If any part fails, the parent's reply is the most significant error. */
#include "proxy/request/group.h"

#include <string.h>

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/request/complete.h"

enum { WHY_MAX = 400 };

static struct kw_request *failed_part(const struct kw_group *group) {
    struct kw_request *failed = group->cause;
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_request *part = group->parts[i];
        if (part->reply_type != '-') continue;
        if (kw_request_has_error(part, "INDOUBT")) return part; /* it outranks any rejection: something may have run */
        if (!failed) failed = part;
    }
    return failed;
}

/* Returns true if any part of a write has run. */
static bool is_partially_applied(const struct kw_request *parent) {
    const struct kw_group *group = parent->group;
    if (!parent->cmd || !(parent->cmd->flags & KW_CMD_WRITE)) return false;
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (group->parts[i]->reply_type != '-') return true;
    }
    return false;
}

/* Copies the part's error to the parent. "Did not run" becomes INDOUBT if other parts have run. */
static void fail_parent(struct kw_worker *worker, struct kw_request *parent, struct kw_request *failed) {
    char why[WHY_MAX];
    size_t len = kw_outq_peek(&failed->reply, why, sizeof(why) - 1);
    why[len] = '\0';
    why[strcspn(why, "\r\n")] = '\0';
    if (!strstr(why, "did not run") || !is_partially_applied(parent)) {
        kw_outq_splice(&parent->reply, &failed->reply);
        parent->reply_type = '-';
        return;
    }
    char *claim = strstr(why, " The command did not run.");
    if (claim) *claim = '\0';
    kw_request_reply_error(worker, parent, "INDOUBT The command ran on only some shards. Another shard failed with: %s",
                           why + 1);
}

void kw_group_cancel(struct kw_group *group) {
    for (uint32_t i = 0; i < group->part_count; i++) {
        group->parts[i]->start_us = 0;
        group->parts[i]->until_us = 1;
    }
}

void kw_group_part_done(struct kw_worker *worker, struct kw_request *part) {
    struct kw_request *parent = part->parent;
    struct kw_group *group = parent->group;
    KW_ASSERT(group->pending > 0);
    if (KW_UNLIKELY(part->flags & KW_REQF_UNBOUNDED && part->reply_type == '-') && !group->cause) {
        group->cause = part;
        kw_group_cancel(group);
    }
    if (--group->pending > 0) return;
    struct kw_pipeline *pipeline = parent->pipeline;
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (pipeline) pipeline->held_bytes -= group->parts[i]->reply.bytes;
        group->parts[i]->pipeline = NULL;
    }
    struct kw_request *failed = group->tolerant ? NULL : failed_part(group);
    parent->pipeline = NULL; /* so that the reply's bytes are counted only once, below */
    if (failed) fail_parent(worker, parent, failed);
    bool complete = failed || group->merge(worker, parent);
    parent->pipeline = pipeline;
    if (!complete) return;
    if (parent->pipeline) parent->pipeline->held_bytes += parent->reply.bytes;
    kw_request_complete(worker, parent);
}
