/*
 * The one interface from the request path to the features. core/, upstream/, request/, session/ and dispatch/ include
 * no feature. They call these functions instead, which proxy/features.c assigns. The table is constant, so link-time
 * optimization makes each call direct. On the request path, a flag guards each, so a plain GET reaches none.
 * Worker thread only.
 */
#pragma once

#include "proxy/core/pipeline.h"

struct kw_arg;
struct kw_call;
struct kw_command;
struct kw_command_call;
struct kw_mapped_command;
struct kw_key_mapping;
struct kw_node;
struct kw_non_atomic;
struct kw_order_step;
struct kw_plan;
struct kw_request_parser;
struct kw_session;

/*
 * A stage takes over a command. It replies, sends requests, or hands the command back through dispatch/dispatch.h. It
 * returns false if the command must wait, and the session then retries it.
 */
typedef bool kw_stage(struct kw_call *call);

/* Runs a command on the proxy: see session/handler.h. */
typedef void kw_command_handler(struct kw_command_call *call);

struct kw_features {
    /* ---- A client or its input has arrived after worker->users_deadline_us. This may block, and close sessions. */
    void (*renew_users)(struct kw_worker *worker);

    /* ---- A command is admitted. Those with `error` write it if the command may not run. */
    bool (*login_default)(struct kw_session *session, struct kw_str *error);
    bool (*allows)(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                   struct kw_str *error);
    bool (*allows_stream)(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, size_t received);
    bool (*rejects_state)(const struct kw_session *session, struct kw_str *error); /* for one that adds such state */
    /* With CLIENT TRACKING: a command starts, or has to wait and keeps its CLIENT CACHING. */
    void (*begin_tracked)(struct kw_session *session, const struct kw_command *cmd);
    void (*keep_caching)(struct kw_session *session, enum kw_caching caching);

    /* ---- It passes the stages that apply to it, in this order. */
    kw_stage *run_script; /* it has KW_CMD_NOSCRIPT, as scripting commands do */
    kw_stage *run_alert;  /* a flag of alert.h is set */
    bool (*defers_stream)(struct kw_call *call, const struct kw_request_parser *parse); /* the same, for an upload */
    bool (*replace_script)(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error);
    kw_stage *run_copy;                                 /* MOVE or COPY, while key names are mapped */
    bool (*map_family)(struct kw_key_mapping *mapping); /* any command, while there are key families */
    bool (*map_script)(struct kw_key_mapping *mapping); /* a call of a script or function */
    kw_stage *run_fenced;
    bool (*queue)(struct kw_call *call); /* inside MULTI; returns false if the command must run now */

    /* ---- Its plan needs more than one node. */
    bool (*widens_watch)(struct kw_session *session, const struct kw_arg *argv, size_t argc,
                         const struct kw_plan *plan);
    kw_stage *run_watch; /* widens_watch() has returned true */
    bool (*may_leave_slot)(const struct kw_call *call);
    bool (*run_leaving_slot)(const struct kw_call *call, int slot);
    bool (*run_unplannable)(const struct kw_call *call, const struct kw_plan *plan);
    bool (*try_broadcast)(const struct kw_call *call); /* returns false to have it broadcast unchanged */

    /* ---- Or it runs on the proxy. */
    kw_stage *run_exec_in_steps;
    kw_command_handler *const *handlers; /* by enum kw_handler */

    /* ---- A request is sent. */
    /* For a cross-slot transaction: carries out KW_ORDER_START, and returns true if it has started. Frees its state. */
    bool (*start_txn)(struct kw_request *req);
    void (*free_txn)(struct kw_request *req);
    /* Carries out KW_ORDER_BATCH, and returns true if the requests have joined a batch. */
    bool (*join_batch)(const struct kw_order_step *step);
    /* With KW_REQF_PUBLISH: choose its slot, make it wait, and precede it on its link. See pubsub/pubsub.h. */
    bool (*route_publish)(const struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv,
                          struct kw_str *frame);
    bool (*may_publish)(struct kw_worker *worker, const struct kw_request *req);
    int (*publishing)(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len);
    /* With CLIENT TRACKING: returns false for an ordinary link. Otherwise sets `*link`, to NULL if `req` must wait. */
    bool (*tracking_route)(const struct kw_request *req, struct kw_node *node, struct kw_link **link);
    /* With CLIENT TRACKING: called before `req` is queued, with the arguments and the result of kw_link_request_send().
     */
    int (*tracking_send)(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len);

    /* ---- Its reply arrives. */
    void (*published)(struct kw_link *link, struct kw_request *req);
    /* With req->fenced: see locks/token_gate.h. */
    bool (*check_token)(struct kw_link *link, struct kw_request *req);
    bool (*unwrap_fenced)(struct kw_request *req);
    /* Returns true if the error reply to a wrapped script has started a transaction, which completes `req`. */
    bool (*resume_script)(struct kw_request *req, const char *error, size_t len);
    void (*forget_script)(struct kw_worker *worker, struct kw_arg text); /* a node could not compile it */
    /* After a command has blocked: returns true if its client keeps waiting instead of getting this error. */
    bool (*resume_wait)(struct kw_link *link, struct kw_request *req, const char *error, size_t len);
    /* Called before req->reply moves to the output of a client with CLIENT TRACKING, or with `restricted_scripts`. */
    void (*tracking_reply)(struct kw_pipeline *pipeline, const struct kw_request *req);
    void (*script_reply)(struct kw_pipeline *pipeline, struct kw_request *req);

    /* ---- Its memory is counted. */
    size_t (*non_atomic_bytes)(const struct kw_non_atomic *queue);
    size_t (*listener_bytes)(const struct kw_session *session); /* for subscriptions and CLIENT TRACKING */

    /* ---- A session changes. */
    void (*replay)(struct kw_session *session); /* at the end of a loop iteration, while it has outdated requests */
    void (*free_non_atomic)(struct kw_non_atomic *queue); /* its transaction has ended */
    void (*closing)(struct kw_session *session);

    /* ---- The cluster changes. */
    /* The slot has a new owner, and the previous one was not fenced. */
    void (*handed_over)(struct kw_node *from, struct kw_node *to, unsigned slot);
    void (*slots_moved)(struct kw_worker *worker);              /* at least one slot has a new owner */
    bool (*needs_leaving_node)(const struct kw_worker *worker); /* a planned failover must not pause it yet */
    void (*topology_changed)(struct kw_worker *worker);
    /* Acknowledged writes in these slot ranges may be lost: see upstream/node_history.h. Must not use a link. */
    void (*writes_lost)(struct kw_worker *worker, uint64_t ranges);
};

extern const struct kw_features kw_features;
