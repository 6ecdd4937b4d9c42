/* KEYWAY HOTKEYS and KEYWAY HOTSLOTS: merges and ranks the samples of all workers. See core/hot_keys.h. */
#include "proxy/core/hot_keys.h"

#include "base/alloc.h"
#include "proxy/commands/handlers.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"

enum { DEFAULT_COUNT = 10 };

struct query {
    struct kw_hot_ranking ranking;
    enum kw_hot_kind kind;
    size_t limit;
};

static void collect_samples(struct kw_worker *worker, void *context) {
    kw_hot_ranking_add(&((struct query *)context)->ranking, &worker->hot_keys);
}

static void finish(struct kw_worker *worker KW_UNUSED, void *context, int resp, struct kw_str *out) {
    const struct query *query = context;
    kw_hot_ranking_print(&query->ranking, query->kind, query->limit, resp, out);
}

static void query_free(void *context) {
    kw_hot_ranking_deinit(&((struct query *)context)->ranking);
    kw_free(context);
}

static void start_query(struct kw_command_call *call, enum kw_hot_kind kind) {
    size_t count = DEFAULT_COUNT;
    if (!kw_command_count_arg(call, 2, &count)) return;
    struct query *query = kw_malloc(sizeof(*query));
    *query = (struct query){.kind = kind, .limit = count};
    struct kw_visit visit = {collect_samples, finish, query_free, query};
    kw_visit_start(call->session->worker, kw_request_new_async(&call->session->pipeline, call->cmd), &visit);
}

void kw_cmd_keyway_hotkeys(struct kw_command_call *call) {
    start_query(call, KW_HOT_KEYS);
}

void kw_cmd_keyway_hotslots(struct kw_command_call *call) {
    start_query(call, KW_HOT_SLOTS);
}
