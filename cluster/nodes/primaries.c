/* Counts the replies of a round. A primary gets the commands once its link's first attempt has succeeded or failed. */
#include "cluster/nodes/primaries.h"

#include "base/alloc.h"
#include "cluster/topology/topology.h"

struct primary {
    struct kw_primaries *round;
    struct kw_control_link *link; /* owned */
    bool tried;
};

struct step {
    struct kw_primaries *round;
    struct kw_primaries_command command;
};

struct kw_primaries {
    void (*done)(void *ctx); /* NULL while the round is being freed */
    void *ctx;
    char *user, *password; /* owned */
    struct kw_control_link_auth auth;
    struct step steps[KW_PRIMARIES_COMMANDS_MAX];
    size_t step_count;
    size_t waiting; /* replies, and primaries that have not been sent the commands yet */
    size_t count;
    struct primary primaries[];
};

static void count_down(struct kw_primaries *round) {
    KW_ASSERT(round->waiting > 0);
    if (--round->waiting == 0) round->done(round->ctx);
}

static void on_reply(void *ctx, const struct redisReply *reply) {
    struct step *step = ctx;
    if (!step->round->done) return;
    step->command.on_reply(step->round->ctx, reply);
    count_down(step->round);
}

static void send_steps(struct primary *primary) {
    struct kw_primaries *round = primary->round;
    for (struct step *step = round->steps; step < round->steps + round->step_count; step++) {
        int argc = 0;
        while (step->command.argv[argc]) argc++;
        if (kw_control_link_command(primary->link, on_reply, step, argc, step->command.argv, NULL) == 0) {
            round->waiting++;
        } else {
            step->command.on_reply(round->ctx, NULL);
        }
    }
    count_down(round);
}

static void on_up(void *ctx) {
    struct primary *primary = ctx;
    if (primary->tried) return;
    primary->tried = true;
    send_steps(primary);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *why KW_UNUSED, bool was_up KW_UNUSED) {
    on_up(ctx); /* the commands fail immediately */
}

struct kw_primaries *kw_primaries_new(uv_loop_t *loop, const struct kw_topology *topology,
                                      const struct kw_control_link_auth *auth, unsigned timeout_ms,
                                      void (*done)(void *ctx), void *ctx) {
    struct kw_primaries *round = kw_calloc(1, sizeof(*round) + topology->node_count * sizeof(round->primaries[0]));
    round->done = done;
    round->ctx = ctx;
    round->auth.user = round->user = kw_strdup(auth->user);
    round->auth.password = round->password = kw_strdup(auth->password);
    for (unsigned i = 0; i < topology->node_count; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        if (node->slot_count == 0) continue;
        struct primary *primary = &round->primaries[round->count++];
        struct kw_control_link_options options = {.host = node->host,
                                                  .port = node->port,
                                                  .auth = &round->auth,
                                                  .connect_timeout_ms = timeout_ms,
                                                  .command_timeout_ms = timeout_ms,
                                                  .on_up = on_up,
                                                  .on_down = on_down,
                                                  .ctx = primary};
        *primary = (struct primary){.round = round, .link = kw_control_link_new(loop, &options)};
    }
    return round;
}

void kw_primaries_send(struct kw_primaries *round, const struct kw_primaries_command *commands, size_t count) {
    KW_ASSERT(round->waiting == 0 && count <= KW_PRIMARIES_COMMANDS_MAX);
    for (size_t i = 0; i < count; i++) round->steps[i] = (struct step){round, commands[i]};
    round->step_count = count;
    round->waiting = round->count + 1; /* the round must outlive this loop */
    for (size_t i = 0; i < round->count; i++) {
        if (round->primaries[i].tried) send_steps(&round->primaries[i]);
    }
    count_down(round);
}

void kw_primaries_free(struct kw_primaries *round) {
    if (!round) return;
    round->done = NULL;
    for (size_t i = 0; i < round->count; i++) kw_control_link_close(round->primaries[i].link, NULL, NULL);
    kw_free(round->user);
    kw_free(round->password);
    kw_free(round);
}
