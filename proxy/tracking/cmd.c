/*
 * CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR. Checks and error texts are those of Redis 7.0 (networking.c:
 * clientCommand, tracking.c).
 */
#include "base/alloc.h"
#include "base/args.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/peer_task.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/handler.h"
#include "proxy/tracking/internal.h"

enum action { ACTION_INVALID, ACTION_ON, ACTION_OFF };

/* The arguments of CLIENT TRACKING, kept during the lookup of the REDIRECT client. */
struct tracking_args {
    struct kw_tracking_options options; /* owned */
    enum action action;
    struct kw_str error;    /* owned; error in an option after REDIRECT, sent only if that client exists */
    struct kw_request *req; /* borrowed; valid until it is completed */
    bool found;
};

static void args_free(struct tracking_args *args) {
    kw_args_deinit(&args->options.prefixes);
    kw_str_deinit(&args->error);
    kw_free(args);
}

/* Parses the option at argv[*i]. Writes args->error if it is invalid. */
static void parse_option(struct kw_command_call *call, struct tracking_args *args, size_t *i) {
    struct kw_tracking_options *options = &args->options;
    const struct kw_arg *arg = &call->argv[*i];
    bool more = *i + 1 < call->argc;
    long long id;
    if (kw_arg_is(arg, "redirect") && more) {
        if (options->redirect) {
            kw_str_resp_error(&args->error, "ERR A client can only redirect to a single other client");
        } else if (!kw_arg_int(&call->argv[++*i], &id)) {
            kw_str_resp_error(&args->error, "ERR value is not an integer or out of range");
        } else {
            options->redirect = id ? (uint64_t)id : UINT64_MAX; /* no client has ID 0 */
        }
    } else if (kw_arg_is(arg, "bcast")) {
        options->bcast = true;
    } else if (kw_arg_is(arg, "optin")) {
        options->optin = true;
    } else if (kw_arg_is(arg, "optout")) {
        options->optout = true;
    } else if (kw_arg_is(arg, "noloop")) {
        options->noloop = true;
    } else if (kw_arg_is(arg, "prefix") && more) {
        kw_args_add(&options->prefixes, &call->argv[++*i], 1);
    } else {
        kw_str_resp_error(&args->error, "ERR syntax error");
    }
}

/* Returns the first prefix at or after index `from` that overlaps `prefix`, or NULL. */
static const struct kw_arg *find_overlap(const struct kw_arg *prefix, const struct kw_args *others, size_t from) {
    for (size_t i = from; i < others->argc; i++) {
        if (kw_arg_overlaps(*prefix, others->argv[i])) return &others->argv[i];
    }
    return NULL;
}

/* Returns false and writes an error if two prefixes overlap, which would cause duplicate invalidations. */
static bool check_prefixes(struct kw_str *out, const struct kw_tracking_options *options,
                           const struct kw_tracking_options *current) {
    for (size_t i = 0; i < options->prefixes.argc; i++) {
        const struct kw_arg *added = &options->prefixes.argv[i];
        const struct kw_arg *existing = current ? find_overlap(added, &current->prefixes, 0) : NULL;
        const struct kw_arg *clash = existing ? existing : find_overlap(added, &options->prefixes, i + 1);
        if (!clash) continue;
        struct kw_arg shown = kw_tracking_client_prefix(added), other = kw_tracking_client_prefix(clash);
        kw_str_resp_error(
            out, "ERR Prefix '%.*s' overlaps with %s prefix '%.*s'. Prefixes for a single client must not overlap.",
            (int)shown.len, shown.data, existing ? "an existing" : "another provided", (int)other.len, other.data);
        return false;
    }
    return true;
}

