/*
 * Sends commands to the metadata service over one connection, which is reused between calls.
 *
 * After NOTLEADER, it tries the node that the error names. After a connection failure or timeout, it tries the next
 * node in the list. After NOLEADER or BUSY, it pauses and retries.
 *
 * With only a proxy's address, a direct connection is preferred if there is a secret, and is needed for the commands
 * that a proxy does not forward. Otherwise the proxy relays the commands and checks its user's permissions.
 *
 * A call fails on any other error reply, or when its timeout expires. A write whose reply was lost is retried with the
 * same request ID. Without an ID, its outcome is reported as unknown.
 */
#include "cli/lib/meta_link.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/random.h"
#include "cli/lib/change.h"
#include "cli/lib/link.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

#define SECRET_SOURCES      "KEYWAY_SECRET, --secret-file or the credentials file"
#define PROXY_LOGIN_SOURCES "KEYWAY_REQUIREPASS, KEYWAY_PROXY_USER and KEYWAY_PROXY_PASSWORD, or the credentials file"

enum {
    CONNECT_MS = 1000,
    PAUSE_MS = 50,
    ARGS_MAX = 16,
    ID_LEN = 32,
};

/* The outcome of one attempt. */
enum outcome { DONE, REJECTED, TRY_NEXT, WAIT, IN_DOUBT, NOT_RELAYED };

static void disconnect(struct kw_cli_meta_link *link) {
    redisFree(link->context);
    link->context = NULL;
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
    disconnect(link);
    kw_cli_target_deinit(&link->target);
    kw_free(link);
}

static void fail(struct kw_cli_meta_link *link, int code, const char *text) {
    link->code = code;
    (void)snprintf(link->error, sizeof(link->error), "%.511s", text);
}

/* Returns the leader from the last redirect once, and otherwise the next node in round-robin order. */
static const struct kw_seed *node_choose(struct kw_cli_meta_link *link, struct kw_seed *hint) {
    if (link->hint.port != 0) {
        *hint = link->hint;
        link->hint.port = 0;
        return hint;
    }
    return &link->target.nodes[link->next++ % link->target.node_count];
}

static unsigned connect_ms(const struct kw_cli_meta_link *link) {
    return link->limit_ms < CONNECT_MS ? link->limit_ms : CONNECT_MS;
}

/* ---- Proxies */

static bool connect_proxy(struct kw_cli_meta_link *link) {
    char error[256], text[sizeof(link->error)];
    const struct kw_seed *proxy = &link->target.proxies[link->next++ % link->target.proxy_count];
    link->context = kw_cli_link_open_any_proxy(proxy, 1, connect_ms(link), link->node, error, sizeof(error));
    if (link->context != NULL) return true;
    bool rejected = strncmp(error, "WRONGPASS", 9) == 0;
    (void)snprintf(text, sizeof(text),
                   rejected ? "proxy %.200s rejected the login. Check " PROXY_LOGIN_SOURCES "." : "proxy %.200s: %s",
                   link->node, error);
    fail(link, rejected ? KW_EINVALID : KW_EUNREACHABLE, text);
    return false;
}

/*
 * Connects to a metadata node that the proxy has named. Without a secret, the node must list that proxy, because an
 * address such as 127.0.0.1:7380 can belong to another cluster on this host.
 */
static redisContext *open_revealed(struct kw_cli_meta_link *link, const struct kw_seed *node, const char *proxy_id) {
    char error[256] = "no response", address[KW_CLI_ADDRESS_SIZE];
    const char *secret = link->target.secret;
    redisContext *context =
        kw_cli_link_open_at(KW_TLS_META, node->host, node->port, NULL, secret, connect_ms(link), error, sizeof(error));
    if (context != NULL && secret[0] != '\0') return context;
    redisReply *proxies = kw_cli_link_command(context, "KEYWAY PROXIES");
    if (kw_redis_find_map(proxies, "id", proxy_id) == NULL) {
        const char *why = proxies != NULL ? kw_redis_error(proxies, "it does not know this proxy") : error;
        if (strncmp(why, "NOAUTH", 6) == 0) why = "it requires a secret. Set " SECRET_SOURCES ".";
        if (strncmp(why, "WRONGPASS", 9) == 0) why = "it rejected the secret. Check " SECRET_SOURCES ".";
        (void)snprintf(link->direct_error, sizeof(link->direct_error), "Cannot use metadata node %.90s: %.255s",
                       kw_cli_address_format(address, node->host, node->port), why);
        redisFree(context);
        context = NULL;
    }
    freeReplyObject(proxies);
    return context;
}

