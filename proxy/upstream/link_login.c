/*
 * A login takes up to three commands:
 *
 *   AUTH_ADMIN    AUTH as cluster-username
 *   CREATE_USER   ACL SETUSER for the restricted user
 *   AUTH_CLIENT   AUTH as the restricted user
 *
 * AUTH_CLIENT waits for the other replies, because since Redis 7.2 a failed AUTH gets no reply while earlier replies
 * are pending. It is sent alone if the node is known to have the user. A node that restarted without the user rejects
 * it, and then gets all three.
 *
 * The first link to a node then checks that its module is not too old, as the step CHECK_MODULE. A link for one client
 * finally sends INFO as the step CHECK_ROOM.
 *
 * Creating the user is idempotent. Every proxy uses the same rules and password (cluster-password), and an unchanged
 * ACL SETUSER does not affect the user's connections (Redis 7.0, Valkey 8).
 */
#include "proxy/upstream/link_login.h"

#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/module_version.h"
#include "base/resp/command.h"
#include "base/secret.h"
#include "base/str.h"
#include "base/version.h"
#include "base/warning.h"
#include "cluster/catalog/client_user.h"
#include "cluster/node_error.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

enum { AUTH_ADMIN = 1, CREATE_USER = 2, AUTH_CLIENT = 4, CHECK_ROOM = 8, CHECK_MODULE = 16 };
enum { RESERVE_DIVISOR = 10, RESERVE_MIN = 32, REFUSAL_US = 100 * 1000 };
enum { TRIES_MAX = 3, RETRY_US = 100 * 1000, LINE_BYTES = 300 };

struct room {
    size_t connections, maxclients; /* of the node; 0: unknown */
};

struct kw_login {
    unsigned awaited;  /* bitmask of the steps that await a reply */
    unsigned tries;    /* how often the node rejected the user right after creating it */
    bool create_sent;  /* CREATE_USER was sent in this attempt */
    uint64_t retry_us; /* when to retry; 0: waiting for a reply */
    struct room room;
    size_t len;
    char line[LINE_BYTES];  /* the current reply, truncated to fit */
    char cause[LINE_BYTES]; /* why CREATE_USER failed, or "" */
};

static const struct kw_limits *limits_of(const struct kw_link *link) {
    return kw_server_limits(link->worker->server);
}

/* Returns true if the link should log in as the restricted user. */
static bool wants_client_user(const struct kw_link *link) {
    return !kw_link_is_admin(link) && limits_of(link)->client_username[0] &&
           link->node->client_user != KW_CLIENT_USER_DENIED;
}

void kw_link_login_new(struct kw_link *link) {
    KW_ASSERT(!link->login);
    const struct kw_limits *limits = limits_of(link);
    struct kw_node *node = link->node;
    if (node->credentials_version != limits->credentials_version) {
        node->credentials_version = limits->credentials_version;
        node->client_user = KW_CLIENT_USER_UNKNOWN;
    }
    link->credentials_version = limits->credentials_version;
    if (node->failures > 0) node->refusal.has_checked_module = false; /* it may have restarted */
    if (limits->cluster_password[0] || wants_client_user(link) || kw_link_is_dedicated(link) ||
        !node->refusal.has_checked_module)
        link->login = kw_calloc(1, sizeof(*link->login));
}

static void add_auth(struct kw_str *text, const char *user, const char *password) {
    kw_resp_command_start(text, user[0] ? 2 : 1, "AUTH");
    if (user[0]) kw_str_resp_text(text, user);
    kw_str_resp_text(text, password);
}

/* Sends `text`, then erases and frees it. So few bytes always fit a new connection's socket buffer. */
static void send_steps(struct kw_link *link, unsigned steps, struct kw_str *text) {
    link->login->awaited = steps;
    int err = kw_stream_write_now(&link->stream, text->data, text->len);
    explicit_bzero(text->data, text->len);
    kw_str_deinit(text);
    if (err) kw_link_close(link, uv_strerror(err));
}