static const char *find_conflict(const struct kw_tracking_options *options, const struct kw_tracking_options *current) {
    if (!options->bcast && options->prefixes.argc) return "PREFIX option requires BCAST mode to be enabled";
    if (current && current->bcast != options->bcast) {
        return "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it "
               "with a different mode.";
    }
    if (options->bcast && (options->optin || options->optout)) return "OPTIN and OPTOUT are not compatible with BCAST";
    if (options->optin && options->optout) return "You can't specify both OPTIN mode and OPTOUT mode";
    if (current && ((options->optin && current->optout) || (options->optout && current->optin))) {
        return "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it "
               "with a different mode.";
    }
    return NULL;
}

/*
 * Starts tracking. Prefixes accumulate across calls, newest first, and no prefix means all keys. The latest call sets
 * all other options.
 */
static void start_tracking(struct kw_session *session, struct kw_tracking_options *options, struct kw_request *req) {
    const struct kw_tracking_options *current = kw_tracking_options(session);
    bool has_all = !options->bcast || options->prefixes.argc > 0;
    for (size_t i = 0; current && i < current->prefixes.argc; i++) has_all |= current->prefixes.argv[i].len == 0;
    if (!has_all) kw_args_add(&options->prefixes, &(struct kw_arg){"", 0}, 1);
    if (current) {
        kw_args_add(&options->prefixes, current->prefixes.argv, current->prefixes.argc);
        options->databases = current->databases;
    }
    kw_tracking_start(session, options, req);
}

/* Defers the reply. Later commands wait for it, because they must be tracked. */
static struct kw_request *reply_later(struct kw_command_call *call) {
    struct kw_request *req = kw_request_enqueue_async(&call->session->pipeline, call->cmd);
    kw_request_enqueue_add_flags(req, KW_REQF_EXCLUSIVE);
    return req;
}

/* Returns true if tracking must be started. Otherwise, handles OFF or the error and writes the reply. */
static bool wants_start(struct kw_session *session, const struct tracking_args *args, struct kw_str *out) {
    const struct kw_tracking_options *current = kw_tracking_options(session);
    const char *reason = args->action == ACTION_ON ? find_conflict(&args->options, current) : NULL;
    if (args->error.len) {
        kw_str_append(out, args->error.data, args->error.len);
    } else if (args->action == ACTION_OFF) {
        kw_tracking_stop(session);
        kw_str_resp_simple(out, "OK");
    } else if (args->action == ACTION_INVALID) {
        kw_str_resp_error(out, "ERR syntax error");
    } else if (reason) {
        kw_str_resp_error(out, "ERR %s", reason);
    } else {
        return check_prefixes(out, &args->options, current);
    }
    return false;
}

static void lookup_target(struct kw_worker *worker, void *context) {
    struct tracking_args *args = context;
    struct kw_session *session = kw_session_find(worker, args->options.redirect);
    if (!session) return;
    kw_tracking_redirect_add_target(session, false);
    args->options.redirect_worker = worker->index;
    args->found = true;
}

/* `doubt` says why the target may exist although it was not found, or is NULL. */
static void finish_lookup(struct kw_worker *worker, struct tracking_args *args, const char *doubt) {
    struct kw_session *session = kw_session_of(args->req->pipeline);
    struct kw_str out = {0};
    if (!args->found && doubt) {
        kw_str_resp_error(&out, "TRYAGAIN Cannot find the REDIRECT client, because %s. Tracking is unchanged.", doubt);
    } else if (!args->found) {
        kw_str_resp_error(&out, "ERR The client ID you want redirect to does not exist");
    } else if (!session) {
        kw_str_resp_simple(&out, "OK"); /* the requesting client has disconnected */
    } else if (wants_start(session, args, &out)) {
        start_tracking(session, &args->options, args->req);
    }
    if (out.len) kw_async_finish(worker, args->req, &out);
    kw_str_deinit(&out);
    args_free(args);
}

static void on_remote_lookup(const struct kw_peer_task *task, void *context) {
    struct tracking_args *args = context;
    args->found = task->count > 0;
    if (args->found) args->options.redirect_proxy = kw_arg_digits(task->text.data, task->text.data + task->text.len);
    finish_lookup(task->home, args, task->doubt.data);
}

