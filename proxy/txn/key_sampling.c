/* Collects the samples of all workers under a mutex, and reports them from the first worker. */
#include "proxy/txn/key_sampling.h"

#include <pthread.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/family_learning/learner.h"
#include "cluster/keyspace/numbered_databases.h"
#include "cluster/txn/program.h"
#include "proxy/core/leader_client.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/async.h"

enum { REPORT_MS = 1000, LATEST_TTL_MS = 10 * 1000, TIMEOUT_MS = 2000 };

struct kw_advice {
    pthread_mutex_t lock;
    struct kw_sampler sampler;
    bool is_due; /* there are new samples, or the status page wants new results */
    uint64_t reported_ms;
    struct kw_learner *learner; /* owned; only without a metadata service, and NULL until it is needed */
    struct kw_str latest;       /* owned; the results in RESP3 */
    uint64_t latest_ms;
};

struct kw_advice *kw_advice_new(void) {
    struct kw_advice *advice = kw_calloc(1, sizeof(*advice));
    pthread_mutex_init(&advice->lock, NULL);
    return advice;
}

void kw_advice_free(struct kw_advice *advice) {
    pthread_mutex_destroy(&advice->lock);
    kw_learner_free(advice->learner);
    kw_str_deinit(&advice->latest);
    kw_free(advice);
}

/* ---- Sampling */

/* The keys of one operation, under the application's names. Only `count` needs a first value. */
struct names {
    size_t count;
    struct kw_arg list[KW_SAMPLE_KEYS];
    char buffers[KW_SAMPLE_KEYS][256];
};

static void add_name(struct names *names, struct kw_arg stored) {
    if (names->count == KW_SAMPLE_KEYS || !stored.data || stored.len == 0)
        return; /* libraries pass "" for unused keys */
    if (kw_namespace_is_internal(stored.data, stored.len)) return;
    if (stored.len > sizeof(*names->buffers)) stored.len = sizeof(*names->buffers);
    names->list[names->count] =
        kw_families_restore_any(kw_namespace_families(), stored.data, stored.len, names->buffers[names->count]);
    names->count++;
}

/* Returns true if the keys belong to a queue that the leader may learn. */
static bool add_sample(struct kw_server *server, struct kw_sample sample, const struct names *names) {
    if (names->count < 2 || kw_server_limits(server)->family_learning == KW_LEARNING_OFF) return false;
    kw_sample_set_keys(&sample, names->list, names->count);
    pthread_mutex_lock(&server->advice->lock);
    kw_sampler_add(&server->advice->sampler, &sample);
    server->advice->is_due = true;
    pthread_mutex_unlock(&server->advice->lock);
    return sample.queue.library != 0;
}

bool kw_advice_sample(struct kw_server *server, const struct kw_txn_program *program, unsigned attempts,
                      uint64_t elapsed_us) {
    struct kw_sample sample = {.weight = 1, .us = (uint32_t)elapsed_us, .attempts = (uint16_t)attempts};
    struct names names;
    names.count = 0;
    size_t other = 0;
    while (other < program->key_count && program->keys[other]->slot == program->keys[0]->slot) other++;
    if (other == program->key_count) return false;
    /* A key in another slot comes last, so that the sample keeps its name. */
    for (size_t i = 0; i < program->key_count && names.count < KW_SAMPLE_KEYS - 1; i++) {
        if (i != other) add_name(&names, program->keys[i]->name);
    }
    add_name(&names, program->keys[other]->name);
    return add_sample(server, sample, &names);
}

/* ---- Results. The caller of these two functions holds the lock. */

static void evaluate_locally(struct kw_server *server, int resp, struct kw_str *out) {
    struct kw_advice *advice = server->advice;
    struct kw_learner_policy policy = {kw_namespace_families(), kw_server_limits(server)->family_learning_deny,
                                       .obstacle =
                                           "Moving keys requires the metadata service. Without it, set 'family'."};
    if (!advice->learner) advice->learner = kw_learner_new();
    kw_learner_update(advice->learner, &advice->sampler, &policy, kw_clock_ms());
    kw_learner_print(advice->learner, resp, out);
}

