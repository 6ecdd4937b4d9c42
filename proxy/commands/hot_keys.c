/* KEYWAY HOTKEYS and HOTSLOTS: the samples of all workers, ranked. See core/hot_keys.h. */
#include "proxy/core/hot_keys.h"

#include "base/alloc.h"
#include "proxy/commands/handlers.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"

enum { DEFAULT_COUNT = 10 };

struct question {
    struct kw_hot_ranking ranking;
    enum kw_hot_kind kind;
    size_t most;
};

static void visit(struct kw_worker *worker, void *context) {
    kw_hot_ranking_add(&((struct question *)context)->ranking, &worker->hot_keys);
}

static void finish(struct kw_worker *worker KW_UNUSED, void *context, int resp, struct kw_str *out) {
    const struct question *question = context;
    kw_hot_ranking_print(&question->ranking, question->kind, question->most, resp, out);
}

static void question_free(void *context) {
    kw_hot_ranking_deinit(&((struct question *)context)->ranking);
    kw_free(context);
}

static void ask(struct kw_command_call *call, enum kw_hot_kind kind) {
    size_t count = DEFAULT_COUNT;
    if (!kw_command_count_arg(call, 2, &count)) return;
    struct question *question = kw_malloc(sizeof(*question));
    *question = (struct question){.kind = kind, .most = count};
    struct kw_visit round = {visit, finish, question_free, question};
    kw_visit_start(call->session->worker, kw_request_new_async(&call->session->pipeline, call->cmd), &round);
}

void kw_cmd_keyway_hotkeys(struct kw_command_call *call) {
    ask(call, KW_HOT_KEYS);
}

void kw_cmd_keyway_hotslots(struct kw_command_call *call) {
    ask(call, KW_HOT_SLOTS);
}