static void count_connections(struct kw_link *link) {
    struct kw_str text = {0};
    if (!kw_link_is_dedicated(link)) {
        kw_link_logged_in(link);
        return;
    }
    kw_resp_command(&text, "INFO clients");
    send_steps(link, CHECK_ROOM, &text);
}

static void finish(struct kw_link *link) {
    struct kw_str text = {0};
    if (link->node->refusal.has_checked_module) {
        count_connections(link);
        return;
    }
    kw_resp_command(&text, KW_MODULE_VERSION_COMMAND " %d", KW_INTERFACE);
    send_steps(link, CHECK_MODULE, &text);
}

/* ---- Refusals */

static const char no_room[] = "its 'maxclients' allows no more connections";

const char *kw_link_login_refusal(const struct kw_node *node, bool is_dedicated) {
    const struct kw_refusal *refusal = &node->refusal;
    bool applies = (is_dedicated || refusal->is_total) && kw_worker_now_us(node->worker) < refusal->until_us;
    return applies ? refusal->error : NULL;
}

/* Closes a link on which nothing has run. Its requests then fail, because they cannot get another. */
static void refuse(struct kw_link *link, bool is_total, const char *why) {
    struct kw_node *node = link->node;
    node->refusal.until_us = kw_worker_now_us(link->worker) + REFUSAL_US;
    node->refusal.is_total = is_total;
    node->refusal.has_plenty = false;
    if (is_total) node->connect_not_before_us = node->refusal.until_us;
    snprintf(node->last_error, sizeof(node->last_error), "%s", why);
    kw_link_close_refused(link, node->last_error);
}

bool kw_link_login_is_refused(struct kw_link *link, const char *bytes, size_t len) {
    KW_ASSERT(!link->last_read_us);
    struct kw_node *node = link->node;
    if (!kw_starts_with(bytes, len, "-ERR max number of clients")) return false;
    (void)kw_node_errors_record(node, bytes, len);
    snprintf(node->refusal.error, sizeof(node->refusal.error),
             "ERR max number of clients reached on node %s. The command did not run. Raise 'maxclients' on the node.",
             node->addr);
    refuse(link, true, no_room);
    return true;
}

static void read_room(struct room *room, const char *line, size_t len) {
    const char *colon = memchr(line, ':', len);
    size_t value = colon ? kw_arg_digits(colon + 1, line + len) : 0;
    if (kw_starts_with(line, len, "connected_clients:") || kw_starts_with(line, len, "cluster_connections:"))
        room->connections += value;
    if (kw_starts_with(line, len, "maxclients:")) room->maxclients = value;
}

static void store_room(struct kw_node *node, struct room room) {
    node->refusal.counted_us = kw_worker_now_us(node->worker);
    node->refusal.has_plenty = room.maxclients && room.connections <= room.maxclients / 2;
}

void kw_link_login_note_room(struct kw_node *node, const char *info) {
    struct room room = {0};
    for (const char *line = info; *line; line += strspn(line, "\r\n")) {
        size_t line_len = strcspn(line, "\r\n");
        read_room(&room, line, line_len);
        line += line_len;
    }
    store_room(node, room);
}

static void check_room(struct kw_link *link) {
    KW_ASSERT(link->login->awaited == CHECK_ROOM);
    struct kw_node *node = link->node;
    size_t maxclients = link->login->room.maxclients, reserve = maxclients / RESERVE_DIVISOR;
    char subject[320];
    if (reserve < RESERVE_MIN) reserve = maxclients / 2 < RESERVE_MIN ? maxclients / 2 : RESERVE_MIN;
    store_room(node, link->login->room);
    if (!maxclients || link->login->room.connections + reserve <= maxclients) {
        kw_link_logged_in(link);
        return;
    }
    snprintf(node->refusal.error, sizeof(node->refusal.error),
             "ERR max number of clients reached for dedicated connections to node %s: the last %zu of its %zu are "
             "reserved for shared connections. The command did not run. Raise 'maxclients' on the node.",
             node->addr, reserve, maxclients);
    snprintf(subject, sizeof(subject), "node %s", node->addr);
    kw_warning(subject, 1,
               "No room for more dedicated connections. Commands that need one, such as BLPOP and WATCH, fail. Raise "
               "'maxclients' on the node.");
    refuse(link, false, no_room);
}

