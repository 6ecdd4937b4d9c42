/*
 * The commands of the Sentinel port: those that clients use for discovery, with Redis Sentinel's replies and errors.
 * Every master name refers to the same proxy, and a master has no replicas. No command changes the deployment.
 */
#include <openssl/crypto.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/clock.h"
#include "base/digest.h"
#include "base/glob.h"
#include "base/resp/command.h"
#include "base/version.h"
#include "base/warning.h"
#include "proxy/core/server.h"
#include "proxy/sentinel/internal.h"

/* The oldest release that has all of these commands. */
#define REDIS_VERSION "7.2.0"

enum { ECHO_BYTES = 128, NAME_BYTES_MAX = 256, LOGIN_DELAY_MS = 100 };

enum {
    NO_AUTH = 1,     /* allowed before authentication */
    SUBSCRIBED = 2,  /* allowed on a RESP2 connection that has subscriptions */
    NEEDS_PEERS = 4, /* waits until the state of the other proxies is known */
    NAMED = 8,       /* its argument must be a master name */
};

struct call {
    struct kw_sentinel_client *client;
    const struct kw_sentinel *sentinel;
    const struct kw_sentinel_settings *settings;
    const struct kw_arg *argv;
    size_t argc;
    struct kw_str *out;
};

static int echo_len(const struct kw_arg *arg) {
    return arg->len > ECHO_BYTES ? ECHO_BYTES : (int)arg->len;
}

/* ---- Subscriptions. Events differ by client, so each connection keeps its own short lists. */

enum { TOPICS_MAX = 128, TOPIC_BYTES_MAX = 256 };

size_t kw_sentinel_cmd_subscription_count(const struct kw_sentinel_client *client) {
    return client->topics[KW_SENTINEL_CHANNEL].argc + client->topics[KW_SENTINEL_PATTERN].argc;
}

/* `topic` is NULL if there was nothing to unsubscribe from. */
static void confirm(struct kw_sentinel_client *client, const char *command, const struct kw_arg *topic) {
    kw_str_resp_push(&client->out, client->resp, 3);
    kw_str_resp_text(&client->out, command);
    if (topic)
        kw_str_resp_bulk(&client->out, topic->data, topic->len);
    else
        kw_str_resp_null(&client->out, client->resp);
    kw_str_resp_int(&client->out, (long long)kw_sentinel_cmd_subscription_count(client));
}

static enum kw_sentinel_topic topic_kind(const struct call *call) {
    char first = call->argv[0].data[0];
    return first == 'p' || first == 'P' ? KW_SENTINEL_PATTERN : KW_SENTINEL_CHANNEL;
}

static void run_subscribe(struct call *call) {
    struct kw_sentinel_client *client = call->client;
    enum kw_sentinel_topic kind = topic_kind(call);
    const struct kw_arg *topics = call->argv + 1;
    size_t count = call->argc - 1;
    bool fits = kw_sentinel_cmd_subscription_count(client) + count <= TOPICS_MAX;
    for (size_t i = 0; i < count; i++) fits = fits && topics[i].len <= TOPIC_BYTES_MAX;
    if (!fits) {
        kw_str_resp_error(&client->out, "ERR the Sentinel port allows %d subscriptions of at most %d bytes each",
                          TOPICS_MAX, TOPIC_BYTES_MAX);
        return;
    }
    for (size_t i = 0; i < count; i++) {
        if (!kw_args_contain(&client->topics[kind], topics[i])) kw_args_add(&client->topics[kind], &topics[i], 1);
        confirm(client, kind == KW_SENTINEL_PATTERN ? "psubscribe" : "subscribe", &topics[i]);
    }
}

static void remove_topic(struct kw_args *list, struct kw_arg topic) {
    struct kw_args kept = {0};
    for (size_t i = 0; i < list->argc; i++) {
        if (!kw_arg_same(list->argv[i], topic)) kw_args_add(&kept, &list->argv[i], 1);
    }
    kw_args_deinit(list);
    *list = kept;
}