/* Sends the samples, and then `option` unless that is NULL. `request` specifies how to handle the results. */
static void send_samples(struct kw_worker *worker, const char *option, struct kw_leader_request request) {
    const struct kw_limits *limits = kw_server_limits(worker->server);
    struct kw_str samples = {0};
    kw_sampler_drain(&worker->server->advice->sampler, &samples);
    const struct kw_arg argv[] = {kw_arg_of("KEYWAY"),
                                  kw_arg_of("SAMPLES"),
                                  kw_arg_of(limits->family_learning == KW_LEARNING_AUTO ? "auto" : "advise"),
                                  kw_arg_of(limits->family_learning_deny),
                                  {samples.len ? samples.data : "", samples.len},
                                  kw_arg_of(option ? option : "")};
    request.argv = argv;
    request.argc = KW_ARRAY_LEN(argv) - !option;
    request.timeout_ms = TIMEOUT_MS;
    kw_leader_send(worker->leader, &request);
    kw_str_deinit(&samples);
}

static bool on_reported(void *ctx, const char *reply, size_t len) {
    struct kw_advice *advice = ctx;
    if (reply[0] != '*') return true;
    pthread_mutex_lock(&advice->lock);
    kw_str_set(&advice->latest, reply, len);
    advice->latest_ms = kw_clock_ms();
    pthread_mutex_unlock(&advice->lock);
    return true;
}

void kw_advice_tick(struct kw_worker *worker) {
    struct kw_advice *advice = worker->server->advice;
    uint64_t now_ms = kw_worker_now_us(worker) / 1000;
    if (worker->index != 0 || worker->draining || now_ms - advice->reported_ms < REPORT_MS) return;
    pthread_mutex_lock(&advice->lock);
    if (advice->is_due && !worker->server->meta_sync) {
        kw_str_clear(&advice->latest);
        evaluate_locally(worker->server, 3, &advice->latest);
        advice->latest_ms = now_ms;
    } else if (advice->is_due && kw_worker_leader(worker)) {
        send_samples(worker, NULL, (struct kw_leader_request){.resp = 3, .fn = on_reported, .ctx = advice});
    }
    advice->is_due = false;
    advice->reported_ms = now_ms;
    pthread_mutex_unlock(&advice->lock);
}

void kw_advice_print_latest(struct kw_advice *advice, struct kw_str *out) {
    pthread_mutex_lock(&advice->lock);
    if (advice->latest.len > 0 && kw_clock_ms() - advice->latest_ms < LATEST_TTL_MS) {
        kw_str_append(out, advice->latest.data, advice->latest.len);
    } else {
        kw_str_resp_array(out, 0);
    }
    advice->is_due = true;
    pthread_mutex_unlock(&advice->lock);
}

/* ---- KEYWAY ADVICE */

struct query {
    struct kw_worker *worker;
    struct kw_request *req;
};

static bool on_advice(void *ctx, const char *reply, size_t len) {
    struct query *query = ctx;
    kw_request_finish_async(query->worker, query->req, &(struct kw_str){.data = (char *)reply, .len = len});
    kw_worker_wake(query->worker); /* this may run from a timer */
    kw_free(query);
    return true;
}

void kw_cmd_keyway_advice(struct kw_command_call *call) {
    struct kw_worker *worker = call->session->worker;
    struct kw_advice *advice = worker->server->advice;
    bool resets = call->argc > 2;
    if (resets && !kw_arg_is(&call->argv[2], "reset")) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    pthread_mutex_lock(&advice->lock);
    if (kw_worker_leader(worker)) {
        struct query *query = kw_malloc(sizeof(*query));
        *query = (struct query){worker, kw_request_new_async(&call->session->pipeline, call->cmd)};
        send_samples(worker, resets ? "RESET" : "NOW",
                     (struct kw_leader_request){.resp = call->resp, .fn = on_advice, .ctx = query});
    } else if (resets) {
        kw_learner_free(advice->learner);
        advice->learner = NULL;
        memset(&advice->sampler, 0, sizeof(advice->sampler));
        kw_str_resp_simple(call->out, "OK");
    } else {
        evaluate_locally(worker->server, call->resp, call->out);
    }
    pthread_mutex_unlock(&advice->lock);
}
