/* Reads and writes the ACL marker. Each round sends one command to every primary over temporary connections. */
#include "proxy/acl/mark.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include <hiredis/hiredis.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/random.h"
#include "cluster/topology/control_link.h"
#include "cluster/topology/topology.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"
#include "proxy/settings.h"

#define LIBRARY KW_USERS_LIBRARY

enum { RENAME_RETRY_MS = 200 };

enum task { NOTHING, READ, WRITE, REMOVE };

static const struct {
    int argc;
    const char *argv[4];
    unsigned retry_ms;
} tasks[] = {
    [READ] = {4, {"FUNCTION", "LIST", "LIBRARYNAME", LIBRARY}, 200},
    [WRITE] = {4, {"FUNCTION", "LOAD", "REPLACE"}, 10000}, /* followed by `code` */
    [REMOVE] = {3, {"FUNCTION", "DELETE", LIBRARY}, 2000},
};

struct shard {
    struct kw_users_mark *mark;
    struct kw_control_link *link; /* owned */
    bool sent;
};

struct kw_users_mark {
    uv_timer_t timer;                   /* starts a round */
    const struct kw_settings *settings; /* borrowed */
    struct kw_topology *topology;       /* owned reference; NULL until a shard is known */
    enum task task;
    struct kw_str code; /* owned; the library that WRITE loads */
    void (*fn)(void *ctx, bool marked);
    void *ctx;
    /* State of the current round. */
    struct shard *shards; /* owned */
    unsigned count, waiting;
    unsigned missed; /* shards without a conclusive reply */
    bool found;
    bool name_taken;       /* another library already uses our function name */
    char *user, *password; /* owned */
    struct kw_control_link_auth auth;
};

static void on_timer(uv_timer_t *timer);

static void end_round(struct kw_users_mark *mark) {
    mark->waiting = 0;
    while (mark->count) kw_control_link_close(mark->shards[--mark->count].link, NULL, NULL);
}

/* A library needs a function, and function names are global. A random name cannot be claimed in advance. */
static void rename_function(struct kw_users_mark *mark) {
    char name[64];
    snprintf(name, sizeof(name), LIBRARY "_%016" PRIx64, kw_random_u64());
    kw_str_clear(&mark->code);
    kw_lua_append_state_library(&mark->code, LIBRARY, name);
}

static void on_reply(void *ctx, const redisReply *reply) {
    struct kw_users_mark *mark = ctx;
    if (mark->waiting == 0) return;
    mark->name_taken |= reply && reply->type == REDIS_REPLY_ERROR && strstr(reply->str, "already exists");
    /* A busy or loading node is inconclusive. If functions are forbidden, there is no marker. */
    bool conclusive = reply && (reply->type != REDIS_REPLY_ERROR ||
                                (reply->str && (!strncmp(reply->str, "NOPERM", 6) || !strncmp(reply->str, "ERR", 3))));
    mark->missed += !conclusive;
    mark->found |= reply && reply->elements > 0;
    if (--mark->waiting > 0) return;
    bool any_conclusive = mark->missed < mark->count;
    end_round(mark);
    if (mark->task == READ && any_conclusive) {
        mark->task = NOTHING;
        mark->fn(mark->ctx, mark->found);
    } else if (mark->task == WRITE && mark->name_taken) {
        rename_function(mark);
        uv_timer_start(&mark->timer, on_timer, RENAME_RETRY_MS, 0);
    } else if (mark->task == WRITE || mark->missed) {
        uv_timer_start(&mark->timer, on_timer, tasks[mark->task].retry_ms, 0);
    }
}

static void on_up(void *ctx) {
    struct shard *shard = ctx;
    struct kw_users_mark *mark = shard->mark;
    if (shard->sent) return;
    shard->sent = true;
    const char *const *fixed = tasks[mark->task].argv;
    const char *argv[] = {fixed[0], fixed[1], fixed[2], mark->task == WRITE ? mark->code.data : fixed[3]};
    if (kw_control_link_command(shard->link, on_reply, mark, tasks[mark->task].argc, argv, NULL)) on_reply(mark, NULL);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *reason KW_UNUSED, bool was_up KW_UNUSED) {
    on_up(ctx); /* the command fails immediately */
}

static void free_round(struct kw_users_mark *mark) {
    kw_free(mark->shards);
    kw_free(mark->user);
    kw_free(mark->password);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_users_mark *mark = timer->data;
    free_round(mark);
    mark->shards = kw_calloc(mark->topology->node_count, sizeof(*mark->shards));
    mark->auth.user = mark->user = kw_strdup(mark->settings->cluster_username);
    mark->auth.password = mark->password = kw_strdup(mark->settings->cluster_password);
    mark->missed = 0;
    mark->found = mark->name_taken = false;
    for (unsigned i = 0; i < mark->topology->node_count; i++) {
        const struct kw_topo_node *node = &mark->topology->nodes[i];
        if (node->slot_count == 0) continue;
        struct shard *shard = &mark->shards[mark->count++];
        struct kw_control_link_options options = {.host = node->host,
                                                  .port = node->port,
                                                  .auth = &mark->auth,
                                                  .on_up = on_up,
                                                  .on_down = on_down,
                                                  .ctx = shard};
        *shard = (struct shard){.mark = mark, .link = kw_control_link_new(timer->loop, &options)};
    }
    mark->waiting = mark->count;
}

static void start_task(struct kw_users_mark *mark, enum task task) {
    end_round(mark);
    mark->task = task;
    if (task != NOTHING && mark->topology) uv_timer_start(&mark->timer, on_timer, 0, 0);
}

void kw_users_mark_set_topology(struct kw_users_mark *mark, struct kw_topology *topology) {
    bool first = !mark->topology;
    if (topology->primary_count == 0) return;
    kw_topology_unref(mark->topology);
    mark->topology = kw_topology_ref(topology);
    if (first) start_task(mark, mark->task);
}

void kw_users_mark_set(struct kw_users_mark *mark, bool marked) {
    enum task task = marked ? WRITE : REMOVE;
    if (mark->task != task) start_task(mark, task);
}

void kw_users_mark_read(struct kw_users_mark *mark, void (*fn)(void *ctx, bool marked), void *ctx) {
    mark->fn = fn;
    mark->ctx = ctx;
    if (mark->task != READ) start_task(mark, READ);
}

struct kw_users_mark *kw_users_mark_new(uv_loop_t *loop, const struct kw_settings *settings) {
    struct kw_users_mark *mark = kw_calloc(1, sizeof(*mark));
    mark->settings = settings;
    kw_lua_append_state_library(&mark->code, LIBRARY, LIBRARY);
    uv_timer_init(loop, &mark->timer);
    mark->timer.data = mark;
    return mark;
}

static void on_closed(uv_handle_t *timer) {
    struct kw_users_mark *mark = timer->data;
    free_round(mark);
    kw_topology_unref(mark->topology);
    kw_str_deinit(&mark->code);
    kw_free(mark);
}

void kw_users_mark_free(struct kw_users_mark *mark) {
    end_round(mark);
    uv_close((uv_handle_t *)&mark->timer, on_closed);
}
