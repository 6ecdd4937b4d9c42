/*
 * See login.h. A login takes up to three commands:
 *
 *   OWN      AUTH, the configured user
 *   MAKE     ACL SETUSER, the restricted user with its rules
 *   BECOME   AUTH, the restricted user
 *
 * BECOME waits for the answers to the others: since Redis 7.2 an AUTH that
 * fails is not answered at all while replies to commands before it are still to
 * be sent.
 *
 * BECOME alone is sent while the node is known to have the restricted user. A
 * node that was restarted without that user refuses, and then gets all three.
 * Every proxy makes the same user with the same password (cluster-password), so
 * it does not matter who does it first. ACL SETUSER with rules that the user
 * has already does not disturb its connections (Redis 7.0, Valkey 8).
 */
#include "proxy/upstream/login.h"

#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command.h"
#include "base/secret.h"
#include "base/str.h"
#include "cluster/catalog/client_user.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

enum { OWN = 1, MAKE = 2, BECOME = 4 };
enum { TRIES_MAX = 3, PUT_OFF_US = 100 * 1000, LINE_BYTES = 300 };

struct kw_login {
    unsigned awaited;  /* of OWN, MAKE, BECOME: not answered yet */
    unsigned tries;    /* how often the node refused the user that it had just made */
    bool made;         /* MAKE was sent in this attempt */
    uint64_t again_us; /* when to try again; 0: an answer is awaited */
    size_t len;
    char line[LINE_BYTES];  /* the reply that is being received, as far as it fits */
    char cause[LINE_BYTES]; /* why MAKE was refused; "": it was not */
};

static const struct kw_limits *limits_of(const struct kw_link *link) {
    return kw_server_limits(link->worker->server);
}

/* Whether the link is to log in as the restricted user. */
static bool wants_client_user(const struct kw_link *link) {
    return !kw_link_is_admin(link) && limits_of(link)->client_username[0] &&
           link->node->client_user != KW_CLIENT_USER_DENIED;
}

void kw_login_new(struct kw_link *link) {
    const struct kw_limits *limits = limits_of(link);
    struct kw_node *node = link->node;
    if (node->credentials != limits->credentials) {
        node->credentials = limits->credentials;
        node->client_user = KW_CLIENT_USER_UNKNOWN;
    }
    link->credentials = limits->credentials;
    if (limits->cluster_password[0] || wants_client_user(link)) link->login = kw_calloc(1, sizeof(*link->login));
}

static void add_auth(struct kw_str *text, const char *user, const char *password) {
    kw_resp_command_start(text, user[0] ? 2 : 1, "AUTH");
    if (user[0]) kw_str_resp_text(text, user);
    kw_str_resp_text(text, password);
}

static void finish(struct kw_link *link) {
    kw_free(link->login);
    link->login = NULL;
    if (link->out.bytes) kw_link_mark_dirty(link);
}

/* Sends `text`, which has passwords, and frees it. A new connection takes so few bytes at once, or it fails. */
static int say(struct kw_link *link, struct kw_str *text) {
    int err = kw_stream_write_now(&link->stream, text->data, text->len);
    explicit_bzero(text->data, text->len);
    kw_str_deinit(text);
    return err;
}

static int become(struct kw_link *link) {
    const struct kw_limits *limits = limits_of(link);
    struct kw_str text = {0};
    add_auth(&text, limits->client_username, limits->cluster_password);
    link->login->awaited = BECOME;
    return say(link, &text);
}

int kw_login_start(struct kw_link *link) {
    const struct kw_limits *limits = limits_of(link);
    struct kw_login *login = link->login;
    struct kw_str text = {0};
    bool restricted = wants_client_user(link);
    bool known = restricted && link->node->client_user == KW_CLIENT_USER_MADE;
    login->awaited = 0;
    login->again_us = 0;
    login->made = restricted && !known;
    login->cause[0] = '\0';
    if (known) return become(link);
    if (limits->cluster_password[0]) {
        add_auth(&text, limits->cluster_username, limits->cluster_password);
        login->awaited |= OWN;
    }
    if (login->made) {
        kw_client_user_make(&text, limits->client_username, limits->cluster_password);
        login->awaited |= MAKE;
    }
    if (!login->awaited) {
        finish(link);
        return 0;
    }
    return say(link, &text);
}