/* Takes a line of the reply to INFO, which ends with an empty one. A node that is busy or denies INFO is not checked.
 */
static void on_info_line(struct kw_link *link, const char *line) {
    size_t len = strlen(line);
    read_room(&link->login->room, line, len);
    if (len == 0 || line[0] == '-') check_room(link);
}

static void refuse_older_module(struct kw_link *link) {
    struct kw_node *node = link->node;
    char subject[320];
    snprintf(node->refusal.error, sizeof(node->refusal.error),
             "ERR The module on node %s is older than this proxy. The command did not run. Upgrade the module on all "
             "nodes before the proxies.",
             node->addr);
    snprintf(subject, sizeof(subject), "node %s", node->addr);
    kw_warning(subject, 1,
               "Its module is older than this proxy, so its commands fail. Upgrade the module on all nodes before the "
               "proxies.");
    refuse(link, true, "its module is older than this proxy");
}

/*
 * A node without the module is allowed. This release's module replies in every state and to every user, so any other
 * error, such as LOADING, may hide an older one. It would get this link's requests as soon as the cause has gone.
 */
static void on_module_reply(struct kw_link *link, const char *line) {
    struct kw_node *node = link->node;
    size_t len = strlen(line);
    if (line[0] == '+' || kw_starts_with(line, len, "-ERR unknown command")) {
        node->refusal.has_checked_module = true;
        count_connections(link);
    } else if (line[0] == '-') {
        kw_node_errors_report(node, line, len);
        snprintf(node->refusal.error, sizeof(node->refusal.error), "%s", line + 1);
        refuse(link, true, "it has rejected the check of its module's version");
    } else {
        refuse_older_module(link);
    }
}

/* ---- Authentication */

static void send_client_auth(struct kw_link *link) {
    const struct kw_limits *limits = limits_of(link);
    struct kw_str text = {0};
    add_auth(&text, limits->client_username, limits->cluster_password);
    send_steps(link, AUTH_CLIENT, &text);
}

void kw_link_login_start(struct kw_link *link) {
    KW_ASSERT(link->state == KW_LINK_LOGGING_IN);
    const struct kw_limits *limits = limits_of(link);
    struct kw_login *login = link->login;
    bool restricted = wants_client_user(link);
    bool known = restricted && link->node->client_user == KW_CLIENT_USER_CREATED;
    login->retry_us = 0;
    login->create_sent = restricted && !known;
    login->cause[0] = '\0';
    unsigned steps = (limits->cluster_password[0] ? AUTH_ADMIN : 0U) | (login->create_sent ? CREATE_USER : 0U);
    if (known) {
        send_client_auth(link);
    } else if (steps) {
        struct kw_str text = {0};
        if (steps & AUTH_ADMIN) add_auth(&text, limits->cluster_username, limits->cluster_password);
        if (steps & CREATE_USER)
            kw_client_user_append_setuser(&text, limits->client_username, limits->cluster_password);
        send_steps(link, steps, &text);
    } else {
        finish(link);
    }
}

/* Logged once for all nodes and workers, until the credentials change. */
static void log_denied(const struct kw_link *link) {
    static _Atomic unsigned logged; /* credentials version of the last warning, plus 1 */
    const struct kw_limits *limits = limits_of(link);
    if (atomic_exchange(&logged, limits->credentials_version + 1) == limits->credentials_version + 1) return;
    kw_log(KW_LOG_WARNING,
           "Cannot create ACL user '%s' on node %s (%s). Client scripts run there with all the permissions of "
           "'cluster-username'. Create the user on every node (see docs/security/model.md), or set "
           "'cluster-client-username' to \"\" to accept this.",
           limits->client_username, link->node->addr, link->login->cause);
}

static bool has_waiting_client(const struct kw_link *link) {
    const struct kw_request *req = link->head;
    while (req && !req->pipeline) req = req->attempt.link_next;
    return req || link->streaming;
}