/* Asks the connected proxy for the metadata nodes, once, and switches to the first that works. */
static bool search_direct(struct kw_cli_meta_link *link) {
    char proxy_id[128], leader[KW_CLI_ADDRESS_SIZE], why[128];
    struct kw_str addresses = {0};
    struct kw_seed *nodes = NULL;
    if (link->searched) return false;
    redisReply *info = kw_cli_link_command(link->context, "INFO metadata");
    redisReply *config = kw_cli_link_command(link->context, "CONFIG GET meta-nodes");
    link->searched = config != NULL && strncmp(kw_redis_error(config, ""), "NOAUTH", 6) != 0;
    kw_redis_info_text(kw_redis_string(info), "proxy_id", proxy_id, sizeof(proxy_id));
    kw_str_printf(&addresses, "%s %s", kw_redis_info_text(kw_redis_string(info), "meta_leader", leader, sizeof(leader)),
                  kw_redis_map_string(config, "meta-nodes"));
    (void)snprintf(link->direct_error, sizeof(link->direct_error),
                   "The proxy did not name any metadata node (%.200s). Pass --meta.",
                   kw_redis_error(info, "see INFO metadata"));
    int count = kw_seeds_parse(&nodes, addresses.data, why, sizeof(why));
    redisContext *direct = NULL;
    for (int i = 0; i < count && direct == NULL; i++) {
        direct = open_revealed(link, &nodes[i], proxy_id);
        if (direct != NULL) kw_cli_address_format(link->node, nodes[i].host, nodes[i].port);
    }
    if (direct != NULL) {
        disconnect(link);
        kw_free(link->target.nodes);
        link->target.nodes = nodes;
        link->target.node_count = (unsigned)count;
        link->context = direct;
        link->relayed = false;
    } else if (count > 0) {
        kw_free(nodes);
    }
    kw_str_deinit(&addresses);
    freeReplyObject(info);
    freeReplyObject(config);
    return direct != NULL;
}

static void fail_not_relayed(struct kw_cli_meta_link *link) {
    char text[sizeof(link->error)];
    (void)snprintf(text, sizeof(text), "it needs a direct connection to the metadata service. %s", link->direct_error);
    fail(link, KW_EINVALID, text);
}

/* Classifies the errors that come from a proxy itself. Returns DONE for any other. */
static enum outcome classify_proxy_error(struct kw_cli_meta_link *link, const char *text) {
    char advice[sizeof(link->error)];
    if (strstr(text, "is not available through the proxy") != NULL) return NOT_RELAYED;
    if (strncmp(text, "ERR No metadata node is reachable", 33) == 0 || strncmp(text, "TIMEOUT", 7) == 0) {
        (void)snprintf(advice, sizeof(advice), "proxy %.200s gets no response from the metadata service", link->node);
        fail(link, KW_EUNREACHABLE, advice);
        return TRY_NEXT;
    }
    link->absent = strncmp(text, "ERR No metadata service is configured", 37) == 0;
    if (link->absent)
        (void)snprintf(advice, sizeof(advice), "it needs the metadata service, but proxy %.200s has no 'meta-nodes'.",
                       link->node);
    else if (strncmp(text, "NOAUTH", 6) == 0)
        (void)snprintf(advice, sizeof(advice), "proxy %.200s requires a login. Set " PROXY_LOGIN_SOURCES ".",
                       link->node);
    else if (strncmp(text, "NOPERM", 6) == 0)
        (void)snprintf(advice, sizeof(advice), "proxy %.200s denied it: %.200s", link->node, text);
    else if (strncmp(text, "ERR unknown command", 19) == 0)
        (void)snprintf(advice, sizeof(advice), "%.200s is not a Keyway proxy.", link->node);
    else
        return DONE;
    fail(link, KW_EINVALID, advice);
    return REJECTED;
}

/* ---- Calls */

static bool connect_node(struct kw_cli_meta_link *link) {
    char error[256];
    struct kw_seed hint;
    const struct kw_seed *node = node_choose(link, &hint);
    kw_cli_address_format(link->node, node->host, node->port);
    link->context = kw_cli_link_open_at(KW_TLS_META, node->host, node->port, NULL, link->target.secret,
                                        connect_ms(link), error, sizeof(error));
    if (link->context != NULL) return true;
    bool rejected = strncmp(error, "WRONGPASS", 9) == 0;
    char text[sizeof(link->node) + sizeof(error) + 96];
    (void)snprintf(text, sizeof(text), rejected ? "%s rejected the secret. Check " SECRET_SOURCES "." : "%s: %s",
                   link->node, error);
    fail(link, rejected ? KW_EINVALID : KW_EUNREACHABLE, text);
    return false;
}

static bool connect_next(struct kw_cli_meta_link *link) {
    bool may_switch = link->target.is_default && !link->relayed; /* this host may run only a proxy */
    if (link->relayed || !connect_node(link)) {
        if (!link->relayed && (!may_switch || link->code == KW_EINVALID)) return false;
        if (!connect_proxy(link)) return false;
        link->relayed = true;
        if (link->target.secret[0] != '\0') (void)search_direct(link);
    }
    link->target.is_default = false;
    return true;
}

