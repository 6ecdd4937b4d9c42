/*
 * Runs a metadata client (meta/client/meta_client.h) until the reply to a command arrives, and words its failures.
 *
 * With only a proxy's address, a direct connection is preferred if there is a secret, and is needed for the commands
 * that a proxy does not forward. Otherwise the proxy relays the commands and checks its user's permissions.
 *
 * A write whose reply was lost is retried with the same request ID. Without an ID, its outcome is reported as unknown.
 */
#include "cli/connect/meta.h"

#include <ctype.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/random.h"
#include "cli/connect/credentials.h"
#include "cli/connect/link.h"
#include "cli/connect/tls.h"
#include "cli/lib/change.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "meta/client/meta_client.h"

#define SECRET_SOURCES "KEYWAY_META_SECRET, --secret-file or the credentials file"

#define FAIL(link, err, ...) ((link)->code = kw_error_explain(err, (link)->error, sizeof((link)->error), __VA_ARGS__))

enum { CONNECT_MS = 1000, PAUSE_MS = 50, PATIENCE_MS = 60 * 1000, ARGS_MAX = 16, ID_LEN = 32 };

/* Chooses between the proxies and the metadata nodes for the next command. */
static void set_route(struct kw_cli_meta_link *link, bool relayed) {
    if (link->client != NULL) kw_meta_client_close(link->client, NULL, NULL, NULL);
    link->client = NULL;
    link->connected = link->all_failed = false;
    link->relayed = relayed;
}

struct kw_cli_meta_link *kw_cli_meta_open(const struct kw_cli_target_options *options, unsigned limit_ms) {
    struct kw_cli_meta_link *link = kw_calloc(1, sizeof(*link));
    link->limit_ms = limit_ms;
    int rc = kw_cli_target_resolve(&link->target, options);
    link->relayed = link->target.node_count == 0;
    if (rc == 0) return link;
    kw_cli_meta_close(link);
    return NULL;
}

void kw_cli_meta_close(struct kw_cli_meta_link *link) {
    if (link == NULL) return;
    set_route(link, false);
    kw_cli_target_deinit(&link->target);
    freeReplyObject(link->reply);
    kw_free(link);
}

static unsigned connect_ms(const struct kw_cli_meta_link *link) {
    return link->limit_ms < CONNECT_MS ? link->limit_ms : CONNECT_MS;
}

/* ---- Finding the metadata nodes through a proxy */

/*
 * Tries a metadata node that the proxy has named. Without a secret, the node must list that proxy, because an
 * address such as 127.0.0.1:7380 can belong to another cluster on this host.
 */
static bool is_usable(struct kw_cli_meta_link *link, const struct kw_seed *node, const char *proxy_id) {
    char error[256] = "no response", address[KW_CLI_ADDRESS_SIZE];
    struct kw_cli_login login = {.password = link->target.secret, .peer = KW_TLS_META};
    redisContext *context = kw_cli_link_open(&login, node->host, node->port, connect_ms(link), error, sizeof(error));
    bool has_logged_in = context != NULL && login.password[0] != '\0';
    redisReply *proxies = has_logged_in ? NULL : kw_cli_link_command(context, "KEYWAY PROXIES");
    bool usable = has_logged_in || kw_redis_reply_find_map(proxies, "id", proxy_id) != NULL;
    if (!usable) {
        const char *why = proxies != NULL ? kw_redis_reply_error(proxies, "it does not know this proxy") : error;
        if (strncmp(why, "NOAUTH", 6) == 0) why = "it requires a secret. Set " SECRET_SOURCES ".";
        if (strncmp(why, "WRONGPASS", 9) == 0) why = "it rejected the secret. Check " SECRET_SOURCES ".";
        (void)snprintf(link->direct_error, sizeof(link->direct_error), "Cannot use metadata node %.90s: %.255s",
                       kw_cli_target_format_address(address, node->host, node->port), why);
    }
    freeReplyObject(proxies);
    redisFree(context);
    return usable;
}

