/*
 * A worker runs one transaction at a time for each command. The clients that become ready in the meantime share the
 * next one, so the number of transactions does not grow with the number of clients.
 */
#include "proxy/txn/blocking/shared_pop.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/resp.h"
#include "proxy/request/durable/level.h"
#include "proxy/txn/jobs/job.h"

enum {
    FIRST_MEMBERS = 16, /* while the size of the elements is unknown */
    MAX_MEMBERS = 256,
    MAX_REPLY_BYTES = 1024 * 1024,
};

struct kw_shared_pop {
    LIST_ENTRY(kw_shared_pop) entry;
    struct kw_shared_pops *pops;
    STAILQ_HEAD(, kw_shared_pop_member) members; /* in the order in which they get their elements */
    size_t count;
    struct kw_args command, skipped;
    int resp;
    struct kw_durability durability;
    bool is_running;
};

static struct kw_durability durability_of(const struct kw_request *client) {
    return kw_durable_required(client->pipeline->worker, client);
}

static bool has_args(const struct kw_args *args, const struct kw_arg *argv, size_t argc) {
    if (args->argc != argc) return false;
    for (size_t i = 0; i < argc; i++) {
        if (args->argv[i].len != argv[i].len || memcmp(args->argv[i].data, argv[i].data, argv[i].len) != 0)
            return false;
    }
    return true;
}

static bool matches(const struct kw_shared_pop *pop, const struct kw_request *client,
                    const struct kw_shared_pop_command *command) {
    if (!has_args(&pop->command, command->argv, command->argc)) return false;
    if (!has_args(&pop->skipped, command->skipped, command->skipped_count)) return false;
    return pop->resp == kw_request_resp(client) && kw_durability_equals(pop->durability, durability_of(client));
}

static size_t max_members(const struct kw_shared_pops *pops) {
    if (!pops->element_bytes) return FIRST_MEMBERS;
    return MAX(1, MIN(MAX_MEMBERS, MAX_REPLY_BYTES / pops->element_bytes));
}

bool kw_shared_pop_join(struct kw_shared_pops *pops, struct kw_shared_pop_member *member,
                        const struct kw_shared_pop_command *command) {
    KW_ASSERT(member->client->pipeline);
    struct kw_shared_pop *pop = LIST_FIRST(&pops->all);
    while (pop && !matches(pop, member->client, command)) pop = LIST_NEXT(pop, entry);
    if (!pop) {
        pop = kw_malloc(sizeof(*pop));
        *pop = (struct kw_shared_pop){
            .pops = pops, .resp = kw_request_resp(member->client), .durability = durability_of(member->client)};
        STAILQ_INIT(&pop->members);
        kw_args_add(&pop->command, command->argv, command->argc);
        kw_args_add(&pop->skipped, command->skipped, command->skipped_count);
        LIST_INSERT_HEAD(&pops->all, pop, entry);
    }
    if (pop->is_running || pop->count >= max_members(pops)) return false;
    STAILQ_INSERT_TAIL(&pop->members, member, entry);
    pop->count++;
    return true;
}

/* Removes the first member, and gives it a copy of the reply, or NULL if that is empty. */
static void reply_to_next(struct kw_shared_pop *pop, struct kw_arg reply) {
    struct kw_shared_pop_member *member = STAILQ_FIRST(&pop->members);
    struct kw_str copy = {0};
    KW_ASSERT(member);
    STAILQ_REMOVE_HEAD(&pop->members, entry);
    if (reply.len) kw_str_append(&copy, reply.data, reply.len);
    member->on_reply(member, reply.len ? &copy : NULL);
    kw_str_deinit(&copy);
}

/* Divides a reply of the form [key, [element, ...]]. Returns false for any other. */
static bool hand_out(struct kw_shared_pop *pop, const struct kw_str *reply) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply->data, reply->len);
    struct kw_str own = {0};
    (void)kw_resp_take_array(&reader);
    struct kw_arg key = kw_resp_take_string(&reader);
    size_t count = kw_resp_take_array(&reader);
    if (reader.failed || count == 0) return false;
    pop->pops->element_bytes = reply->len / count;
    for (size_t i = 0; i < count; i++) {
        struct kw_arg element = kw_resp_take_raw(&reader);
        kw_str_clear(&own);
        kw_str_resp_array(&own, 2);
        kw_str_resp_bulk(&own, key.data, key.len);
        kw_str_resp_array(&own, 1);
        kw_str_append(&own, element.data, element.len);
        reply_to_next(pop, (struct kw_arg){own.data, own.len});
    }
    kw_str_deinit(&own);
    return true;
}

/* A pop that a failover has lost is not repeated if its first client has left. That must not fail the others. */
static bool concerns_only_first(const struct kw_shared_pop *pop, const struct kw_str *reply) {
    struct kw_pipeline *pipeline = STAILQ_FIRST(&pop->members)->client->pipeline;
    if (!kw_resp_is_error(reply->data, reply->len, "TRYAGAIN")) return false;
    return !pipeline || kw_pipeline_client.is_disconnected(pipeline);
}

static void on_reply(void *ctx, struct kw_str *reply) {
    struct kw_shared_pop *pop = ctx;
    struct kw_arg for_others = {reply->data, reply->len};
    LIST_REMOVE(pop, entry);
    if (hand_out(pop, reply)) {
        for_others.len = 0; /* a later key may have elements for them */
    } else if (concerns_only_first(pop, reply)) {
        reply_to_next(pop, for_others);
        for_others.len = 0;
    }
    while (!STAILQ_EMPTY(&pop->members)) reply_to_next(pop, for_others);
    kw_args_deinit(&pop->command);
    kw_args_deinit(&pop->skipped);
    kw_free(pop);
}

static void start(struct kw_shared_pop *pop, struct kw_worker *worker) {
    struct kw_txn_job job = {
        .program.resp = pop->resp, .client = STAILQ_FIRST(&pop->members)->client, .on_reply = on_reply, .ctx = pop};
    char count[24];
    const struct kw_arg option[] = {kw_arg_of("COUNT"),
                                    {count, (size_t)snprintf(count, sizeof(count), "%zu", pop->count)}};
    struct kw_args command = {0};
    kw_args_add(&command, pop->command.argv, pop->command.argc);
    kw_args_add(&command, option, KW_ARRAY_LEN(option));
    kw_txn_program_add_command(&job.program, kw_command_resolve(command.argv, command.argc), command.argv,
                               command.argc);
    kw_txn_program_expect_missing(&job.program, pop->skipped.argv, pop->skipped.argc);
    kw_args_deinit(&command);
    pop->is_running = true;
    kw_txn_job_start(worker, &job);
}

void kw_shared_pop_start_all(struct kw_shared_pops *pops, struct kw_worker *worker) {
    for (struct kw_shared_pop *pop = LIST_FIRST(&pops->all); pop; pop = LIST_NEXT(pop, entry)) {
        if (!pop->is_running) start(pop, worker);
    }
}
