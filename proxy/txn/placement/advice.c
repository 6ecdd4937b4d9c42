/* Collects the samples of all workers under a mutex, and reports them from the first worker. */
#include "proxy/txn/placement/advice.h"

#include <pthread.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/family_learning/learner.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "cluster/txn/txn.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"

enum { REPORT_MS = 1000, LATEST_TTL_MS = 10 * 1000, TIMEOUT_MS = 2000 };

struct kw_txn_advice {
    pthread_mutex_t lock;
    struct kw_sampler sampler;
    bool is_due; /* there are new samples, or the status page wants new results */
    uint64_t reported_ms;
    struct kw_learner *learner; /* owned; only without a metadata service, and NULL until it is needed */
    struct kw_str latest;       /* owned; the results in RESP3 */
    uint64_t latest_ms;
};

struct kw_txn_advice *kw_txn_advice_new(void) {
    struct kw_txn_advice *advice = kw_calloc(1, sizeof(*advice));
    pthread_mutex_init(&advice->lock, NULL);
    return advice;
}

void kw_txn_advice_free(struct kw_txn_advice *advice) {
    pthread_mutex_destroy(&advice->lock);
    kw_learner_free(advice->learner);
    kw_str_deinit(&advice->latest);
    kw_free(advice);
}

/* ---- Sampling */

enum { NAME_MAX_BYTES = 256 };

/* The keys of one operation, under their stored names. */
struct selection {
    struct kw_arg names[KW_SAMPLE_KEYS];
    size_t count;
    unsigned slot;       /* of the first name */
    struct kw_arg other; /* the first key in another slot, for which `names` keeps room; or NULL data */
    uint8_t traits;
};

static void select_key(struct selection *selection, struct kw_arg stored, unsigned slot) {
    if (selection->count == 0) selection->slot = slot;
    if (slot != selection->slot && !selection->other.data)
        selection->other = stored;
    else if (selection->count < KW_SAMPLE_KEYS - 1)
        selection->names[selection->count++] = stored;
}

/* Returns the start of the application's name for a key, which may be in `buffer`. */
static struct kw_arg restore_name(struct kw_arg stored, char buffer[NAME_MAX_BYTES]) {
    size_t len = stored.len < NAME_MAX_BYTES ? stored.len : NAME_MAX_BYTES;
    return kw_families_restore_any(kw_namespace_families(), stored.data, len, buffer);
}

static bool is_number(struct kw_arg text) {
    for (size_t i = 0; i < text.len; i++) {
        if (!strchr("0123456789.-", text.data[i])) return false;
    }
    return true;
}

/* Returns true if a key that the program has used starts with the first segment of this name. */
static bool resembles_used_key(const struct kw_txn_program *program, struct kw_arg stored) {
    char buffer[NAME_MAX_BYTES], used_buffer[NAME_MAX_BYTES];
    struct kw_arg name = restore_name(stored, buffer), segment = kw_arg_cut(&name, ':');
    for (size_t i = 0; i < program->used_keys.argc; i++) {
        if (kw_arg_overlaps(restore_name(program->used_keys.argv[i], used_buffer), segment)) return true;
    }
    return false;
}

/*
 * Some libraries pass timestamps and job IDs in KEYS. The proxy removes those (lua/rewrite/script_plan.h), unless the
 * script computes keys. A name that is unused in this call still counts as a key if it looks like the others. So does
 * the namespace from which the script builds its names, because a family must cover it.
 */
static bool is_argument(const struct kw_txn_program *program, const struct kw_txn_summary *summary,
                        struct kw_arg name) {
    if (!program->has_undeclared || !kw_txn_program_is_lone_script(program)) return false;
    if (name.len > NAME_MAX_BYTES) return false; /* a node does not report its use */
    if (kw_slot_has_tag(name.data, name.len) || resembles_used_key(program, name)) return false;
    size_t used = program->used_keys.argc;
    bool knows_all_uses = used > 0 && used < KW_TXN_USED_KEYS_MAX && summary->ran && !summary->tried_copies;
    return knows_all_uses || is_number(name);
}

/* A script's deferred writes declare their keys too, but the client has not. */
static bool client_declares_key(const struct kw_txn_program *program) {
    for (size_t i = 0; i < program->command_count - program->deferred_count; i++) {
        if (program->commands[i].slot >= 0) return true;
    }
    return false;
}

static void select_keys(struct selection *selection, const struct kw_txn_program *program,
                        const struct kw_txn_summary *summary) {
    bool declares_key = client_declares_key(program);
    for (size_t i = 0; i < program->key_count; i++) {
        const struct kw_txn_key *key = program->keys[i];
        if (key->name.len == 0 || kw_namespace_is_internal(key->name.data, key->name.len)) continue;
        if (key->declared && is_argument(program, summary, key->name))
            selection->traits |= KW_SAMPLE_HAS_ARGUMENTS;
        else
            select_key(selection, key->name, key->slot);
        if (selection->other.data && selection->count == KW_SAMPLE_KEYS - 1) break;
    }
    for (size_t i = 0; i < program->used_keys.argc; i++) {
        struct kw_arg name = program->used_keys.argv[i];
        const struct kw_txn_key *key = kw_txn_program_find_key(program, name);
        if ((key && key->declared) || kw_namespace_is_internal(name.data, name.len)) continue;
        selection->traits |= KW_SAMPLE_COMPUTES_KEYS | (declares_key ? 0 : KW_SAMPLE_DECLARES_NO_KEY);
        if (!key) select_key(selection, name, kw_slot_of_key(name.data, name.len));
    }
    /* A key in another slot comes last, so that the sample keeps its name. */
    if (selection->other.data) selection->names[selection->count++] = selection->other;
}