/* Asks a proxy for the metadata nodes, once, and switches to the first that works. */
static bool search_direct(struct kw_cli_meta_link *link) {
    char proxy_id[128], leader[KW_CLI_ADDRESS_SIZE], why[128] = "";
    struct kw_str addresses = {0};
    struct kw_seed *nodes = NULL;
    if (link->searched) return false;
    redisContext *proxy = kw_cli_link_open_any_proxy(link->target.proxies, link->target.proxy_count, connect_ms(link),
                                                     link->node, why, sizeof(why));
    redisReply *info = kw_cli_link_command(proxy, "INFO metadata");
    redisReply *config = kw_cli_link_command(proxy, "CONFIG GET meta-nodes");
    redisFree(proxy);
    link->searched = config != NULL && strncmp(kw_redis_reply_error(config, ""), "NOAUTH", 6) != 0;
    kw_redis_reply_info_text(kw_redis_reply_string(info), "proxy_id", proxy_id, sizeof(proxy_id));
    kw_str_printf(&addresses, "%s %s",
                  kw_redis_reply_info_text(kw_redis_reply_string(info), "meta_leader", leader, sizeof(leader)),
                  kw_redis_reply_map_string(config, "meta-nodes"));
    (void)snprintf(link->direct_error, sizeof(link->direct_error),
                   "The proxy did not name any metadata node (%.200s). Pass --meta.",
                   kw_redis_reply_error(info, "see INFO metadata"));
    int count = kw_seeds_parse(&nodes, addresses.data, why, sizeof(why));
    int first = 0;
    while (first < count && !is_usable(link, &nodes[first], proxy_id)) first++;
    if (first < count) {
        link->first = (unsigned)first;
        set_route(link, false);
        kw_free(link->target.nodes);
        link->target.nodes = nodes;
        link->target.node_count = (unsigned)count;
        link->target.is_default = false;
    } else {
        kw_free(nodes);
    }
    kw_str_deinit(&addresses);
    freeReplyObject(info);
    freeReplyObject(config);
    return !link->relayed;
}

/* Like search_direct(), but sets the error. */
static bool switch_to_direct(struct kw_cli_meta_link *link) {
    if (search_direct(link)) return true;
    FAIL(link, KW_EINVALID, "it needs a direct connection to the metadata service. %s", link->direct_error);
    return false;
}

bool kw_cli_meta_require_direct(struct kw_cli_meta_link *link, const char *command) {
    const redisReply *status = kw_cli_meta_call(link, KW_CLI_META_ANY, "STATUS", NULL);
    bool direct = status != NULL && (!link->relayed || switch_to_direct(link));
    if (!direct) (void)kw_cli_meta_failed(link, command);
    return direct;
}

/* ---- Errors */

static enum kw_tls_peer tls_peer(const struct kw_cli_meta_link *link) {
    return link->relayed ? KW_TLS_PROXIES : KW_TLS_META;
}

/* Describes the last attempt of a call that got no reply. */
static void fail_attempts(struct kw_cli_meta_link *link, const struct kw_meta_client_status *status) {
    const char *kind = link->relayed ? "proxy " : "", *node = link->node, *why = status->why;
    int err = status->err;
    if (err == 0 || err == KW_ETIMEOUT)
        FAIL(link, KW_EUNREACHABLE, "%s%s: %s", kind, node,
             link->connected || !kw_tls_enabled_for(tls_peer(link))
                 ? "timed out"
                 : "no response over TLS (the server is unresponsive, or this port does not use TLS)");
    else if (err == KW_EINVALID && link->relayed)
        FAIL(link, err, "proxy %s rejected the login. Check " KW_CLI_PROXY_LOGIN ".", node);
    else if (err == KW_EINVALID)
        FAIL(link, err, "%s rejected the secret. Check " SECRET_SOURCES ".", node);
    else if (err == KW_ECLOSED && strncmp(why, "LOADING", 7) != 0)
        FAIL(link, KW_EUNREACHABLE, "proxy %s gets no response from the metadata service", node);
    else if (err == KW_ECLOSED || err == KW_ENOTLEADER || err == KW_ELIMIT || err == KW_EINDOUBT)
        FAIL(link, err == KW_ECLOSED ? KW_EUNREACHABLE : err, "%s", why);
    else if (strstr(why, "closed by the node") != NULL && !link->connected && !kw_tls_enabled_for(tls_peer(link)))
        FAIL(link, KW_EUNREACHABLE, "%s%s: %c%s (if this port uses TLS, pass --tls)", kind, node,
             toupper((unsigned char)why[0]), why + 1);
    else
        FAIL(link, KW_EUNREACHABLE, "%s%s: %c%s", kind, node, toupper((unsigned char)why[0]), why + 1);
}