static void on_local_lookup(struct kw_worker *worker, void *context) {
    struct tracking_args *args = context;
    if (args->found)
        finish_lookup(worker, args, NULL);
    else
        kw_tracking_redirect_add_remote_target(worker, args->options.redirect, on_remote_lookup, args);
}

/* As in Redis, options are parsed left to right, so an unknown REDIRECT client takes precedence over later errors. */
void kw_tracking_cmd(struct kw_command_call *call) {
    struct kw_worker *worker = call->session->worker;
    struct tracking_args *args = kw_calloc(1, sizeof(*args));
    if (kw_arg_is(&call->argv[2], "on")) args->action = ACTION_ON;
    if (kw_arg_is(&call->argv[2], "off")) args->action = ACTION_OFF;
    for (size_t i = 3; i < call->argc && !args->error.len; i++) parse_option(call, args, &i);
    if (args->options.redirect) {
        args->req = reply_later(call);
        kw_server_walk(worker->server, &worker->mailbox, lookup_target, on_local_lookup, args);
        return;
    }
    if (wants_start(call->session, args, call->out)) start_tracking(call->session, &args->options, reply_later(call));
    args_free(args);
}

void kw_tracking_cmd_caching(struct kw_command_call *call) {
    const struct kw_tracking_options *current = kw_tracking_options(call->session);
    bool yes = kw_arg_is(&call->argv[2], "yes");
    if (!current) {
        kw_str_resp_error(call->out, "ERR CLIENT CACHING can be called only when the client is in tracking mode with "
                                     "OPTIN or OPTOUT mode enabled");
    } else if (!yes && !kw_arg_is(&call->argv[2], "no")) {
        kw_str_resp_error(call->out, "ERR syntax error");
    } else if (yes && !current->optin) {
        kw_str_resp_error(call->out, "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.");
    } else if (!yes && !current->optout) {
        kw_str_resp_error(call->out, "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.");
    } else {
        kw_tracking_set_caching(call->session, yes ? KW_CACHING_YES : KW_CACHING_NO);
        kw_str_resp_simple(call->out, "OK");
    }
}

void kw_tracking_cmd_getredir(struct kw_command_call *call) {
    const struct kw_tracking_options *current = kw_tracking_options(call->session);
    kw_str_resp_int(call->out, current ? (long long)current->redirect : -1);
}

void kw_tracking_cmd_info(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    const struct kw_tracking_options *current = kw_tracking_options(session);
    enum kw_caching caching = session->pipeline.caching;
    const struct {
        const char *name;
        bool on;
    } flags[] = {
        {"off", !current},
        {"on", current},
        {"bcast", current && current->bcast},
        {"optin", current && current->optin},
        {"caching-yes", current && current->optin && caching == KW_CACHING_YES},
        {"optout", current && current->optout},
        {"caching-no", current && current->optout && caching == KW_CACHING_NO},
        {"noloop", current && current->noloop},
        {"broken_redirect", kw_tracking_is_broken(session)},
    };
    size_t count = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(flags); i++) count += flags[i].on;
    kw_str_resp_map(call->out, call->resp, 3);
    kw_str_resp_text(call->out, "flags");
    kw_str_resp_set(call->out, call->resp, count);
    for (size_t i = 0; i < KW_ARRAY_LEN(flags); i++) {
        if (flags[i].on) kw_str_resp_text(call->out, flags[i].name);
    }
    kw_str_resp_named_int(call->out, "redirect", current ? (long long)current->redirect : -1);
    kw_str_resp_text(call->out, "prefixes");
    kw_str_resp_array(call->out, current ? current->prefixes.argc : 0);
    for (size_t i = 0; current && i < current->prefixes.argc; i++) {
        struct kw_arg prefix = kw_tracking_client_prefix(&current->prefixes.argv[i]);
        kw_str_resp_bulk(call->out, prefix.data, prefix.len);
    }
}