void kw_txn_advice_sample(struct kw_worker *worker, const struct kw_txn_program *program,
                          const struct kw_txn_summary *summary, uint64_t elapsed_us) {
    struct kw_server *server = worker->server;
    if (kw_server_limits(server)->family_learning == KW_LEARNING_OFF) return;
    struct selection selection = {.traits = summary->distributed || summary->used_remote ? KW_SAMPLE_SPANS_SHARDS : 0};
    select_keys(&selection, program, summary);
    bool spans_slots = selection.other.data || selection.traits & KW_SAMPLE_HAS_ARGUMENTS;
    if (selection.count == 0 || !spans_slots) return;
    /* Libraries pass "" for an optional key. It has a slot too, and no family can cover it. */
    if (program->source_count > 0 && kw_txn_program_find_key(program, kw_arg_of("")))
        selection.traits |= KW_SAMPLE_HAS_ARGUMENTS;

    char buffers[KW_SAMPLE_KEYS][NAME_MAX_BYTES];
    for (size_t i = 0; i < selection.count; i++) selection.names[i] = restore_name(selection.names[i], buffers[i]);
    struct kw_sample sample = {.weight = 1,
                               .us = (uint32_t)elapsed_us,
                               .attempts = summary->ran ? (uint16_t)summary->attempts : 0,
                               .traits = selection.traits};
    kw_sampler_set_keys(&sample, selection.names, selection.count);
    bool is_long = summary->script_hops >= KW_TXN_LONG_SCRIPT_HOPS || summary->used_list;
    if (is_long && program->source_count == 1)
        kw_sampler_set_script(
            &sample, kw_script_original(worker->scripts.cache, kw_arg_of(program->sources[0].sha1), true).data);
    pthread_mutex_lock(&server->advice->lock);
    kw_sampler_add(&server->advice->sampler, &sample);
    server->advice->is_due = true;
    pthread_mutex_unlock(&server->advice->lock);
}

/* ---- Results. The caller of these two functions holds the lock. */

static void evaluate_locally(struct kw_server *server, int resp, struct kw_str *out) {
    struct kw_txn_advice *advice = server->advice;
    struct kw_learner_policy policy = {kw_namespace_families(), kw_server_limits(server)->family_learning_deny,
                                       .obstacle =
                                           "Moving keys requires the metadata service. Without it, set 'family'."};
    if (!advice->learner) advice->learner = kw_learner_new();
    kw_learner_update(advice->learner, &advice->sampler, &policy, kw_clock_ms());
    kw_learner_print(advice->learner, resp, out);
}

/* Sends the samples, and then `option` unless that is NULL. `request` specifies how to handle the results. */
static void send_samples(struct kw_worker *worker, const char *option, struct kw_meta_client_call_request request) {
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
    kw_meta_client_call(worker->leader, &request);
    kw_str_deinit(&samples);
}

static bool on_reported(void *ctx, const char *reply, size_t len) {
    struct kw_txn_advice *advice = ctx;
    if (reply[0] != '*') return true;
    pthread_mutex_lock(&advice->lock);
    kw_str_set(&advice->latest, reply, len);
    advice->latest_ms = kw_clock_ms();
    pthread_mutex_unlock(&advice->lock);
    return true;
}

void kw_txn_advice_tick(struct kw_worker *worker) {
    struct kw_txn_advice *advice = worker->server->advice;
    uint64_t now_ms = kw_worker_now_us(worker) / 1000;
    if (worker->index != 0 || worker->draining || now_ms - advice->reported_ms < REPORT_MS) return;
    pthread_mutex_lock(&advice->lock);
    if (advice->is_due && !worker->server->meta_sync) {
        kw_str_clear(&advice->latest);
        evaluate_locally(worker->server, 3, &advice->latest);
        advice->latest_ms = now_ms;
    } else if (advice->is_due && kw_worker_leader(worker)) {
        send_samples(worker, NULL, (struct kw_meta_client_call_request){.resp = 3, .fn = on_reported, .ctx = advice});
    }
    advice->is_due = false;
    advice->reported_ms = now_ms;
    pthread_mutex_unlock(&advice->lock);
}

void kw_txn_advice_print_latest(struct kw_txn_advice *advice, struct kw_str *out) {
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
    kw_async_finish(query->worker, query->req, &(struct kw_str){.data = (char *)reply, .len = len});
    kw_worker_wake(query->worker); /* this may run from a timer */
    kw_free(query);
    return true;
}

void kw_txn_advice_cmd(struct kw_command_call *call) {
    struct kw_worker *worker = call->session->worker;
    struct kw_txn_advice *advice = worker->server->advice;
    bool resets = call->argc > 2;
    if (resets && !kw_arg_is(&call->argv[2], "reset")) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    pthread_mutex_lock(&advice->lock);
    if (kw_worker_leader(worker)) {
        struct query *query = kw_malloc(sizeof(*query));
        *query = (struct query){worker, kw_request_enqueue_async(&call->session->pipeline, call->cmd)};
        send_samples(worker, resets ? "RESET" : "NOW",
                     (struct kw_meta_client_call_request){.resp = call->resp, .fn = on_advice, .ctx = query});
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
