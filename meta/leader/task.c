/* The step timer, Raft submissions and reference counting that the leader's tasks share. */
#include "meta/leader/task.h"

void kw_task_init(struct kw_task *task, uv_loop_t *loop, struct kw_raft_node *raft_node, uv_timer_cb run,
                  void (*destroy)(void *owner), void *owner) {
    KW_ASSERT(run && destroy);
    *task = (struct kw_task){.run = run, .destroy = destroy, .raft_node = raft_node, .refs = 1};
    uv_timer_init(loop, &task->timer);
    task->timer.data = owner;
}

void kw_task_schedule(struct kw_task *task, uint64_t ms) {
    if (task->closing) return;
    uv_update_time(task->timer.loop);
    bool is_due_sooner = uv_is_active((uv_handle_t *)&task->timer) && uv_timer_get_due_in(&task->timer) <= ms;
    if (is_due_sooner) return;
    uv_timer_start(&task->timer, task->run, ms, 0);
}

int kw_task_submit(struct kw_task *task, const struct kw_meta_record *record, const struct kw_map *map,
                   uint64_t map_version, kw_raft_node_done *done, void *ctx) {
    KW_ASSERT(done);
    struct kw_str bytes = {0}, both = {0};
    if (map) {
        struct kw_meta_record change = kw_meta_record_map(&bytes, map, map_version);
        kw_meta_record_encode(&both, &change);
        kw_meta_record_encode(&both, record);
    }
    struct kw_meta_record group = {.type = KW_META_RECORD_GROUP, .value = both.data, .value_len = both.len};
    int err = kw_raft_node_requests_submit(task->raft_node, map ? &group : record, done, ctx);
    if (!err) task->refs++;
    kw_str_deinit(&bytes);
    kw_str_deinit(&both);
    return err;
}

void kw_task_unref(void *ctx) {
    struct kw_task *task = ctx;
    KW_ASSERT(task->refs > 0);
    task->refs--;
    if (task->refs > 0) return;
    KW_ASSERT(task->closing);
    task->destroy(task->timer.data);
}

static void on_timer_closed(uv_handle_t *handle) {
    kw_task_unref(KW_CONTAINER_OF(handle, struct kw_task, timer));
}

void kw_task_close(struct kw_task *task) {
    KW_ASSERT(!task->closing);
    task->closing = true;
    uv_close((uv_handle_t *)&task->timer, on_timer_closed);
}
