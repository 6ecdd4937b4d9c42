/*
 * CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR. Checks and error texts are those of Redis 7.0 (networking.c:
 * clientCommand, tracking.c).
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"
#include "proxy/tracking/handlers.h"
#include "proxy/tracking/tracking.h"

enum turn { TURN_ON, TURN_OFF, TURN_WRONG };

/* The arguments of CLIENT TRACKING, kept while the client named by REDIRECT is looked for. */
struct wish {
    struct kw_tracking_options options; /* own */
    enum turn turn;
    struct kw_str error;    /* own; error in the options behind REDIRECT, which is sent only if that client exists */
    struct kw_request *req; /* borrowed; lives until it has its reply */
    bool found;
};

static void wish_deinit(struct wish *wish) {
    kw_args_deinit(&wish->options.prefixes);
    kw_str_deinit(&wish->error);
}

static void wish_free(void *context) {
    wish_deinit(context);
    kw_free(context);
}

/* Parses the option at argv[*i]. False when wish->error has been written. */
static bool take_option(struct kw_command_call *call, struct wish *wish, size_t *i) {
    struct kw_tracking_options *options = &wish->options;
    const struct kw_arg *word = &call->argv[*i];
    bool more = *i + 1 < call->argc;
    if (kw_arg_is(word, "redirect") && more) {
        long long id;
        if (options->redirect) {
            kw_str_resp_error(&wish->error, "ERR A client can only redirect to a single other client");
            return false;
        }
        if (!kw_arg_int(&call->argv[++*i], &id)) {
            kw_str_resp_error(&wish->error, "ERR value is not an integer or out of range");
            return false;
        }
        options->redirect = id ? (uint64_t)id : UINT64_MAX; /* no client has the id 0 */
    } else if (kw_arg_is(word, "bcast")) {
        options->bcast = true;
    } else if (kw_arg_is(word, "optin")) {
        options->optin = true;
    } else if (kw_arg_is(word, "optout")) {
        options->optout = true;
    } else if (kw_arg_is(word, "noloop")) {
        options->noloop = true;
    } else if (kw_arg_is(word, "prefix") && more) {
        kw_args_add(&options->prefixes, &call->argv[++*i], 1);
    } else {
        kw_str_resp_error(&wish->error, "ERR syntax error");
        return false;
    }
    return true;
}

/* A prefix as the client has given it. */
static struct kw_arg own_prefix(const struct kw_arg *prefix) {
    const struct kw_space *space = kw_space_of(kw_space_owner(prefix->data, prefix->len));
    return space ? kw_space_restore(space, prefix->data, prefix->len, NULL) : *prefix;
}

/* Returns the first prefix from index `from` on that starts with `prefix` or is its start, or NULL. */
static const struct kw_arg *find_overlap(const struct kw_arg *prefix, const struct kw_args *others, size_t from) {
    for (size_t i = from; i < others->argc; i++) {
        const struct kw_arg *other = &others->argv[i];
        if (memcmp(prefix->data, other->data, prefix->len < other->len ? prefix->len : other->len) == 0) return other;
    }
    return NULL;
}

/*
 * Whether the prefixes are compatible. If one were the beginning of another, the client would get two invalidations for
 * a key.
 */
static bool prefixes_fit(struct kw_str *out, const struct kw_tracking_options *options,
                         const struct kw_tracking_options *now) {
    for (size_t i = 0; i < options->prefixes.argc; i++) {
        const struct kw_arg *mine = &options->prefixes.argv[i];
        const struct kw_arg *existing = now ? find_overlap(mine, &now->prefixes, 0) : NULL;
        const struct kw_arg *clash = existing ? existing : find_overlap(mine, &options->prefixes, i + 1);
        if (!clash) continue;
        struct kw_arg shown = own_prefix(mine), other = own_prefix(clash);
        kw_str_resp_error(
            out, "ERR Prefix '%.*s' overlaps with %s prefix '%.*s'. Prefixes for a single client must not overlap.",
            (int)shown.len, shown.data, existing ? "an existing" : "another provided", (int)other.len, other.data);
        return false;
    }
    return true;
}

static const char *conflict(const struct kw_tracking_options *options, const struct kw_tracking_options *now) {
    if (!options->bcast && options->prefixes.argc) return "PREFIX option requires BCAST mode to be enabled";
    if (now && now->bcast != options->bcast) {
        return "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it "
               "with a different mode.";
    }
    if (options->bcast && (options->optin || options->optout)) return "OPTIN and OPTOUT are not compatible with BCAST";
    if (options->optin && options->optout) return "You can't specify both OPTIN mode and OPTOUT mode";
    if (now && ((options->optin && now->optout) || (options->optout && now->optin))) {
        return "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it "
               "with a different mode.";
    }
    return NULL;
}

/*
 * Starts tracking. Prefixes add up over several calls, with the new ones first; none means all keys. All other options
 * are those of the last call.
 */
static void begin(struct kw_session *session, struct kw_tracking_options *options) {
    const struct kw_tracking_options *now = kw_tracking_options(session);
    bool has_all = !options->bcast || options->prefixes.argc > 0;
    for (size_t i = 0; now && i < now->prefixes.argc; i++) has_all |= now->prefixes.argv[i].len == 0;
    if (!has_all) kw_args_add(&options->prefixes, &(struct kw_arg){"", 0}, 1);
    if (now) kw_args_add(&options->prefixes, now->prefixes.argv, now->prefixes.argc);
    kw_tracking_start(session, options);
}