static void run_unsubscribe(struct call *call) {
    struct kw_sentinel_client *client = call->client;
    enum kw_sentinel_topic kind = topic_kind(call);
    const char *command = kind == KW_SENTINEL_PATTERN ? "punsubscribe" : "unsubscribe";
    struct kw_args topics = {0};
    kw_args_add(&topics, call->argv + 1, call->argc - 1);
    if (call->argc == 1) kw_args_add(&topics, client->topics[kind].argv, client->topics[kind].argc);
    if (topics.argc == 0) confirm(client, command, NULL);
    for (size_t i = 0; i < topics.argc; i++) {
        remove_topic(&client->topics[kind], topics.argv[i]);
        confirm(client, command, &topics.argv[i]);
    }
    kw_args_deinit(&topics);
}

void kw_sentinel_cmd_publish(struct kw_sentinel_client *client, const char *channel, const char *format, ...) {
    const struct kw_args *patterns = &client->topics[KW_SENTINEL_PATTERN];
    struct kw_str text = {0};
    va_list values;
    va_start(values, format);
    kw_str_vprintf(&text, format, values);
    va_end(values);
    if (kw_args_contain(&client->topics[KW_SENTINEL_CHANNEL], kw_arg_of(channel))) {
        kw_str_resp_push(&client->out, client->resp, 3);
        kw_str_resp_text(&client->out, "message");
        kw_str_resp_named_text(&client->out, channel, text.data);
    }
    for (size_t i = 0; i < patterns->argc; i++) {
        const struct kw_arg *pattern = &patterns->argv[i];
        if (!kw_glob_match(pattern->data, pattern->len, channel, strlen(channel), false)) continue;
        kw_str_resp_push(&client->out, client->resp, 4);
        kw_str_resp_text(&client->out, "pmessage");
        kw_str_resp_bulk(&client->out, pattern->data, pattern->len);
        kw_str_resp_named_text(&client->out, channel, text.data);
    }
    kw_str_deinit(&text);
}

/* ---- Connection commands */

/* Compares digests, so that the time taken does not depend on the password. */
static bool is_password(struct kw_arg given, const char *password) {
    char a[KW_SHA256_HEX + 1], b[KW_SHA256_HEX + 1];
    kw_digest_sha256_hex(given.data, given.len, a);
    kw_digest_sha256_hex(password, strlen(password), b);
    return CRYPTO_memcmp(a, b, sizeof(a)) == 0;
}

static void record_failed_login(struct kw_sentinel_client *client) {
    char subject[INET6_ADDRSTRLEN + 16];
    snprintf(subject, sizeof(subject), "client %s", client->placement->ip);
    kw_warning(subject, 1,
               "Login to the Sentinel port failed with a wrong username or password. Further attempts are delayed. "
               "Give the client this proxy's 'sentinel-password', or block it if you do not recognize it.");
    client->throttled_until_ms = kw_clock_ms() + LOGIN_DELAY_MS;
}

/* Returns false after writing an error. */
static bool authenticate(struct call *call, struct kw_arg user, struct kw_arg password) {
    bool known = kw_arg_equals(user, "default") || kw_arg_equals(user, call->settings->username);
    bool valid = known && (!call->settings->password[0] || is_password(password, call->settings->password));
    if (!valid) kw_str_resp_error(call->out, "WRONGPASS invalid username-password pair or user is disabled.");
    if (!valid && call->settings->password[0]) record_failed_login(call->client);
    call->client->authenticated |= valid;
    return valid;
}

static void run_auth(struct call *call) {
    if (call->argc > 3) {
        kw_str_resp_error(call->out, "ERR syntax error");
    } else if (call->argc == 2 && !call->settings->password[0]) {
        kw_str_resp_error(call->out, "ERR AUTH <password> called without any password configured for the default user. "
                                     "Are you sure your configuration is correct?");
    } else if (authenticate(call, call->argc == 3 ? call->argv[1] : kw_arg_of("default"), call->argv[call->argc - 1])) {
        kw_str_resp_simple(call->out, "OK");
    }
}

/* Returns false after writing an error. */
static bool set_name(struct call *call, const struct kw_arg *name) {
    if (!kw_arg_is_visible(name) || name->len > NAME_BYTES_MAX) {
        kw_str_resp_error(call->out,
                          "ERR Client names cannot contain spaces, newlines or special characters, or exceed %d bytes.",
                          NAME_BYTES_MAX);
        return false;
    }
    kw_free(call->client->name);
    call->client->name = name->len ? kw_strndup(name->data, name->len) : NULL;
    return true;
}