static void start_again(struct kw_link *link) {
    int err = kw_login_start(link);
    if (err) kw_link_close(link, uv_strerror(err));
}

/* Logged once for all nodes and workers, until the credentials change. */
static void say_denied(const struct kw_link *link) {
    static _Atomic unsigned said; /* `credentials` of the last such line, plus 1 */
    const struct kw_limits *limits = limits_of(link);
    if (atomic_exchange(&said, limits->credentials + 1) == limits->credentials + 1) return;
    kw_log(KW_LOG_WARNING,
           "Cannot create ACL user '%s' on node %s (%s). Client scripts run there with all the permissions of "
           "'cluster-username'. Create the user on every node (see docs/security/model.md), or set "
           "'cluster-client-username' to \"\" to accept this.",
           limits->client_username, link->node->addr, link->login->cause);
}

static bool is_awaited(const struct kw_link *link) {
    const struct kw_request *req = link->head;
    while (req && !req->pipeline) req = req->link_next;
    return req || link->streaming;
}

/*
 * The node is busy (or loading) and has not made the restricted user. Clients that wait for this link get the node's
 * error, as on any other link. Their commands must not go as the configured user instead: they might run with its
 * rights once the node is free.
 */
static void put_off(struct kw_link *link) {
    struct kw_login *login = link->login;
    login->again_us = kw_worker_now_us(link->worker) + PUT_OFF_US;
    if (link->kind == KW_LINK_PUSH || link->owner || !is_awaited(link)) return;
    size_t len = strlen(login->cause) + 3;
    struct kw_chunk *chunk = kw_chunk_new_try(link->worker->pool, len + 1);
    if (chunk) {
        snprintf(chunk->data, len + 1, "-%s\r\n", login->cause);
        chunk->len = len;
        while (link->head && !link->closing) kw_link_user.received(link, chunk, len);
        kw_chunk_unref(chunk);
    }
    kw_link_close(link, "the node is busy");
}

/* The node has refused the login as the restricted user. */
static void refused(struct kw_link *link) {
    struct kw_login *login = link->login;
    struct kw_node *node = link->node;
    if (!login->made) {
        node->client_user = KW_CLIENT_USER_UNKNOWN;
        start_again(link);
    } else if (strncmp(login->cause, "BUSY ", 5) == 0 || strncmp(login->cause, "LOADING ", 8) == 0) {
        put_off(link);
    } else if (strncmp(login->cause, "NOAUTH ", 7) == 0) {
        finish(link); /* the node answers every request with this error */
    } else if (login->cause[0]) {
        say_denied(link);
        node->client_user = KW_CLIENT_USER_DENIED;
        finish(link);
    } else if (++login->tries < TRIES_MAX) {
        start_again(link); /* somebody removed the user in between, or gave it another password */
    } else {
        kw_link_close(link, "the node rejected the login of 'cluster-client-username'");
    }
}

static void answered(struct kw_link *link, char *line) {
    struct kw_login *login = link->login;
    unsigned step = login->awaited & (~login->awaited + 1);
    bool ok = line[0] == '+';
    login->awaited &= ~step;
    if (step == OWN && !ok) {
        kw_node_errors_report(link->node, line, strlen(line));
    } else if (step == MAKE && !ok) {
        memcpy(login->cause, line + 1, strlen(line));
    } else if (step == BECOME && ok) {
        link->node->client_user = KW_CLIENT_USER_MADE;
    } else if (step == BECOME) {
        refused(link);
        return;
    }
    if (login->awaited) return;
    int err = 0;
    if (step != BECOME && login->made) {
        err = become(link);
    } else {
        finish(link);
    }
    if (err) kw_link_close(link, uv_strerror(err));
}

void kw_login_bytes(struct kw_link *link, const char *bytes, size_t len) {
    for (size_t i = 0; i < len && link->login && !link->closing; i++) {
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
        if (!login->awaited || (line[0] != '+' && line[0] != '-')) {
            kw_link_close(link, "the node sent invalid RESP");
            return;
        }
        answered(link, line);
    }
}

void kw_login_tick(struct kw_link *link) {
    if (link->login->again_us && kw_worker_now_us(link->worker) >= link->login->again_us) start_again(link);
}
