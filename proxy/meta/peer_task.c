/*
 * Runs a command on this proxy, and then on the others through the metadata leader (meta/proxies/relay.c). The question
 * is the command in RESP. An answer is the count in decimal, a newline and the text, or empty if the command failed.
 *
 * A worker asks over its tagged connection, so a slow proxy delays no other request. Questions arrive on the main
 * thread, and run on a worker as a request without a client.
 */
#include "proxy/meta/peer_task.h"

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/resp.h"
#include "base/warning.h"
#include "meta/state/proxy_record.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/meta/sync.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"

enum {
    ASK_TIMEOUT_MS = 4000, /* the leader gives up on a proxy after at most 3 seconds */
    PART_BYTES = KW_META_CLIENT_REQUEST_BYTES_MAX / 2,
};

static const char no_leader[] = "the metadata leader did not respond";

static void task_free(struct kw_peer_task *task) {
    kw_args_deinit(&task->args);
    kw_free(task->ids);
    kw_str_deinit(&task->text);
    kw_str_deinit(&task->doubt);
    kw_free(task);
}

void kw_peer_task_doubt(struct kw_peer_task *task, const char *reason) {
    if (!task->doubt.len) kw_str_append_text(&task->doubt, reason);
}

static bool has_found_client(const struct kw_peer_task *task) {
    return task->is_single && task->count > 0;
}

static bool is_in_doubt(const struct kw_peer_task *task) {
    return task->doubt.len && !has_found_client(task);
}

/* Starts the local run. Returns false after writing an error. */
static bool start(struct kw_peer_task *task, struct kw_worker *home, struct kw_str *error) {
    task->home = home;
    /* A client can arrive here after this run, and leave the old process before the run there. */
    if (task->command->changes && home->server->taking_over) kw_peer_task_doubt(task, "a hot restart is in progress");
    return task->command->start(task, error);
}

/* ---- asking */

static void finish(struct kw_peer_task *task) {
    if (task->on_results) {
        task->on_results(task, task->ctx);
        kw_async_withdraw(task->home, task->req);
        task_free(task);
        return;
    }
    struct kw_str out = {0};
    const char *name = task->req->plan.cmd->name;
    bool in_doubt = is_in_doubt(task);
    if (in_doubt && task->command->changes) {
        kw_str_resp_error(&out,
                          "INDOUBT '%s' may have missed some clients, because %s. Try again, or run `keyway-cli "
                          "status` to check the proxies.",
                          name, task->doubt.data);
    } else {
        /* Libraries such as RQ cannot start if CLIENT LIST fails. */
        if (in_doubt) {
            kw_warning("clients", 1,
                       "CLIENT LIST returned an incomplete list, because %s. Run `keyway-cli status` to check the "
                       "proxies.",
                       task->doubt.data);
        }
        task->command->reply(task, kw_request_resp(task->req), &out);
    }
    kw_async_finish(task->home, task->req, &out);
    kw_str_deinit(&out);
    task_free(task);
}

/* `raw` is a bulk string or null. */
static void add_answer(struct kw_peer_task *task, struct kw_arg address, struct kw_arg raw) {
    struct kw_resp_reader reader = kw_resp_reader_over(raw.data, raw.len);
    struct kw_arg text = kw_resp_take_string(&reader);
    uint64_t count;
    if (kw_arg_uint(kw_arg_cut(&text, '\n'), KW_RELAY_ANSWERS_MAX, &count)) {
        task->count += count;
        if (text.len) kw_str_append(&task->text, text.data, text.len);
    } else if (!task->doubt.len) {
        kw_str_printf(&task->doubt, "proxy %.*s did not return a result", (int)address.len, address.data);
    }
}

static bool on_answers(void *ctx, const char *reply, size_t len) {
    struct kw_peer_task *task = ctx;
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    for (size_t pairs = kw_resp_take_array(&reader) / 2; pairs > 0; pairs--) {
        struct kw_arg address = kw_resp_take_string(&reader), raw = kw_resp_take_raw(&reader);
        if (!reader.failed) add_answer(task, address, raw);
    }
    if (reader.failed) kw_peer_task_doubt(task, no_leader);
    struct kw_worker *home = task->home;
    finish(task);
    kw_worker_wake(home); /* a timeout comes from a timer, and the reply must not wait for the next event */
    return true;
}

/* Asks the proxy that has this client, or all proxies if it is 0. Returns true if on_answers() will run. */
static bool ask_others(struct kw_peer_task *task, uint64_t client_id) {
    const struct kw_server *server = task->home->server;
    if (task->command->is_local || has_found_client(task)) return false;
    struct kw_meta_client *leader = kw_worker_leader(task->home);
    if (!leader) return false;
    struct kw_str question = {0}, client = {0};
    bool asked = false;
    kw_resp_command_argv(&question, task->args.argv, task->args.argc);
    kw_str_printf(&client, "%llu",
                  (unsigned long long)(client_id < KW_CLIENT_ID_LIMIT ? client_id : KW_CLIENT_ID_LIMIT));
    if (!kw_family_sync_is_confirmed(server)) {
        kw_peer_task_doubt(task, no_leader);
    } else if (question.len > KW_META_CLIENT_REQUEST_BYTES_MAX) {
        kw_peer_task_doubt(task, "the command is too large to send to the other proxies");
    } else {
        struct kw_arg argv[] = {kw_arg_of("KEYWAY"),       kw_arg_of("PROXY"),
                                kw_arg_of("ASK"),          kw_arg_of(server->info.run_id),
                                {client.data, client.len}, {question.data, question.len}};
        struct kw_meta_client_call_request request = {.argv = argv,
                                                      .argc = KW_ARRAY_LEN(argv),
                                                      .resp = 2,
                                                      .timeout_ms = ASK_TIMEOUT_MS,
                                                      .at_most_once = task->command->changes,
                                                      .fn = on_answers,
                                                      .ctx = task};
        kw_meta_client_call(leader, &request);
        asked = true;
    }
    kw_str_deinit(&client);
    kw_str_deinit(&question);
    return asked;
}