/*
 * Defers the login because a busy or loading node has not created the restricted user. Waiting clients get the node's
 * error. Falling back to cluster-username would let their commands run with its permissions later.
 */
static void defer_login(struct kw_link *link) {
    struct kw_login *login = link->login;
    login->retry_us = kw_worker_now_us(link->worker) + RETRY_US;
    if (link->kind == KW_LINK_PUSH || link->owner || !has_waiting_client(link)) return;
    size_t len = strlen(login->cause) + 3;
    struct kw_chunk *chunk = kw_chunk_new_try(link->worker->pool, len + 1);
    if (chunk) {
        snprintf(chunk->data, len + 1, "-%s\r\n", login->cause);
        chunk->len = len;
        while (link->head && !kw_link_is_closing(link)) kw_link_user.received(link, chunk, len);
        kw_chunk_unref(chunk);
    }
    kw_link_close(link, "the node is busy");
}

/* Handles a rejected login as the restricted user. */
static void on_client_auth_failed(struct kw_link *link) {
    struct kw_login *login = link->login;
    struct kw_node *node = link->node;
    if (!login->create_sent) {
        node->client_user = KW_CLIENT_USER_UNKNOWN;
        kw_link_login_start(link);
    } else if (kw_node_error_text_has(login->cause, KW_NODE_ERROR_STALLED)) {
        defer_login(link);
    } else if (strncmp(login->cause, "NOAUTH ", 7) == 0) {
        finish(link); /* the node returns this error for every request */
    } else if (login->cause[0]) {
        log_denied(link);
        node->client_user = KW_CLIENT_USER_DENIED;
        finish(link);
    } else if (++login->tries < TRIES_MAX) {
        kw_link_login_start(link); /* the user was just deleted or its password changed */
    } else {
        kw_link_close(link, "the node rejected the login of 'cluster-client-username'");
    }
}

static void on_reply(struct kw_link *link, char *line) {
    struct kw_login *login = link->login;
    unsigned step = login->awaited & (~login->awaited + 1);
    bool ok = line[0] == '+';
    login->awaited &= ~step;
    if (step == AUTH_ADMIN && !ok) {
        kw_node_errors_report(link->node, line, strlen(line));
    } else if (step == CREATE_USER && !ok) {
        memcpy(login->cause, line + 1, strlen(line));
    } else if (step == AUTH_CLIENT && ok) {
        link->node->client_user = KW_CLIENT_USER_CREATED;
    } else if (step == AUTH_CLIENT) {
        on_client_auth_failed(link);
        return;
    }
    if (login->awaited) return;
    if (step != AUTH_CLIENT && login->create_sent) {
        send_client_auth(link);
    } else {
        finish(link);
    }
}

void kw_link_login_bytes(struct kw_link *link, const char *bytes, size_t len) {
    for (size_t i = 0; i < len && link->login && !kw_link_is_closing(link); i++) {
        struct kw_login *login = link->login;
        if (bytes[i] != '\n') {
            if (login->len + 1 < sizeof(login->line)) login->line[login->len++] = bytes[i];
            continue;
        }
        char line[LINE_BYTES];
        while (login->len > 0 && login->line[login->len - 1] == '\r') login->len--;
        memcpy(line, login->line, login->len);
        line[kw_secret_error_len(line, login->len)] = '\0';
        login->len = 0;
        if (login->awaited == CHECK_ROOM) {
            on_info_line(link, line);
        } else if (login->awaited == CHECK_MODULE) {
            on_module_reply(link, line);
        } else if (login->awaited && (line[0] == '+' || line[0] == '-')) {
            on_reply(link, line);
        } else {
            kw_link_close(link, "the node sent invalid RESP");
        }
    }
}

void kw_link_login_tick(struct kw_link *link) {
    KW_ASSERT(link->state == KW_LINK_LOGGING_IN);
    if (link->login->retry_us && kw_worker_now_us(link->worker) >= link->login->retry_us) kw_link_login_start(link);
}
