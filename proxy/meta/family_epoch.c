/* Reads and advances the lease epoch. Rounds are rare, so each opens its own control links. */
#include "proxy/meta/family_epoch.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/str.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/control_link.h"
#include "cluster/topology/topology.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"
#include "proxy/settings.h"

enum { CONNECT_TIMEOUT_MS = 1000 };

struct shard {
    struct kw_epoch_round *round;
    struct kw_control_link *link; /* owned */
    char address[KW_TOPO_ADDR_SIZE];
    bool attempted; /* the first connection attempt has ended */
};

struct kw_epoch_round {
    struct kw_control_link_auth auth;
    struct kw_epoch_result result;
    bool advance;           /* the new epoch has yet to be sent */
    unsigned waiting;       /* shards that have not finished the current step */
    kw_epoch_done_fn *done; /* NULL while the round is being freed */
    void *ctx;
    struct shard shards[];
};

void kw_epoch_cancel(struct kw_epoch_round *round) {
    if (!round) return;
    round->done = NULL;
    for (unsigned i = 0; i < round->result.shards; i++) kw_control_link_close(round->shards[i].link, NULL, NULL);
    kw_free(round);
}

static void record_failure(struct shard *shard, const char *why) {
    struct kw_epoch_result *result = &shard->round->result;
    snprintf(result->error, sizeof(result->error), "%s: %.100s", shard->address, why);
}

static kw_control_link_reply_fn on_reply;

static void send_command(struct shard *shard, const char **argv, int argc) {
    if (kw_control_link_command(shard->link, on_reply, shard, argc, argv, NULL) == 0)
        shard->round->waiting++;
    else
        record_failure(shard, "the connection was lost");
}

/* The wall clock keeps the epoch growing even if the library was deleted from every shard. */
static void store_next_epoch(struct kw_epoch_round *round) {
    struct kw_str code = {0};
    uint64_t now_us = kw_clock_wall_us();
    round->advance = false;
    round->result.replied = round->result.succeeded = 0;
    round->result.epoch = now_us > round->result.epoch ? now_us : round->result.epoch + 1;
    kw_lua_append_state_library(&code, KW_EPOCH_LIBRARY, KW_EPOCH_LIBRARY);
    kw_str_printf(&code, "\n-- %" PRIu64, round->result.epoch);
    const char *argv[] = {"FUNCTION", "LOAD", "REPLACE", code.data};
    for (unsigned i = 0; i < round->result.shards; i++) send_command(&round->shards[i], argv, KW_ARRAY_LEN(argv));
    kw_str_deinit(&code);
}

static void finish_step(struct kw_epoch_round *round) {
    if (--round->waiting > 0) return;
    if (round->advance && round->result.succeeded == round->result.shards) store_next_epoch(round);
    if (round->waiting > 0) return;
    struct kw_epoch_result result = round->result;
    kw_epoch_done_fn *done = round->done;
    void *ctx = round->ctx;
    kw_epoch_cancel(round);
    done(ctx, &result);
}

/* Returns the epoch in a reply to FUNCTION LIST, where it is the last word of the code, or 0 for any other reply. */
static uint64_t epoch_in(const redisReply *reply) {
    const redisReply *library = reply->elements == 1 ? reply->element[0] : NULL;
    const char *code = kw_redis_text(kw_redis_map_get(library, "library_code"));
    const char *space = code ? strrchr(code, ' ') : NULL;
    uint64_t epoch;
    return space && kw_arg_uint(kw_arg_of(space + 1), INT64_MAX, &epoch) ? epoch : 0;
}

static void on_reply(void *ctx, const redisReply *reply) {
    struct shard *shard = ctx;
    struct kw_epoch_round *round = shard->round;
    if (!round->done) return;
    round->result.replied += reply != NULL;
    if (!reply || reply->type == REDIS_REPLY_ERROR) {
        record_failure(shard, reply ? reply->str : "no reply");
        round->result.denied += kw_redis_is_error(reply, "NOPERM") || kw_redis_is_error(reply, "ERR");
    } else {
        uint64_t epoch = epoch_in(reply);
        if (epoch > round->result.epoch) round->result.epoch = epoch;
        round->result.succeeded++;
    }
    finish_step(round);
}

static void on_up(void *ctx) {
    const char *argv[] = {"FUNCTION", "LIST", "LIBRARYNAME", KW_EPOCH_LIBRARY, "WITHCODE"};
    struct shard *shard = ctx;
    if (shard->attempted) return;
    shard->attempted = true;
    send_command(shard, argv, KW_ARRAY_LEN(argv));
    finish_step(shard->round);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *why, bool was_up KW_UNUSED) {
    struct shard *shard = ctx;
    if (shard->attempted) return;
    shard->attempted = true;
    record_failure(shard, why);
    finish_step(shard->round);
}

struct kw_epoch_round *kw_epoch_start(uv_loop_t *loop, const struct kw_topology *topology,
                                      const struct kw_limits *limits, bool advance, kw_epoch_done_fn *done, void *ctx) {
    if (!topology || topology->primary_count == 0) return NULL;
    struct kw_epoch_round *round = kw_calloc(1, sizeof(*round) + topology->node_count * sizeof(round->shards[0]));
    round->auth = (struct kw_control_link_auth){limits->cluster_username, limits->cluster_password, 0};
    round->advance = advance;
    round->done = done;
    round->ctx = ctx;
    for (unsigned i = 0; i < topology->node_count; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        if (node->slot_count == 0) continue;
        struct shard *shard = &round->shards[round->result.shards++];
        struct kw_control_link_options options = {.host = node->host,
                                                  .port = node->port,
                                                  .auth = &round->auth,
                                                  .connect_timeout_ms = CONNECT_TIMEOUT_MS,
                                                  .any_reply = true,
                                                  .on_up = on_up,
                                                  .on_down = on_down,
                                                  .ctx = shard};
        shard->round = round;
        shard->link = kw_control_link_new(loop, &options);
        snprintf(shard->address, sizeof(shard->address), "%s", node->addr);
    }
    round->waiting = round->result.shards;
    return round;
}