/* The reply comes later. Commands behind this one wait for it, because they must be tracked. */
static struct kw_request *reply_later(struct kw_command_call *call) {
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    req->flags |= KW_REQF_EXCLUSIVE;
    call->session->pipeline.hold = true;
    return req;
}

/* Whether tracking must be started. If not, the reply has been written. */
static bool wants_start(struct kw_session *session, const struct wish *wish, struct kw_str *out) {
    const struct kw_tracking_options *now = kw_tracking_options(session);
    const char *why = wish->turn == TURN_ON ? conflict(&wish->options, now) : NULL;
    if (wish->error.len) {
        kw_str_append(out, wish->error.data, wish->error.len);
    } else if (wish->turn == TURN_OFF) {
        kw_tracking_stop(session);
        kw_str_resp_simple(out, "OK");
    } else if (wish->turn == TURN_WRONG) {
        kw_str_resp_error(out, "ERR syntax error");
    } else if (why) {
        kw_str_resp_error(out, "ERR %s", why);
    } else {
        return prefixes_fit(out, &wish->options, now);
    }
    return false;
}

static void visit(struct kw_worker *worker, void *context) {
    struct wish *wish = context;
    struct kw_session *session = kw_session_find(worker, wish->options.redirect);
    if (!session) return;
    kw_tracking_make_target(session);
    wish->options.redirect_worker = worker->index;
    wish->found = true;
}

static void found(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    struct wish *wish = context;
    struct kw_session *session = kw_session_of(wish->req->pipeline);
    (void)worker;
    (void)resp;
    if (!wish->found) {
        kw_str_resp_error(out, "ERR The client ID you want redirect to does not exist");
    } else if (!session) {
        kw_str_resp_simple(out, "OK"); /* the client that asked is gone */
    } else if (wants_start(session, wish, out)) {
        begin(session, &wish->options);
        kw_tracking_confirm(session, wish->req);
    }
}

static void find_target(struct kw_command_call *call, const struct wish *said) {
    struct wish *wish = kw_malloc(sizeof(*wish));
    *wish = *said;
    wish->req = reply_later(call);
    struct kw_visit round = {visit, found, wish_free, wish};
    kw_visit_start(call->session->worker, wish->req, &round);
}

/*
 * Options are parsed from left to right, and the client of REDIRECT is looked for at its place among them, as in Redis.
 */
void kw_cmd_client_tracking(struct kw_command_call *call) {
    struct wish wish = {.turn = TURN_WRONG};
    if (kw_arg_is(&call->argv[2], "on")) wish.turn = TURN_ON;
    if (kw_arg_is(&call->argv[2], "off")) wish.turn = TURN_OFF;
    for (size_t i = 3; i < call->argc && take_option(call, &wish, &i); i++) continue;
    if (wish.options.redirect) {
        find_target(call, &wish); /* this takes ownership of the wish */
        return;
    }
    if (wants_start(call->session, &wish, call->out)) {
        begin(call->session, &wish.options);
        kw_tracking_confirm(call->session, reply_later(call));
    }
    wish_deinit(&wish);
}

void kw_cmd_client_caching(struct kw_command_call *call) {
    const struct kw_tracking_options *now = kw_tracking_options(call->session);
    bool yes = kw_arg_is(&call->argv[2], "yes");
    if (!now) {
        kw_str_resp_error(call->out, "ERR CLIENT CACHING can be called only when the client is in tracking mode with "
                                     "OPTIN or OPTOUT mode enabled");
    } else if (!yes && !kw_arg_is(&call->argv[2], "no")) {
        kw_str_resp_error(call->out, "ERR syntax error");
    } else if (yes && !now->optin) {
        kw_str_resp_error(call->out, "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.");
    } else if (!yes && !now->optout) {
        kw_str_resp_error(call->out, "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.");
    } else {
        kw_tracking_caching(call->session, yes ? KW_CACHING_YES : KW_CACHING_NO);
        kw_str_resp_simple(call->out, "OK");
    }
}

void kw_cmd_client_getredir(struct kw_command_call *call) {
    const struct kw_tracking_options *now = kw_tracking_options(call->session);
    kw_str_resp_int(call->out, now ? (long long)now->redirect : -1);
}

void kw_cmd_client_trackinginfo(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    const struct kw_tracking_options *now = kw_tracking_options(session);
    enum kw_caching caching = session->pipeline.caching;
    const struct {
        const char *name;
        bool on;
    } flags[] = {
        {"off", !now},
        {"on", now},
        {"bcast", now && now->bcast},
        {"optin", now && now->optin},
        {"caching-yes", now && now->optin && caching == KW_CACHING_YES},
        {"optout", now && now->optout},
        {"caching-no", now && now->optout && caching == KW_CACHING_NO},
        {"noloop", now && now->noloop},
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
    kw_str_resp_named_int(call->out, "redirect", now ? (long long)now->redirect : -1);
    kw_str_resp_text(call->out, "prefixes");
    kw_str_resp_array(call->out, now ? now->prefixes.argc : 0);
    for (size_t i = 0; now && i < now->prefixes.argc; i++) {
        struct kw_arg prefix = own_prefix(&now->prefixes.argv[i]);
        kw_str_resp_bulk(call->out, prefix.data, prefix.len);
    }
}