static void write_hello(struct call *call) {
    kw_str_resp_map(call->out, call->client->resp, 6);
    kw_str_resp_named_text(call->out, "server", "redis");
    kw_str_resp_named_text(call->out, "version", REDIS_VERSION);
    kw_str_resp_named_int(call->out, "proto", call->client->resp);
    kw_str_resp_named_int(call->out, "id", (long long)call->client->id);
    kw_str_resp_named_text(call->out, "mode", "sentinel");
    kw_str_resp_text(call->out, "modules");
    kw_str_resp_array(call->out, 0);
}

/* HELLO [protover [AUTH username password] [SETNAME name]] */
static void run_hello(struct call *call) {
    const struct kw_arg *login = NULL, *name = NULL;
    long long resp = call->client->resp;
    if (call->argc > 1 && (!kw_arg_int(&call->argv[1], &resp) || resp < 2 || resp > 3)) {
        kw_str_resp_error(call->out, "NOPROTO unsupported protocol version");
        return;
    }
    for (size_t i = 2; i < call->argc; i++) {
        const struct kw_arg *option = &call->argv[i];
        if (kw_arg_is(option, "auth") && i + 2 < call->argc) {
            login = option + 1;
            i += 2;
        } else if (kw_arg_is(option, "setname") && i + 1 < call->argc) {
            name = &call->argv[++i];
        } else {
            kw_str_resp_error(call->out, "ERR Syntax error in HELLO option '%.*s'", echo_len(option), option->data);
            return;
        }
    }
    if (login && !authenticate(call, login[0], login[1])) return;
    if (!call->client->authenticated) {
        kw_str_resp_error(call->out,
                          "NOAUTH Authentication required. Send AUTH first, or use HELLO <proto> AUTH <user> <pass>.");
        return;
    }
    if (name && !set_name(call, name)) return;
    call->client->resp = (int)resp;
    write_hello(call);
}

static bool is_subscriber(const struct kw_sentinel_client *client) {
    return client->resp == 2 && kw_sentinel_cmd_subscription_count(client) > 0;
}

static void run_ping(struct call *call) {
    struct kw_arg text = call->argc > 1 ? call->argv[1] : kw_arg_of("");
    if (call->argc > 2) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'ping' command");
    } else if (is_subscriber(call->client)) {
        kw_resp_command(call->out, "pong %.*s", KW_ARG(text));
    } else if (call->argc == 2) {
        kw_str_resp_bulk(call->out, text.data, text.len);
    } else {
        kw_str_resp_simple(call->out, "PONG");
    }
}

static void run_ok(struct call *call) {
    kw_str_resp_simple(call->out, "OK");
}

static void run_empty_list(struct call *call) {
    kw_str_resp_array(call->out, 0);
}

static void run_quit(struct call *call) {
    call->client->quitting = true;
    run_ok(call);
}

static void run_client_setname(struct call *call) {
    if (set_name(call, &call->argv[2])) run_ok(call);
}

static void run_client_setinfo(struct call *call) {
    if (kw_arg_is(&call->argv[2], "lib-name")) kw_sentinel_placement_note_library(call->client, call->argv[3]);
    run_ok(call);
}

static void run_client_getname(struct call *call) {
    if (call->client->name)
        kw_str_resp_text(call->out, call->client->name);
    else
        kw_str_resp_null(call->out, call->client->resp);
}

static void run_client_id(struct call *call) {
    kw_str_resp_int(call->out, (long long)call->client->id);
}

/* ---- Discovery commands */

static size_t name_count(const struct call *call) {
    struct kw_arg name;
    size_t count = 0;
    for (const char *cursor = call->settings->master_names; kw_sentinel_next_name(&cursor, &name);) count++;
    return count;
}

static bool is_master_name(const struct call *call, struct kw_arg given) {
    struct kw_arg name;
    for (const char *cursor = call->settings->master_names; kw_sentinel_next_name(&cursor, &name);) {
        if (kw_arg_same(name, given)) return true;
    }
    return false;
}

