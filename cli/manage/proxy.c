/*
 * `keyway-cli proxy`. The actions list and remove use the registry of the metadata service. The actions drain and
 * upgrade connect only to the proxy, so they also work without that service.
 */
#include "cli/manage/proxy.h"

#include <stdio.h>
#include <string.h>

#include "cli/connect/link.h"
#include "cli/inspect/status.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { ON_LIST = 1, ON_REMOVE = 2 };
enum { POLL_MS = 100, DELAY_MAX_S = 3600, UPGRADE_TIMEOUT_S = 2 * 3600, ID_LEN = 40, ERROR_SIZE = 256 };

static int list(struct kw_cli_context *cli) {
    struct kw_str out = {0};
    const redisReply *proxies = kw_cli_meta_query(cli->meta, "PROXIES", cli->command);
    if (proxies == NULL) return KW_EXIT_FAILED;
    kw_cli_status_proxies_print(proxies, &out);
    kw_cli_command_print_result(&out, kw_cli_json_maps(proxies));
    return KW_EXIT_OK;
}

/* ---- remove */

static bool is_id(const char *text) {
    return strlen(text) == ID_LEN && strspn(text, "0123456789abcdef") == ID_LEN;
}

static bool remove_check(struct kw_cli_context *cli) {
    struct kw_seed seed;
    if (is_id(cli->args[0]) || kw_seeds_parse_one(cli->args[0], strlen(cli->args[0]), &seed)) return true;
    return kw_report_error("Invalid proxy '%s'. Pass an address or a full ID from `keyway-cli proxy list`.",
                           cli->args[0]);
}

/* Returns true if the registered proxy may be the process that responds at its address. */
static bool responds(const redisReply *proxy) {
    char error[ERROR_SIZE], id[ID_LEN + 1];
    const struct kw_cli_login anonymous = {.peer = KW_TLS_PROXIES};
    const char *address = kw_redis_reply_map_string(proxy, "address");
    redisContext *link =
        kw_cli_link_open_at(&kw_cli_credentials()->proxy, address, KW_CLI_PROXY_TIMEOUT_MS, error, sizeof(error));
    /* A rejected login is a response too. */
    if (link == NULL) link = kw_cli_link_open_at(&anonymous, address, KW_CLI_PROXY_TIMEOUT_MS, error, sizeof(error));
    redisReply *info = kw_cli_link_command(link, "INFO metadata");
    kw_redis_reply_info_text(kw_redis_reply_string(info), "proxy_id", id, sizeof(id));
    bool same = info != NULL && (id[0] == '\0' || strcmp(id, kw_redis_reply_map_string(proxy, "id")) == 0);
    freeReplyObject(info);
    redisFree(link);
    return same;
}

static int remove_id(struct kw_cli_context *cli, const char *id) {
    if (!kw_cli_change("remove the registration of proxy %s", id)) return KW_EXIT_OK;
    const redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "PROXY", "REMOVE", id, NULL);
    if (!kw_cli_command_meta_succeeded(cli, reply)) return KW_EXIT_FAILED;
    (void)printf("Proxy %s is no longer registered.\n", id);
    return KW_EXIT_OK;
}

static bool matches(const redisReply *proxy, const char *name) {
    return strcmp(kw_redis_reply_map_string(proxy, is_id(name) ? "id" : "address"), name) == 0;
}

/* An address can have several registrations, because a proxy gets a new ID whenever it starts. */
static int remove_matching(struct kw_cli_context *cli, const redisReply *proxies) {
    const char *name = cli->args[0];
    bool found = false;
    KW_REDIS_REPLY_FOREACH (proxy, proxies) {
        if (!matches(proxy, name)) continue;
        found = true;
        if (cli->force || !responds(proxy)) continue;
        return KW_FAIL(KW_EXIT_FAILED,
                       "The proxy at %s is still running and would register again. Stop it instead, or pass --force.",
                       kw_redis_reply_map_string(proxy, "address"));
    }
    if (is_id(name)) return remove_id(cli, name);
    if (!found) (void)printf("No proxy is registered at %s.\n", name);
    KW_REDIS_REPLY_FOREACH (proxy, proxies) {
        if (matches(proxy, name) && remove_id(cli, kw_redis_reply_map_string(proxy, "id")) != KW_EXIT_OK)
            return KW_EXIT_FAILED;
    }
    return KW_EXIT_OK;
}

