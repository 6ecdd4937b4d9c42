/* Reads and writes the ACL marker. Each round sends one command to every primary. */
#include "proxy/acl/marker.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/random.h"
#include "cluster/nodes/primaries.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/topology.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"
#include "proxy/settings/settings.h"

#define LIBRARY KW_USERS_LIBRARY

enum { RENAME_RETRY_MS = 200 };

enum task { NOTHING, READ, WRITE, REMOVE };

static const unsigned retry_ms[] = {[READ] = 200, [WRITE] = 10000, [REMOVE] = 2000};

struct kw_acl_marker {
    uv_timer_t timer;                   /* starts a round */
    const struct kw_settings *settings; /* borrowed */
    struct kw_topology *topology;       /* owned reference; NULL until a shard is known */
    enum task task;
    struct kw_str code; /* owned; the library that WRITE loads */
    void (*fn)(void *ctx, bool marked);
    void *ctx;
    struct kw_primaries *round; /* owned; NULL between rounds */
    struct outcome {
        bool conclusive, missed; /* some shard has given a conclusive reply, and some shard has not */
        bool found;
        bool name_taken; /* another library already uses our function name */
    } outcome;
};

static void on_timer(uv_timer_t *timer);

static void end_round(struct kw_acl_marker *mark) {
    kw_primaries_free(mark->round);
    mark->round = NULL;
}

/* A library needs a function, and function names are global. A random name cannot be claimed in advance. */
static void rename_function(struct kw_acl_marker *mark) {
    char name[64];
    snprintf(name, sizeof(name), LIBRARY "_%016" PRIx64, kw_random_u64());
    kw_str_clear(&mark->code);
    kw_lua_embedded_append_state_library(&mark->code, LIBRARY, name);
}

static void on_reply(void *ctx, const redisReply *reply) {
    struct outcome *outcome = &((struct kw_acl_marker *)ctx)->outcome;
    outcome->name_taken |= strstr(kw_redis_reply_error(reply, ""), "already exists") != NULL;
    /* A busy or loading node is inconclusive. If functions are forbidden, there is no marker. */
    bool conclusive = reply && (reply->type != REDIS_REPLY_ERROR || kw_redis_reply_is_error(reply, "NOPERM") ||
                                kw_redis_reply_is_error(reply, "ERR"));
    outcome->conclusive |= conclusive;
    outcome->missed |= !conclusive;
    outcome->found |= kw_redis_reply_len(reply) > 0;
}

static void on_round_done(void *ctx) {
    struct kw_acl_marker *mark = ctx;
    end_round(mark);
    if (mark->task == READ && mark->outcome.conclusive) {
        mark->task = NOTHING;
        mark->fn(mark->ctx, mark->outcome.found);
    } else if (mark->task == WRITE && mark->outcome.name_taken) {
        rename_function(mark);
        uv_timer_start(&mark->timer, on_timer, RENAME_RETRY_MS, 0);
    } else if (mark->task == WRITE || mark->outcome.missed) {
        uv_timer_start(&mark->timer, on_timer, retry_ms[mark->task], 0);
    }
}

static void on_timer(uv_timer_t *timer) {
    struct kw_acl_marker *mark = timer->data;
    const struct kw_control_link_auth auth = {mark->settings->cluster_username, mark->settings->cluster_password, 0};
    const struct kw_primaries_command commands[] = {
        [READ] = {on_reply, {"FUNCTION", "LIST", "LIBRARYNAME", LIBRARY}},
        [WRITE] = {on_reply, {"FUNCTION", "LOAD", "REPLACE", mark->code.data}},
        [REMOVE] = {on_reply, {"FUNCTION", "DELETE", LIBRARY}},
    };
    KW_ASSERT(mark->task != NOTHING && !mark->round);
    mark->outcome = (struct outcome){0};
    mark->round = kw_primaries_new(timer->loop, mark->topology, &auth, 0, on_round_done, mark);
    kw_primaries_send(mark->round, &commands[mark->task], 1);
}

static void start_task(struct kw_acl_marker *mark, enum task task) {
    end_round(mark);
    mark->task = task;
    if (task != NOTHING && mark->topology) uv_timer_start(&mark->timer, on_timer, 0, 0);
}

void kw_acl_marker_set_topology(struct kw_acl_marker *mark, struct kw_topology *topology) {
    bool first = !mark->topology;
    if (topology->primary_count == 0) return;
    kw_topology_unref(mark->topology);
    mark->topology = kw_topology_ref(topology);
    if (first) start_task(mark, mark->task);
}

void kw_acl_marker_set(struct kw_acl_marker *mark, bool marked) {
    enum task task = marked ? WRITE : REMOVE;
    if (mark->task != task) start_task(mark, task);
}

void kw_acl_marker_read(struct kw_acl_marker *mark) {
    if (mark->task != READ) start_task(mark, READ);
}

struct kw_acl_marker *kw_acl_marker_new(uv_loop_t *loop, const struct kw_settings *settings,
                                        void (*fn)(void *ctx, bool marked), void *ctx) {
    KW_ASSERT(fn);
    struct kw_acl_marker *mark = kw_malloc(sizeof(*mark));
    *mark = (struct kw_acl_marker){.settings = settings, .fn = fn, .ctx = ctx};
    kw_lua_embedded_append_state_library(&mark->code, LIBRARY, LIBRARY);
    uv_timer_init(loop, &mark->timer);
    mark->timer.data = mark;
    return mark;
}

static void on_closed(uv_handle_t *timer) {
    struct kw_acl_marker *mark = timer->data;
    kw_topology_unref(mark->topology);
    kw_str_deinit(&mark->code);
    kw_free(mark);
}

void kw_acl_marker_free(struct kw_acl_marker *mark) {
    end_round(mark);
    uv_close((uv_handle_t *)&mark->timer, on_closed);
}