/* Sentinel sends numbers as strings. */
static void write_number(struct kw_str *out, const char *field, unsigned long long value) {
    kw_str_resp_text(out, field);
    kw_str_resp_count(out, value);
}

/* Starts the map of a master or a Sentinel. The caller appends `more` fields. */
static void write_instance(struct call *call, struct kw_arg name, const char *id, struct kw_sentinel_address address,
                           const char *flags, size_t more) {
    kw_str_resp_map(call->out, call->client->resp, 6 + more);
    kw_str_resp_text(call->out, "name");
    kw_str_resp_bulk(call->out, name.data, name.len);
    kw_str_resp_named_text(call->out, "ip", address.host);
    write_number(call->out, "port", address.port);
    kw_str_resp_named_text(call->out, "runid", id);
    kw_str_resp_named_text(call->out, "flags", flags);
    write_number(call->out, "down-after-milliseconds", (unsigned long long)call->settings->down_after_ms);
}

static void write_master(struct call *call, struct kw_arg name, const struct kw_sentinel_proxy *master) {
    write_instance(call, name, master->id, kw_sentinel_placement_data_address(call->client, master),
                   master->ready ? "master" : "s_down,o_down,master", 5);
    kw_str_resp_named_text(call->out, "role-reported", "master");
    write_number(call->out, "config-epoch", 0);
    write_number(call->out, "num-slaves", 0);
    write_number(call->out, "num-other-sentinels", call->sentinel->proxy_count - 1);
    write_number(call->out, "quorum", 1);
}

static void run_master(struct call *call) {
    write_master(call, call->argv[2], kw_sentinel_placement_master(call->client));
}

static void run_masters(struct call *call) {
    const struct kw_sentinel_proxy *master = kw_sentinel_placement_pooled_master(call->client);
    struct kw_arg name;
    kw_str_resp_array(call->out, name_count(call));
    for (const char *cursor = call->settings->master_names; kw_sentinel_next_name(&cursor, &name);)
        write_master(call, name, master);
}

/* If no proxy is ready, this one may be isolated. A null reply makes clients try the next Sentinel. */
static void run_master_address(struct call *call) {
    const struct kw_sentinel_proxy *master =
        is_master_name(call, call->argv[2]) ? kw_sentinel_placement_master(call->client) : NULL;
    if (!master || !master->ready) {
        kw_str_resp_null_array(call->out, call->client->resp);
        return;
    }
    struct kw_sentinel_address address = kw_sentinel_placement_data_address(call->client, master);
    kw_resp_command(call->out, "%s %u", address.host, address.port); /* also an array of strings */
}

static void run_sentinels(struct call *call) {
    kw_sentinel_placement_note_peer_list(call->client);
    kw_str_resp_array(call->out, call->sentinel->proxy_count - 1);
    for (size_t i = 1; i < call->sentinel->proxy_count; i++) {
        const struct kw_sentinel_proxy *peer = &call->sentinel->proxies[i];
        write_instance(call, kw_arg_of(peer->id), peer->id, kw_sentinel_placement_peer_address(call->client, peer),
                       peer->reachable ? "sentinel" : "s_down,sentinel,disconnected", 2);
        write_number(call->out, "proxy-port", kw_sentinel_placement_data_address(call->client, peer).port);
        kw_str_resp_named_text(call->out, "proxy-ready", peer->ready ? "yes" : "no");
    }
}

static size_t ready_count(const struct kw_sentinel *sentinel) {
    size_t count = 0;
    for (size_t i = 0; i < sentinel->proxy_count; i++) count += sentinel->proxies[i].ready;
    return count;
}

static void run_ckquorum(struct call *call) {
    size_t ready = ready_count(call->sentinel);
    if (ready == 0)
        kw_str_resp_error(call->out, "NOQUORUM No proxy is ready.");
    else
        kw_str_printf(call->out, "+OK %zu usable Sentinels. One ready proxy is enough.\r\n", ready);
}

static void run_myid(struct call *call) {
    kw_str_resp_text(call->out, call->sentinel->proxies[0].id);
}

static void run_proxy(struct call *call) {
    kw_sentinel_peers_describe_self(call->sentinel, call->client->resp, call->out);
}