static int remove_proxy(struct kw_cli_context *cli) {
    redisReply *proxies = kw_cli_meta_keep(cli->meta, kw_cli_meta_query(cli->meta, "PROXIES", cli->command));
    int code = proxies != NULL ? remove_matching(cli, proxies) : KW_EXIT_FAILED;
    freeReplyObject(proxies);
    return code;
}

/* Points the command at the proxy in its first argument. */
static bool address_check(struct kw_cli_context *cli) {
    static struct kw_seed proxy;
    if (!kw_seeds_parse_one(cli->args[0], strlen(cli->args[0]), &proxy))
        return kw_report_error("Invalid address '%s'. Use HOST:PORT, and put an IPv6 host in brackets.", cli->args[0]);
    cli->host = proxy.host;
    cli->port = proxy.port;
    return true;
}

/* ---- upgrade */

static int upgrade(struct kw_cli_context *cli) {
    if (!kw_cli_change("run a hot restart of proxy %s", cli->args[0])) return KW_EXIT_OK;
    /* The proxy limits the wait itself, with 'hot-restart-timeout'. */
    kw_cli_link_set_timeout(cli->proxy, UPGRADE_TIMEOUT_S * 1000ULL);
    redisReply *reply = kw_cli_link_command(cli->proxy, "KEYWAY UPGRADE");
    long long pid = kw_redis_reply_map_int(reply, "pid", 0);
    if (pid > 0) {
        (void)printf("Process %lld (version %s) has taken over. Clients handed over: %lld. Remaining: %lld.\n", pid,
                     kw_redis_reply_map_string(reply, "version"), kw_redis_reply_map_int(reply, "moved", 0),
                     kw_redis_reply_map_int(reply, "remaining", 0));
    } else {
        kw_report_error("Cannot upgrade %s: %s", cli->args[0],
                        kw_redis_reply_error(reply, "The proxy stopped responding. Check its log."));
    }
    freeReplyObject(reply);
    return pid > 0 ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static const struct kw_cli_option upgrade_option_table[] = {{0}};

/* ---- drain */

static struct {
    unsigned delay_s;
    bool has_delay, cancel;
    const char *redirect;
} drain_options;

static bool drain_check(struct kw_cli_context *cli) {
    if (!address_check(cli)) return false;
    if (drain_options.cancel && (drain_options.has_delay || drain_options.redirect != NULL))
        return kw_report_error("--cancel cannot be combined with --delay or --redirect.");
    if (drain_options.redirect != NULL && strcmp(drain_options.redirect, cli->args[0]) == 0)
        return kw_report_error("--redirect names the proxy that is being drained. Pass another address.");
    return true;
}

static bool drain_start(redisContext *link, char error[ERROR_SIZE]) {
    KW_ASSERT(!kw_cli_change_is_dry_run() && !drain_options.cancel);
    const char *delay = drain_options.has_delay ? KW_CLI_TEXT(" DELAY %u", drain_options.delay_s) : "";
    const char *format = KW_CLI_TEXT("KEYWAY DRAIN START%s%s", delay, drain_options.redirect ? " REDIRECT %s" : "");
    return kw_cli_link_succeeds(link, error, ERROR_SIZE, format, drain_options.redirect);
}

static void print_returned(long long clients) {
    if (clients == 0) return;
    (void)printf("%lld client%s connected again during the drain. Check that your load balancer uses /readyz, and "
                 "that no application uses this proxy's own address. A virtual IP moves only when the proxy stops.\n",
                 clients, KW_CLI_PLURAL(clients));
}

/* Prints each new state. Returns an exit code, or -1 while the drain is running. */
static int drain_report(const char *address, const redisReply *status, char last_state[16]) {
    const char *state = kw_redis_reply_map_string(status, "state");
    long long clients = kw_redis_reply_map_int(status, "clients", 0),
              closing = kw_redis_reply_map_int(status, "closing", 0);
    bool changed = strcmp(state, last_state) != 0;
    (void)snprintf(last_state, 16, "%s", state);
    if (strcmp(state, "waiting") == 0) {
        if (changed)
            kw_report_progress("%s reports not ready. Waiting for load balancers to notice (%lld client%s).", address,
                               clients, KW_CLI_PLURAL(clients));
    } else if (strcmp(state, "closing") == 0) {
        if (changed)
            kw_report_progress("Waiting for %lld client%s to finish or move.", closing, KW_CLI_PLURAL(closing));
    } else if (strcmp(state, "drained") == 0) {
        print_returned(clients);
        return KW_EXIT_OK;
    } else {
        return KW_FAIL(KW_EXIT_FAILED, "The drain of %s did not finish: %s.", address,
                       state[0] != '\0' ? "another command canceled it"
                                        : kw_redis_reply_error(status, "the proxy stopped responding"));
    }
    return -1;
}

static int drain_wait(redisContext *link, const char *address) {
    char state[16] = "";
    for (;; kw_process_pause_ms(POLL_MS)) {
        redisReply *status = kw_cli_link_command(link, "KEYWAY DRAIN STATUS");
        int code = drain_report(address, status, state);
        freeReplyObject(status);
        if (code >= 0) return code;
    }
}

int kw_cli_proxy_drain(redisContext *link, const char *address, bool cancel) {
    char error[ERROR_SIZE];
    if (!kw_cli_change("%s proxy %s", cancel ? "cancel the drain of" : "drain", address)) return KW_EXIT_OK;
    if (!(cancel ? kw_cli_link_succeeds(link, error, sizeof(error), "KEYWAY DRAIN CANCEL") : drain_start(link, error)))
        return KW_FAIL(KW_EXIT_FAILED, "Cannot %s %s: %s", cancel ? "cancel the drain of" : "drain", address,
                       kw_cli_link_explain_proxy_error(error));
    if (!cancel) return drain_wait(link, address);
    (void)printf("%s is in service.\n", address);
    return KW_EXIT_OK;
}

static int drain(struct kw_cli_context *cli) {
    const char *address = cli->args[0];
    int code = kw_cli_proxy_drain(cli->proxy, address, drain_options.cancel);
    if (code == KW_EXIT_OK && !drain_options.cancel && !cli->dry_run)
        (void)printf("Drained %s. You can stop it, or run `keyway-cli proxy drain %s --cancel`.\n", address, address);
    return code;
}

static const struct kw_cli_option drain_option_table[] = {
    {"delay", "SECONDS",
     "Report not ready for this long before closing connections (default: the proxy's 'drain-delay', but at least 5)",
     .flag = &drain_options.has_delay, .number = &drain_options.delay_s, .max = DELAY_MAX_S},
    {"redirect", "HOST[:PORT]",
     "Send clients that support maintenance notifications to this address permanently (default: the proxy's "
     "'drain-redirect')",
     .string = &drain_options.redirect, .server = KW_CLI_SERVER_PROXY},
    {"cancel", NULL, "Put the proxy back into service", .flag = &drain_options.cancel},
    {0},
};

static const struct kw_cli_option options[] = {
    {"force", NULL, "Remove the proxy even if its address responds", .flag = &kw_cli.force, .actions = ON_REMOVE},
    KW_CLI_JSON_OPTION(ON_LIST),
    {0},
};

static const struct kw_cli_command actions[] = {
    {"list", list, ON_LIST, .synopsis = ""},
    {"drain", drain, .server = KW_CLI_SERVER_PROXY, .options = drain_option_table, .check = drain_check,
     .needs = KW_CLI_PROXY, .min_args = 1, .max_args = 1, .synopsis = "HOST:PORT",
     .interrupted = "A drain that has started keeps running. Repeat the command to wait for it, or to cancel it."},
    {"upgrade", upgrade, .server = KW_CLI_SERVER_PROXY, .options = upgrade_option_table, .check = address_check,
     .needs = KW_CLI_PROXY, .min_args = 1, .max_args = 1, .synopsis = "HOST:PORT",
     .interrupted = "The proxy finishes a hot restart that has started. Check its log for the result."},
    {"remove", remove_proxy, ON_REMOVE, .check = remove_check, .min_args = 1, .max_args = 1, .synopsis = "PROXY",
     .interrupted = KW_CLI_IN_DOUBT("proxy list")},
    {0},
};

const struct kw_cli_command kw_cli_proxy_command = {
    .name = "proxy",
    .server = KW_CLI_SERVER_PROXY,
    .options = options,
    .needs = KW_CLI_META,
    .actions = actions,
};