/* Describes an error reply. */
static void fail_reply(struct kw_cli_meta_link *link, const char *text) {
    /* Before a login, a server does not even parse a long command. */
    bool needs_login = strncmp(text, "NOAUTH", 6) == 0 || strstr(text, "Protocol error: unauthenticated") != NULL;
    link->absent = link->relayed && strncmp(text, "ERR No metadata service is configured", 37) == 0;
    if (link->absent)
        FAIL(link, KW_EINVALID, "it needs the metadata service, but proxy %s has no 'meta-nodes'.", link->node);
    else if (link->relayed && needs_login)
        FAIL(link, KW_EINVALID, "proxy %s requires a login. Set " KW_CLI_PROXY_LOGIN ".", link->node);
    else if (link->relayed && strncmp(text, "NOPERM", 6) == 0)
        FAIL(link, KW_EINVALID, "proxy %s denied it: %.200s", link->node, text);
    else if (link->relayed && strncmp(text, "ERR unknown command", 19) == 0)
        FAIL(link, KW_EINVALID, "%s is not a Keyway proxy.", link->node);
    else if (needs_login)
        FAIL(link, KW_EINVALID,
             "the metadata service requires a secret. Set KEYWAY_META_SECRET, or pass --credentials or --secret-file.");
    else if (strncmp(text, "NOTFOUND ", 9) == 0)
        FAIL(link, KW_EUNKNOWN, "%s", text);
    else if (strncmp(text, "CONFLICT ", 9) == 0)
        FAIL(link, KW_ECONFLICT, "%s", text);
    else
        FAIL(link, KW_EPROTOCOL, "%s", strncmp(text, "ERR ", 4) == 0 ? text + 4 : text);
}

/* ---- Calls */

struct call {
    enum kw_cli_meta_mode mode;
    const char **argv;  /* without the KEYWAY prefix */
    const size_t *lens; /* NULL for C strings */
    size_t count;
    char id[ID_LEN + 1];
    bool done;
    int err;
    redisReply *reply; /* owned */
};

static void on_reply(void *ctx, int err, const char *reply, size_t len) {
    struct call *call = ctx;
    void *parsed = NULL;
    redisReader *reader = redisReaderCreate();
    if (err == 0 && redisReaderFeed(reader, reply, len) == REDIS_OK) (void)redisReaderGetReply(reader, &parsed);
    redisReaderFree(reader);
    call->done = true;
    call->err = err;
    call->reply = parsed;
    uv_stop(uv_default_loop());
}

static void on_link(void *ctx, bool up, const struct kw_meta_client_status *status KW_UNUSED) {
    struct kw_cli_meta_link *link = ctx;
    link->connected |= up;
    link->all_failed = !up;
    if (up) link->target.is_default = false;
    uv_stop(uv_default_loop());
}

static void do_nothing(uv_work_t *work KW_UNUSED) {
}

/* Starts the threads that resolve host names, with all signals blocked: Ctrl-C must interrupt the main thread. */
static void start_resolver(void) {
    static uv_work_t work;
    sigset_t all, previous;
    if (work.loop != NULL) return;
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_BLOCK, &all, &previous);
    (void)uv_queue_work(uv_default_loop(), &work, do_nothing, NULL);
    (void)pthread_sigmask(SIG_SETMASK, &previous, NULL);
}

static void open_client(struct kw_cli_meta_link *link, const char *tls_name) {
    const struct kw_cli_login *login = &kw_cli_credentials()->proxy;
    const struct kw_seed *seeds = link->relayed ? link->target.proxies : link->target.nodes;
    unsigned count = link->relayed ? link->target.proxy_count : link->target.node_count;
    char address[KW_CLI_ADDRESS_SIZE];
    struct kw_str list = {0};
    for (unsigned i = 0; i < count; i++) {
        const struct kw_seed *seed = &seeds[(link->first + i) % count];
        kw_str_printf(&list, "%s ", kw_cli_target_format_address(address, seed->host, seed->port));
    }
    struct kw_meta_client_options options = {
        .nodes = list.data,
        .connection = {.mode = KW_META_SEQUENTIAL,
                       .proxies = link->relayed,
                       .user = link->relayed ? login->user : NULL,
                       .secret = link->relayed ? login->password : link->target.secret,
                       .tls_name = tls_name},
        .on_link = on_link,
        .ctx = link,
    };
    start_resolver();
    int err = kw_meta_client_new(&link->client, uv_default_loop(), &options);
    KW_ASSERT(err == 0); /* the addresses were parsed before */
    kw_str_deinit(&list);
}

static void append_command(struct kw_str *out, const struct call *call, bool has_id) {
    if (call->mode == KW_CLI_META_PLAIN)
        kw_str_resp_array(out, call->count);
    else if (has_id)
        kw_resp_command_start(out, call->count, "KEYWAY ID %s", call->id);
    else
        kw_resp_command_start(out, call->count, call->mode == KW_CLI_META_LEADER ? "KEYWAY LINEAR" : "KEYWAY");
    for (size_t i = 0; i < call->count; i++)
        kw_str_resp_bulk(out, call->argv[i], call->lens != NULL ? call->lens[i] : strlen(call->argv[i]));
}