bool kw_cli_meta_require_direct(struct kw_cli_meta_link *link, const char *command) {
    redisReply *status = kw_cli_meta_call(link, KW_CLI_META_ANY, "STATUS", NULL);
    bool direct = status != NULL && (!link->relayed || search_direct(link));
    if (status != NULL && !direct) fail_not_relayed(link);
    if (!direct) (void)kw_cli_meta_failed(link, command);
    freeReplyObject(status);
    return direct;
}

/* Stores the address from "NOTLEADER host:port". */
static void store_hint(struct kw_cli_meta_link *link, const char *address) {
    char why[64];
    struct kw_seed *seeds = NULL;
    int count = kw_seeds_parse(&seeds, address, why, sizeof(why));
    if (count > 0) link->hint = seeds[0];
    if (count >= 0) kw_free(seeds);
}

static const struct error_row {
    const char *word;
    int code;
    enum outcome outcome;
} error_rows[] = {
    {"NOTLEADER", KW_ENOTLEADER, TRY_NEXT}, {"NOLEADER", KW_ENOTLEADER, WAIT},   {"BUSY", KW_ELIMIT, WAIT},
    {"NOQUORUM", KW_ENOTLEADER, WAIT},      {"INDOUBT", KW_EINDOUBT, IN_DOUBT},  {"NOAUTH", KW_EINVALID, REJECTED},
    {"WRONGPASS", KW_EINVALID, REJECTED},   {"NOTFOUND", KW_EUNKNOWN, REJECTED}, {"CONFLICT", KW_ECONFLICT, REJECTED},
    {"LOADING", KW_EUNREACHABLE, TRY_NEXT},
};

/* Classifies an error reply and stores its text. */
static enum outcome classify_error(struct kw_cli_meta_link *link, const char *text) {
    size_t len = strcspn(text, " ");
    enum outcome from_proxy = link->relayed ? classify_proxy_error(link, text) : DONE;
    if (from_proxy != DONE) return from_proxy;
    for (size_t i = 0; i < KW_ARRAY_LEN(error_rows); i++) {
        const struct error_row *row = &error_rows[i];
        if (strlen(row->word) != len || strncmp(text, row->word, len) != 0) continue;
        if (row->code == KW_EINVALID)
            fail(link, row->code,
                 link->target.secret[0] == '\0' ? "the metadata service requires a secret. Set KEYWAY_SECRET, or pass "
                                                  "--credentials or --secret-file."
                                                : "the metadata service rejected the secret. Check " SECRET_SOURCES
                                                  ".");
        else
            fail(link, row->code, text);
        if (row->outcome == TRY_NEXT && text[len] == ' ' && !link->relayed) store_hint(link, text + len + 1);
        return row->outcome;
    }
    fail(link, KW_EPROTOCOL, strncmp(text, "ERR ", 4) == 0 ? text + 4 : text);
    return REJECTED;
}

/* A command without the KEYWAY prefix. */
struct request {
    enum kw_cli_meta_mode mode;
    const char **argv;
    const size_t *lens; /* NULL for C strings */
    size_t count;
    char id[ID_LEN + 1];
};

/* A proxy adds its own ID to a write, so a write through a proxy cannot be retried from here. */
static bool is_retriable(const struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode) {
    return mode != KW_CLI_META_ONCE && !(mode == KW_CLI_META_WRITE && link->relayed);
}

static redisReply *send_request(const struct kw_cli_meta_link *link, const struct request *request) {
    const char **all = (const char **)kw_calloc(request->count + 3, sizeof(*all));
    size_t *sizes = kw_calloc(request->count + 3, sizeof(*sizes)), n = 0;
    if (request->mode != KW_CLI_META_PLAIN) all[n++] = "KEYWAY";
    if (request->mode == KW_CLI_META_LEADER) all[n++] = "LINEAR";
    if (request->mode == KW_CLI_META_WRITE && !link->relayed) {
        all[n++] = "ID";
        all[n++] = request->id;
    }
    memcpy((void *)(all + n), (const void *)request->argv, request->count * sizeof(*all));
    for (size_t i = 0; i < n + request->count; i++)
        sizes[i] = i >= n && request->lens != NULL ? request->lens[i - n] : strlen(all[i]);
    redisReply *reply = redisCommandArgv(link->context, (int)(n + request->count), all, sizes);
    kw_free((void *)all);
    kw_free(sizes);
    return reply;
}