static void run_role(struct call *call) {
    struct kw_arg name;
    kw_str_resp_array(call->out, 2);
    kw_str_resp_text(call->out, "sentinel");
    kw_str_resp_array(call->out, name_count(call));
    for (const char *cursor = call->settings->master_names; kw_sentinel_next_name(&cursor, &name);)
        kw_str_resp_bulk(call->out, name.data, name.len);
}

/* The reply is short, so it has all sections whichever were requested. */
static void run_info(struct call *call) {
    const struct kw_sentinel *sentinel = call->sentinel;
    const struct kw_sentinel_proxy *master = kw_sentinel_placement_peek_master(call->client);
    struct kw_sentinel_address address = kw_sentinel_placement_data_address(call->client, master);
    struct kw_str text = {0};
    struct kw_arg name;
    size_t index = 0;
    kw_str_printf(&text,
                  "# Server\r\nredis_version:" REDIS_VERSION "\r\nredis_mode:sentinel\r\nkeyway_version:%s\r\n"
                  "run_id:%s\r\ntcp_port:%u\r\nuptime_in_seconds:%llu\r\n\r\n# Clients\r\nconnected_clients:%zu\r\n\r\n"
                  "# Sentinel\r\nsentinel_masters:%zu\r\nsentinel_tilt:0\r\nsentinel_ready_proxies:%zu\r\n",
                  kw_version, sentinel->proxies[0].id,
                  kw_sentinel_placement_peer_address(call->client, sentinel->proxies).port,
                  (unsigned long long)(kw_clock_ms() - sentinel->server->info.started_ms) / 1000,
                  sentinel->client_count, name_count(call), ready_count(sentinel));
    for (const char *cursor = call->settings->master_names; kw_sentinel_next_name(&cursor, &name);) {
        kw_str_printf(&text, "master%zu:name=%.*s,status=%s,address=%s:%u,slaves=0,sentinels=%zu\r\n", index++,
                      (int)name.len, name.data, master->ready ? "ok" : "odown", address.host, address.port,
                      sentinel->proxy_count);
    }
    kw_str_resp_verbatim(call->out, call->client->resp, text.data, text.len);
    kw_str_deinit(&text);
}

/* ---- Dispatch */

static void run_help(struct call *call);

static const struct command {
    const char *name, *subcommand; /* `subcommand` may be NULL */
    int arity;                     /* includes the names; negative means a minimum */
    unsigned flags;
    void (*run)(struct call *call);
    const char *help; /* for SENTINEL HELP, or NULL */
} commands[] = {
    /* clang-format off */
    {"auth", NULL, -2, NO_AUTH, run_auth, NULL},
    {"client", "getname", 2, 0, run_client_getname, NULL},
    {"client", "id", 2, 0, run_client_id, NULL},
    {"client", "setinfo", 4, 0, run_client_setinfo, NULL},
    {"client", "setname", 3, 0, run_client_setname, NULL},
    {"command", NULL, -1, 0, run_empty_list, NULL},
    {"hello", NULL, -1, NO_AUTH, run_hello, NULL},
    {"info", NULL, -1, NEEDS_PEERS, run_info, NULL},
    {"ping", NULL, -1, SUBSCRIBED, run_ping, NULL},
    {"psubscribe", NULL, -2, SUBSCRIBED, run_subscribe, NULL},
    {"punsubscribe", NULL, -1, SUBSCRIBED, run_unsubscribe, NULL},
    {"quit", NULL, -1, NO_AUTH | SUBSCRIBED, run_quit, NULL},
    {"role", NULL, 1, 0, run_role, NULL},
    {"sentinel", "ckquorum", 3, NEEDS_PEERS | NAMED, run_ckquorum, "CKQUORUM <name>: Check that a proxy is ready."},
    {"sentinel", "get-master-addr-by-name", 3, NEEDS_PEERS, run_master_address, "GET-MASTER-ADDR-BY-NAME <name>: Return the address of the proxy for this client."},
    {"sentinel", "get-primary-addr-by-name", 3, NEEDS_PEERS, run_master_address, NULL},
    {"sentinel", "help", 2, 0, run_help, "HELP: Print this help."},
    {"sentinel", "master", 3, NEEDS_PEERS | NAMED, run_master, "MASTER <name>: Describe the proxy for this client."},
    {"sentinel", "masters", 2, NEEDS_PEERS, run_masters, "MASTERS: Describe the proxy for this client under each name."},
    {"sentinel", "myid", 2, 0, run_myid, "MYID: Return the run ID of this proxy."},
    {"sentinel", "primaries", 2, NEEDS_PEERS, run_masters, NULL},
    {"sentinel", "primary", 3, NEEDS_PEERS | NAMED, run_master, NULL},
    {"sentinel", "proxy", 2, 0, run_proxy, "PROXY: Return the ports and readiness of this proxy."},
    {"sentinel", "replicas", 3, NAMED, run_empty_list, "REPLICAS <name>: Return an empty list."},
    {"sentinel", "sentinels", 3, NEEDS_PEERS | NAMED, run_sentinels, "SENTINELS <name>: List the other proxies."},
    {"sentinel", "slaves", 3, NAMED, run_empty_list, NULL},
    {"subscribe", NULL, -2, SUBSCRIBED, run_subscribe, NULL},
    {"unsubscribe", NULL, -1, SUBSCRIBED, run_unsubscribe, NULL},
    /* clang-format on */
};