/* Runs the call on the current route. Returns the reply, which may be an error, or NULL after setting the error. */
static redisReply *exchange(struct kw_cli_meta_link *link, struct call *call, unsigned timeout_ms) {
    const char *tls_name = NULL;
    if (kw_tls_enabled_for(tls_peer(link)) && !kw_cli_tls_select(tls_peer(link), &tls_name)) {
        FAIL(link, KW_EINVALID, "cannot set up TLS");
        return NULL;
    }
    if (link->client == NULL) open_client(link, tls_name);
    (void)uv_run(uv_default_loop(), UV_RUN_NOWAIT); /* notices if the idle connection was closed */
    /* A proxy adds its own ID to a write, so a write through a proxy cannot be retried from here. */
    bool writes = call->mode == KW_CLI_META_WRITE || call->mode == KW_CLI_META_ONCE;
    bool has_id = call->mode == KW_CLI_META_WRITE && !link->relayed;
    struct kw_meta_client_request request = {.resp = 2,
                                             .idempotent = !writes || has_id,
                                             .timeout_ms = timeout_ms,
                                             .block_ms = link->block_ms,
                                             .fn = on_reply,
                                             .ctx = call};
    append_command(&request.command, call, has_id);
    call->done = false;
    int err = kw_meta_client_send(link->client, &request);
    KW_ASSERT(err == 0);
    while (!call->done && !(link->all_failed && link->target.is_default)) (void)uv_run(uv_default_loop(), UV_RUN_ONCE);
    const struct kw_meta_client_status *status = kw_meta_client_status(link->client);
    (void)snprintf(link->node, sizeof(link->node), "%.270s", status->node);
    if (call->done && call->reply != NULL) return call->reply;
    fail_attempts(link, status);
    if (!call->done) set_route(link, link->relayed); /* fails the call, which was never sent */
    if (writes && call->err != KW_EUNREACHABLE) link->code = KW_EINDOUBT;
    return NULL;
}

/* Returns the reply, which the caller frees, or NULL after setting the error. */
static redisReply *run_call(struct kw_cli_meta_link *link, struct call *call) {
    uint64_t deadline_ms = kw_clock_ms() + link->limit_ms;
    for (;;) {
        if (link->relayed && !link->connected && link->target.secret[0] != '\0') (void)search_direct(link);
        uint64_t now = kw_clock_ms();
        redisReply *reply =
            exchange(link, call, deadline_ms > now + PAUSE_MS ? (unsigned)(deadline_ms - now) : PAUSE_MS);
        if (reply != NULL && reply->type != REDIS_REPLY_ERROR) return reply;
        if (reply != NULL) {
            bool not_relayed = link->relayed && strstr(reply->str, "is not available through the proxy") != NULL;
            if (!not_relayed) fail_reply(link, reply->str);
            freeReplyObject(reply);
            if (!not_relayed || !switch_to_direct(link)) return NULL;
        } else if (!link->target.is_default || link->code != KW_EUNREACHABLE) {
            return NULL;
        } else {
            set_route(link, !link->relayed); /* this host may run only a proxy */
            if (!link->relayed && kw_clock_ms() >= deadline_ms) return NULL;
            if (!link->relayed) kw_process_pause_ms(PAUSE_MS);
        }
    }
}

/* Returns true if the call has failed because of an outage, and cannot take effect twice. */
static bool may_repeat(const struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode) {
    if (link->code == KW_EUNREACHABLE || link->code == KW_ENOTLEADER) return true;
    if (link->code != KW_EINDOUBT) return false;
    if (mode == KW_CLI_META_WRITE) return !link->relayed; /* it keeps its request ID */
    return mode != KW_CLI_META_ONCE;
}

const redisReply *kw_cli_meta_call_argv(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, const char **argv,
                                        const size_t *lens, size_t count) {
    KW_ASSERT(mode != KW_CLI_META_WRITE || !kw_cli_change_is_dry_run());
    struct call call = {.mode = mode, .argv = argv, .lens = lens, .count = count};
    if (mode == KW_CLI_META_WRITE) kw_random_hex(call.id, sizeof(call.id));
    uint64_t deadline_ms = kw_clock_ms() + (link->is_patient && link->has_met_leader ? PATIENCE_MS : 0);
    bool was_in_doubt = false;
    redisReply *reply = run_call(link, &call);
    while (reply == NULL && may_repeat(link, mode)) {
        /* An attempt that reaches no leader says nothing about an earlier one. */
        was_in_doubt |= link->code == KW_EINDOUBT;
        if (was_in_doubt) link->code = KW_EINDOUBT;
        if (kw_clock_ms() >= deadline_ms) {
            link->has_met_leader = false; /* later calls do not wait for the same outage again */
            break;
        }
        kw_report_progress("Waiting for the metadata service (%s).", link->error);
        reply = run_call(link, &call);
    }
    if (reply != NULL && mode != KW_CLI_META_ANY) link->has_met_leader = true;
    freeReplyObject(link->reply); /* not earlier, because the arguments may be part of it */
    link->reply = reply;
    return reply;
}

