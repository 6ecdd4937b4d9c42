/* Commands that cover the clients of all proxies, or of this one without a metadata service. Worker thread, unless
 * noted. */
#pragma once

#include "base/args.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/handler.h"

struct kw_peer_task;
struct kw_server;

struct kw_peer_command {
    /*
     * Starts the command on this proxy, or returns false after writing `error`. kw_peer_task_done() must then run once
     * on task->home, but not inline. Other workers may use the task until then, one at a time, except for `req`.
     */
    bool (*start)(struct kw_peer_task *task, struct kw_str *error);
    /* Writes the reply from the combined results. */
    void (*reply)(const struct kw_peer_task *task, int resp, struct kw_str *out);
    bool changes;  /* it is never repeated, and fails with INDOUBT unless it has reached every proxy */
    bool is_local; /* it covers only this proxy */
};

/* Receives the results of kw_peer_task_ask(). The task is borrowed for the call. */
typedef void kw_peer_results_fn(const struct kw_peer_task *task, void *ctx);

/* One call of such a command. */
struct kw_peer_task {
    const struct kw_peer_command *command;
    struct kw_args args; /* owned; includes the command's name */
    struct kw_worker *home;
    struct kw_request *req;         /* asynchronous */
    uint64_t caller_id;             /* the calling client; 0 if it is connected to another proxy */
    uint64_t question_id;           /* with a caller on another proxy */
    kw_peer_results_fn *on_results; /* only for kw_peer_task_ask(), like `ctx` */
    void *ctx;
    /* Set by `start`. */
    bool is_single; /* the command is complete once it has found one client */
    uint64_t *ids;  /* owned; the client IDs in the command. If there is one, only its proxy is asked. */
    size_t id_count;
    /* The results. Those of the other proxies are added and appended. */
    uint64_t count;
    struct kw_str text;  /* owned */
    struct kw_str doubt; /* owned; see kw_peer_task_doubt() */
};

/* Runs the client's command on all proxies. The client's later commands wait for the reply. */
void kw_peer_task_run(struct kw_command_call *call, const struct kw_peer_command *command);
/*
 * Runs a command of this proxy's own on the other proxy that has this client ID, possibly more than once. Takes
 * ownership of `args`, and leaves it empty. `on_results` runs once on `home`, possibly before this returns.
 */
void kw_peer_task_ask(struct kw_worker *home, uint64_t client_id, struct kw_args *args, kw_peer_results_fn *on_results,
                      void *ctx);
/* Runs another proxy's command and sends the answer. Takes ownership of `args`, and leaves it empty. Main thread. */
void kw_peer_task_answer(struct kw_server *server, uint64_t question_id, struct kw_args *args,
                         const struct kw_peer_command *command);
/* Reports that the run on this proxy has finished. `ctx` is the task, which may be freed. */
void kw_peer_task_done(struct kw_worker *home, void *ctx);
/* Records why the results may be incomplete. `reason` is copied, and follows "because" in messages. */
void kw_peer_task_doubt(struct kw_peer_task *task, const char *reason);