static void run_help(struct call *call) {
    size_t lines = 1;
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) lines += commands[i].help != NULL;
    kw_str_resp_array(call->out, lines);
    kw_str_resp_simple(call->out, "SENTINEL <subcommand> [<arg>]. Keyway supports these subcommands:");
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        if (commands[i].help) kw_str_resp_simple(call->out, commands[i].help);
    }
}

/* Returns the command if it exists and has the right number of arguments. Otherwise writes an error. */
static const struct command *find_command(struct call *call) {
    const struct kw_arg *argv = call->argv;
    const struct command *container = NULL;
    for (const struct command *cmd = commands; cmd < commands + KW_ARRAY_LEN(commands); cmd++) {
        if (!kw_arg_is(&argv[0], cmd->name)) continue;
        container = cmd;
        if (cmd->subcommand && call->argc > 1 && !kw_arg_is(&argv[1], cmd->subcommand)) continue;
        if (cmd->arity < 0 ? call->argc >= (size_t)-cmd->arity : call->argc == (size_t)cmd->arity) return cmd;
        bool nested = cmd->subcommand && call->argc > 1;
        kw_str_resp_error(call->out, "ERR wrong number of arguments for '%s%s%s' command", cmd->name, nested ? "|" : "",
                          nested ? cmd->subcommand : "");
        return NULL;
    }
    const struct kw_arg *unknown = &argv[container != NULL];
    kw_str_resp_error(call->out, "ERR unknown %s '%.*s'. This is the Sentinel port of Keyway. Try SENTINEL HELP.",
                      container ? "subcommand" : "command", echo_len(unknown), unknown->data);
    return NULL;
}

/* The clients of a killed proxy query at once. A short wait is better than its address and the backoff that follows. */
static bool can_answer(const struct kw_sentinel_client *client) {
    const struct kw_sentinel *sentinel = client->sentinel;
    return sentinel->settled && !kw_sentinel_peers_are_in_doubt(sentinel) &&
           !kw_sentinel_placement_awaits_drain(client);
}

bool kw_sentinel_cmd_run(struct kw_sentinel_client *client, const struct kw_arg *argv, size_t argc) {
    KW_ASSERT(argc > 0);
    struct call call = {client, client->sentinel, &client->sentinel->settings->sentinel, argv, argc, &client->out};
    const struct command *cmd = find_command(&call);
    if (!cmd) return true;
    if (!call.settings->password[0]) client->authenticated = true;
    if (!client->authenticated && !(cmd->flags & NO_AUTH)) {
        kw_str_resp_error(call.out, "NOAUTH Authentication required.");
    } else if (is_subscriber(client) && !(cmd->flags & SUBSCRIBED)) {
        kw_str_resp_error(
            call.out,
            "ERR Can't execute '%s': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context",
            cmd->name);
    } else if (cmd->flags & NAMED && !is_master_name(&call, argv[2])) {
        kw_str_resp_error(call.out, "ERR No such master with that name");
    } else if (cmd->flags & NEEDS_PEERS && !can_answer(client)) {
        return false;
    } else {
        cmd->run(&call);
    }
    return true;
}