void kw_peer_task_run(struct kw_command_call *call, const struct kw_peer_command *command) {
    KW_ASSERT(command->start && command->reply);
    struct kw_pipeline *pipeline = &call->session->pipeline;
    struct kw_peer_task *task = kw_malloc(sizeof(*task));
    *task = (struct kw_peer_task){.command = command, .caller_id = pipeline->id};
    kw_args_add(&task->args, call->argv, call->argc);
    if (!start(task, call->session->worker, call->out)) {
        task_free(task);
        return;
    }
    task->req = kw_request_enqueue_async(pipeline, call->cmd);
    kw_request_enqueue_add_flags(task->req, KW_REQF_STEPS); /* its effect may be to close this connection */
}

void kw_peer_task_ask(struct kw_worker *home, uint64_t client_id, struct kw_args *args, kw_peer_results_fn *on_results,
                      void *ctx) {
    static const struct kw_peer_command repeatable = {.changes = false};
    KW_ASSERT(on_results);
    struct kw_peer_task *task = kw_malloc(sizeof(*task));
    *task = (struct kw_peer_task){
        .command = &repeatable, .args = *args, .home = home, .on_results = on_results, .ctx = ctx};
    *args = (struct kw_args){0};
    task->req = kw_request_new(home);
    kw_async_begin(home, task->req);
    if (!ask_others(task, client_id)) finish(task);
}

/* ---- answering */

/* Runs on the main thread. If a part is lost, the leader reports that there is no answer. */
static void send_answer(struct kw_worker *worker, void *ctx) {
    struct kw_peer_task *task = ctx;
    KW_ASSERT(!worker && !task->caller_id);
    struct kw_meta_client *client = kw_meta_sync_client(task->home->server->meta_sync);
    struct kw_str answer = {0};
    if (!is_in_doubt(task) && task->text.len < KW_RELAY_ANSWERS_MAX) {
        kw_str_printf(&answer, "%llu\n", (unsigned long long)task->count);
        if (task->text.len) kw_str_append(&answer, task->text.data, task->text.len);
    }
    size_t sent = 0;
    for (bool more = true; more; sent += PART_BYTES) {
        struct kw_meta_client_request request = {.resp = 2};
        more = answer.len - sent > PART_BYTES;
        kw_resp_command_start(&request.command, more, "KEYWAY PROXY ANSWER %llu %.*s",
                              (unsigned long long)task->question_id, more ? PART_BYTES : (int)(answer.len - sent),
                              answer.len ? answer.data + sent : "");
        if (more) kw_str_resp_text(&request.command, "MORE");
        if (kw_meta_client_send(client, &request) != 0) break;
    }
    kw_str_deinit(&answer);
    task_free(task);
}

static kw_thread_fn run_question;

/* Passes the task to the first worker that still runs. Any thread. */
static void post_question(struct kw_server *server, struct kw_peer_task *task) {
    for (unsigned i = 0; i < server->worker_count; i++) {
        if (kw_mailbox_call(&server->workers[i].mailbox, run_question, task)) return;
    }
    task_free(task); /* the process has no clients left, and is about to deregister */
}

static void run_question(struct kw_worker *worker, void *ctx) {
    struct kw_peer_task *task = ctx;
    KW_ASSERT(!task->caller_id && !task->req);
    struct kw_str error = {0};
    /* An earlier message of the same batch has closed the mailbox, so the task could not return here. */
    if (worker->stopping) {
        post_question(worker->server, task);
        return;
    }
    task->req = kw_request_new(worker);
    kw_async_begin(worker, task->req);
    if (!start(task, worker, &error)) {
        kw_peer_task_doubt(task, error.data);
        kw_peer_task_done(worker, task);
    }
    kw_str_deinit(&error);
}

void kw_peer_task_answer(struct kw_server *server, uint64_t question_id, struct kw_args *args,
                         const struct kw_peer_command *command) {
    KW_ASSERT(command->start);
    struct kw_peer_task *task = kw_malloc(sizeof(*task));
    *task = (struct kw_peer_task){.command = command, .args = *args, .question_id = question_id};
    *args = (struct kw_args){0};
    post_question(server, task);
}

void kw_peer_task_done(struct kw_worker *home, void *ctx) {
    struct kw_peer_task *task = ctx;
    KW_ASSERT(home == task->home);
    if (!task->caller_id) {
        kw_async_withdraw(home, task->req);
        kw_mailbox_call(&home->server->mailbox, send_answer, task);
    } else if (!ask_others(task, task->id_count == 1 ? task->ids[0] : 0)) {
        finish(task);
    }
}