redisReply *kw_cli_meta_keep(struct kw_cli_meta_link *link, const redisReply *reply) {
    KW_ASSERT(reply == link->reply);
    redisReply *kept = link->reply;
    link->reply = NULL;
    return kept;
}

const redisReply *kw_cli_meta_call(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, ...) {
    const char *argv[ARGS_MAX];
    size_t count = 0;
    va_list args;
    va_start(args, mode);
    for (const char *word = va_arg(args, const char *); word != NULL; word = va_arg(args, const char *)) {
        KW_ASSERT(count < ARGS_MAX);
        argv[count++] = word;
    }
    va_end(args);
    return kw_cli_meta_call_argv(link, mode, argv, NULL, count);
}

int kw_cli_meta_failed(const struct kw_cli_meta_link *link, const char *command) {
    const char *error = link->error;
    switch (link->code) {
    case KW_EUNREACHABLE:
        kw_report_error("Command '%s' failed: cannot reach %s (%s). Last error: %s", command,
                        link->relayed ? "the metadata service through a proxy" : "any metadata node",
                        link->target.origin, error);
        break;
    case KW_EINDOUBT:
        kw_report_error("Command '%s' may or may not have taken effect, because its response was lost. Run `keyway-cli "
                        "status` to check. Last error: %s",
                        command, error);
        break;
    case KW_ENOTLEADER:
        kw_report_error("Command '%s' failed: the metadata service has no leader. Check that a majority of the "
                        "metadata nodes are running. Last error: %s",
                        command, error);
        break;
    default: kw_report_error("Command '%s' failed: %s", command, error); break;
    }
    return KW_EXIT_FAILED;
}

const redisReply *kw_cli_meta_query(struct kw_cli_meta_link *link, const char *subcommand, const char *command) {
    const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_LEADER, subcommand, NULL);
    if (reply == NULL) (void)kw_cli_meta_failed(link, command);
    return reply;
}

struct kw_tls_expiry kw_cli_meta_certificate_expiry(const redisReply *map) {
    return (struct kw_tls_expiry){
        .server_s = kw_redis_reply_map_int(map, "server_cert_expires_at", 0),
        .client_s = kw_redis_reply_map_int(map, "client_cert_expires_at", 0),
        .ca_s = kw_redis_reply_map_int(map, "ca_cert_expires_at", 0),
    };
}

void kw_cli_meta_view_read(struct kw_cli_meta_view *view, const char *address, const char *secret) {
    *view = (struct kw_cli_meta_view){0};
    struct kw_cli_login login = {.password = secret, .peer = KW_TLS_META};
    redisReply *reply = kw_cli_link_ask(&login, address, CONNECT_MS, "KEYWAY STATUS", view->error);
    if (reply == NULL) return;
    view->reachable = reply->type == REDIS_REPLY_ARRAY;
    (void)snprintf(view->error, sizeof(view->error), "%s",
                   view->reachable ? "" : kw_redis_reply_error(reply, "no response"));
    view->denied = strncmp(view->error, "NOAUTH", 6) == 0;
    (void)snprintf(view->role, sizeof(view->role), "%s", kw_redis_reply_map_string(reply, "role"));
    view->leader = kw_redis_reply_map_int(reply, "leader", 0);
    view->term = kw_redis_reply_map_int(reply, "term", 0);
    view->applied_index = kw_redis_reply_map_int(reply, "applied_index", 0);
    KW_REDIS_REPLY_FOREACH (member, kw_redis_reply_map_get(reply, "members")) {
        long long id = kw_redis_reply_map_int(member, "id", -1);
        if (id >= 0 && id < 64) view->members |= UINT64_C(1) << id;
    }
    view->certificates = kw_cli_meta_certificate_expiry(reply);
    view->attached = kw_redis_reply_map_int(reply, "attached", 0) != 0;
    view->impaired = kw_redis_reply_len(kw_redis_reply_map_get(reply, "problems")) > 0;
    freeReplyObject(reply);
}