/* Sends the command once. On DONE, the caller owns the reply. */
static enum outcome attempt(struct kw_cli_meta_link *link, const struct request *request, uint64_t deadline_ms,
                            redisReply **reply) {
    if (link->context == NULL && !connect_next(link)) return link->code == KW_EINVALID ? REJECTED : TRY_NEXT;
    uint64_t now = kw_clock_ms();
    uint64_t left_ms = deadline_ms > now ? deadline_ms - now : 1;
    if (is_retriable(link, request->mode) && left_ms > link->limit_ms / 2)
        left_ms = link->limit_ms / 2 + 1; /* leaves time for another node */
    left_ms += link->block_ms;
    kw_cli_link_set_timeout(link->context, left_ms);
    *reply = send_request(link, request);
    if (*reply == NULL) {
        char text[sizeof(link->error)];
        bool timed_out = kw_clock_ms() - now >= left_ms;
        (void)snprintf(text, sizeof(text), "%s: %s", link->node, timed_out ? "timed out" : link->context->errstr);
        fail(link, KW_EUNREACHABLE, text);
        return IN_DOUBT;
    }
    if ((*reply)->type != REDIS_REPLY_ERROR) return DONE;
    enum outcome outcome = classify_error(link, (*reply)->str);
    freeReplyObject(*reply);
    *reply = NULL;
    return outcome;
}

redisReply *kw_cli_meta_call_argv(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, const char **argv,
                                  const size_t *lens, size_t count) {
    KW_ASSERT(mode != KW_CLI_META_WRITE || !kw_cli_is_dry_run());
    struct request request = {mode, argv, lens, count, ""};
    uint64_t deadline_ms = kw_clock_ms() + link->limit_ms;
    bool in_doubt = false; /* a reply was lost, and later failures reveal nothing about that attempt */
    if (mode == KW_CLI_META_WRITE) kw_random_hex(request.id, sizeof(request.id));
    for (unsigned tries = 1;; tries++) {
        redisReply *reply = NULL;
        enum outcome outcome = attempt(link, &request, deadline_ms, &reply);
        if (outcome == NOT_RELAYED && search_direct(link)) continue;
        if (outcome == NOT_RELAYED) fail_not_relayed(link);
        if (outcome == DONE) return reply;
        if (outcome == REJECTED || outcome == NOT_RELAYED) return NULL;
        disconnect(link);
        in_doubt |= outcome == IN_DOUBT;
        bool timed_out = kw_clock_ms() >= deadline_ms, once = !is_retriable(link, mode);
        if (in_doubt && (once || (timed_out && mode == KW_CLI_META_WRITE))) link->code = KW_EINDOUBT;
        if (timed_out || (in_doubt && once)) return NULL;
        /* Follow a redirect immediately, but pause after trying every node. */
        unsigned peers = link->relayed ? link->target.proxy_count : link->target.node_count;
        bool pause = outcome == WAIT || (link->hint.port == 0 && tries % peers == 0) || tries > ARGS_MAX;
        if (pause) kw_process_pause_ms(PAUSE_MS);
    }
}

redisReply *kw_cli_meta_call(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, ...) {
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

redisReply *kw_cli_meta_query(struct kw_cli_meta_link *link, const char *subcommand, const char *command) {
    redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_LEADER, subcommand, NULL);
    if (reply == NULL) (void)kw_cli_meta_failed(link, command);
    return reply;
}

void kw_cli_meta_view_read(struct kw_cli_meta_view *view, const char *address, const char *secret) {
    *view = (struct kw_cli_meta_view){0};
    struct kw_cli_login login = {.password = secret};
    redisContext *link =
        kw_cli_link_open_address(KW_TLS_META, address, &login, CONNECT_MS, view->error, sizeof(view->error));
    if (link == NULL) return;
    redisReply *reply = kw_cli_link_command(link, "KEYWAY STATUS");
    view->reachable = reply != NULL && reply->type == REDIS_REPLY_ARRAY;
    if (!view->reachable) (void)snprintf(view->error, sizeof(view->error), "%s", kw_redis_error(reply, "no response"));
    view->denied = strncmp(view->error, "NOAUTH", 6) == 0;
    (void)snprintf(view->role, sizeof(view->role), "%s", kw_redis_map_string(reply, "role"));
    view->leader = kw_redis_map_int(reply, "leader", 0);
    view->term = kw_redis_map_int(reply, "term", 0);
    view->applied_index = kw_redis_map_int(reply, "applied_index", 0);
    KW_REDIS_FOREACH (member, kw_redis_map_get(reply, "members")) {
        long long id = kw_redis_map_int(member, "id", -1);
        if (id >= 0 && id < 64) view->members |= UINT64_C(1) << id;
    }
    view->attached = kw_redis_map_int(reply, "attached", 0) != 0;
    view->impaired = kw_redis_len(kw_redis_map_get(reply, "problems")) > 0;
    freeReplyObject(reply);
    redisFree(link);
}
