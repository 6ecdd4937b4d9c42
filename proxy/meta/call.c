/*
 * See call.h. A request goes to the main thread, which has the connection to the service, and returns with the reply.
 * Meanwhile, it waits in its session's queue. A write has a request ID, so the metadata client may repeat it when a
 * metadata node is lost: the service applies it only once.
 */
#include "proxy/meta/call.h"

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/random.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/follow.h"
#include "proxy/request/visit.h"
#include "proxy/session/session.h"

enum { EXTRA_ARGS = 3 }; /* ID, its value, and CHECKED */

struct question {
    struct kw_message message;
    struct kw_server *server;
    struct kw_worker *home;
    struct kw_request *req; /* borrowed; asynchronous until the reply is back */
    char **argv;            /* own, with their bytes */
    size_t *argv_len;       /* own */
    size_t argc;
    int resp;
    bool changes;
    struct kw_str out;            /* own */
    kw_keyway_reply_fn *on_reply; /* NULL: the client gets the reply */
    void *ctx;
};

static void put_error(struct kw_str *out, int err, bool changes) {
    kw_str_clear(out);
    switch (err) {
    case KW_EUNREACHABLE:
        kw_str_resp_error(out, "ERR No metadata node is reachable. The command did not run. See INFO metadata.");
        break;
    case KW_ELIMIT:
        kw_str_resp_error(out, "ERR The request is too large, or too many metadata requests are pending. Send it "
                               "directly to a metadata node.");
        break;
    case KW_ELINKLOST:
    case KW_ETIMEOUT:
        if (changes) {
            kw_str_resp_error(
                out,
                "INDOUBT The metadata service did not respond in time. The change may or may not have been applied.");
        } else {
            kw_str_resp_error(out, "TIMEOUT The metadata service did not respond in time");
        }
        break;
    default: kw_str_resp_error(out, "ERR Metadata service request failed: %s", kw_error_text(err)); break;
    }
}

static void question_home(struct kw_worker *worker, struct kw_message *message) {
    struct question *question = KW_CONTAINER_OF(message, struct question, message);
    if (question->on_reply) {
        question->on_reply(worker, question->req, &question->out, question->ctx);
    } else {
        kw_request_finish_async(worker, question->req, &question->out);
    }
    kw_str_deinit(&question->out);
    for (size_t i = 0; i < question->argc; i++) kw_free(question->argv[i]);
    kw_free((void *)question->argv);
    kw_free(question->argv_len);
    kw_free(question);
}

static void on_answer(void *ctx, int err, const char *reply, size_t len) {
    struct question *question = ctx;
    if (err) {
        put_error(&question->out, err, question->changes);
    } else {
        kw_str_append(&question->out, reply, len);
    }
    question->message.run = question_home;
    bool posted = kw_worker_post(question->home, &question->message);
    KW_ASSERT(posted); /* a worker does not end while it has an asynchronous request */
}

/* Runs on the main thread. */
static void question_ask(struct kw_worker *worker, struct kw_message *message) {
    struct question *question = KW_CONTAINER_OF(message, struct question, message);
    struct kw_meta_client_ask ask = {
        .argc = question->argc,
        .argv = (const char *const *)question->argv,
        .argv_len = question->argv_len,
        .resp = question->resp,
        .repeatable = true,
        .fn = on_answer,
        .ctx = question,
    };
    (void)worker;
    int err = kw_follow_ask(question->server->follow, &ask);
    if (err) on_answer(question, err, NULL, 0);
}

static void add_arg(struct question *question, const char *bytes, size_t len) {
    question->argv[question->argc] = kw_strndup(bytes, len);
    question->argv_len[question->argc++] = len;
}

/* Appends ID and 32 hexadecimal digits. */
static void add_request_id(struct question *question) {
    char text[KW_REQUEST_ID_TEXT];
    kw_random_hex(text, sizeof(text));
    add_arg(question, "ID", 2);
    add_arg(question, text, sizeof(text) - 1);
}

static struct question *question_new(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv,
                                     size_t argc, bool changes) {
    struct question *question = kw_calloc(1, sizeof(*question));
    question->message.run = question_ask;
    question->server = worker->server;
    question->home = worker;
    question->req = req;
    question->changes = changes;
    question->argv = (char **)kw_calloc(argc + EXTRA_ARGS, sizeof(char *));
    question->argv_len = kw_calloc(argc + EXTRA_ARGS, sizeof(*question->argv_len));
    add_arg(question, argv[0].data, argv[0].len);
    if (changes) add_request_id(question);
    for (size_t i = 1; i < argc; i++) add_arg(question, argv[i].data, argv[i].len);
    worker->async_requests++;
    return question;
}

void kw_keyway_forward(struct kw_command_call *call, bool changes, bool checked) {
    struct kw_worker *worker = call->session->worker;
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    struct question *question = question_new(worker, req, call->argv, call->argc, changes);
    question->resp = call->resp;
    if (checked) add_arg(question, "CHECKED", 7);
    kw_server_post(worker->server, &question->message);
}

void kw_keyway_write(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                     kw_keyway_reply_fn *on_reply, void *ctx) {
    struct question *question = question_new(worker, req, argv, argc, true);
    question->resp = 2;
    question->on_reply = on_reply;
    question->ctx = ctx;
    kw_server_post(worker->server, &question->message);
}
