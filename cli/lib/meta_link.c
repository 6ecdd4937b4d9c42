/*
 * Sends commands to the metadata service over one connection, which is reused between calls.
 *
 * After NOTLEADER, it tries the node that the error names. After a connection failure or timeout, it tries the next
 * node in the list. After NOLEADER or BUSY, it pauses and retries.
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
#include "cli/lib/link.h"
#include "cli/lib/process.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"

#define SECRET_SOURCES "KEYWAY_SECRET, --secret-file or the credentials file"

enum {
    CONNECT_MS = 1000,
    PAUSE_MS = 50,
    ARGS_MAX = 16,
    ID_LEN = 32,
};

/* The outcome of one attempt. */
enum outcome { DONE, REJECTED, TRY_NEXT, WAIT, IN_DOUBT };

static void disconnect(struct kw_cli_meta_link *link) {
    redisFree(link->context);
    link->context = NULL;
}

struct kw_cli_meta_link *kw_cli_meta_open(const struct kw_cli_meta_options *options, unsigned limit_ms) {
    struct kw_cli_meta_link *link = kw_calloc(1, sizeof(*link));
    link->limit_ms = limit_ms;
    if (kw_cli_meta_target_resolve(&link->target, options) == 0) return link;
    kw_cli_meta_close(link);
    return NULL;
}

void kw_cli_meta_close(struct kw_cli_meta_link *link) {
    if (link == NULL) return;
    disconnect(link);
    kw_free(link->target.nodes);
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

static bool connect_next(struct kw_cli_meta_link *link) {
    char error[256];
    struct kw_seed hint;
    const struct kw_seed *node = node_choose(link, &hint);
    bool v6 = strchr(node->host, ':') != NULL;
    (void)snprintf(link->node, sizeof(link->node), v6 ? "[%s]:%u" : "%s:%u", node->host, node->port);
    unsigned wait_ms = link->limit_ms < CONNECT_MS ? link->limit_ms : CONNECT_MS;
    link->context = kw_cli_link_open_at(KW_TLS_META, node->host, node->port, NULL, link->target.secret, wait_ms, error,
                                        sizeof(error));
    if (link->context != NULL) return true;
    bool rejected = strncmp(error, "WRONGPASS", 9) == 0;
    char text[sizeof(link->node) + sizeof(error) + 96];
    (void)snprintf(text, sizeof(text), rejected ? "%s rejected the secret. Check " SECRET_SOURCES "." : "%s: %s",
                   link->node, error);
    fail(link, rejected ? KW_EINVALID : KW_EUNREACHABLE, text);
    return false;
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
        if (row->outcome == TRY_NEXT && text[len] == ' ') store_hint(link, text + len + 1);
        return row->outcome;
    }
    fail(link, KW_EPROTOCOL, strncmp(text, "ERR ", 4) == 0 ? text + 4 : text);
    return REJECTED;
}

/* Sends the command once. On DONE, the caller owns the reply. */
static enum outcome attempt(struct kw_cli_meta_link *link, bool once, uint64_t deadline_ms, const char **argv,
                            const size_t *lens, size_t count, redisReply **reply) {
    if (link->context == NULL && !connect_next(link)) return link->code == KW_EINVALID ? REJECTED : TRY_NEXT;
    uint64_t now = kw_clock_ms();
    uint64_t left_ms = deadline_ms > now ? deadline_ms - now : 1;
    if (!once && left_ms > link->limit_ms / 2) left_ms = link->limit_ms / 2 + 1; /* leaves time for another node */
    struct timeval timeout = {.tv_sec = (long)(left_ms / 1000), .tv_usec = (long)(left_ms % 1000) * 1000L};
    (void)redisSetTimeout(link->context, timeout);
    *reply = redisCommandArgv(link->context, (int)count, argv, lens);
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

static redisReply *call(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, const char **argv,
                        const size_t *lens, size_t count) {
    uint64_t deadline_ms = kw_clock_ms() + link->limit_ms;
    bool once = mode == KW_CLI_META_ONCE;
    bool in_doubt = false; /* a reply was lost, and later failures reveal nothing about that attempt */
    for (unsigned tries = 1;; tries++) {
        redisReply *reply = NULL;
        enum outcome outcome = attempt(link, once, deadline_ms, argv, lens, count, &reply);
        if (outcome == DONE) return reply;
        if (outcome == REJECTED) return NULL;
        disconnect(link);
        in_doubt |= outcome == IN_DOUBT;
        bool timed_out = kw_clock_ms() >= deadline_ms;
        if (in_doubt && (once || (timed_out && mode == KW_CLI_META_WRITE))) link->code = KW_EINDOUBT;
        if (timed_out || (in_doubt && once)) return NULL;
        /* Follow a redirect immediately, but pause after trying every node. */
        bool pause =
            outcome == WAIT || (link->hint.port == 0 && tries % link->target.node_count == 0) || tries > ARGS_MAX;
        if (pause) kw_process_pause_ms(PAUSE_MS);
    }
}

redisReply *kw_cli_meta_call_argv(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, const char **argv,
                                  const size_t *lens, size_t count) {
    if (mode == KW_CLI_META_PLAIN) return call(link, mode, argv, lens, count);
    const char **all = (const char **)kw_calloc(count + 3, sizeof(*all));
    size_t *sizes = kw_calloc(count + 3, sizeof(*sizes)), n = 0;
    char id[ID_LEN + 1];
    all[n++] = "KEYWAY";
    if (mode == KW_CLI_META_LEADER) all[n++] = "LINEAR";
    if (mode == KW_CLI_META_WRITE) {
        kw_random_hex(id, sizeof(id));
        all[n++] = "ID";
        all[n++] = id;
    }
    memcpy((void *)(all + n), (const void *)argv, count * sizeof(*argv));
    for (size_t i = 0; i < n + count; i++) sizes[i] = i >= n && lens != NULL ? lens[i - n] : strlen(all[i]);
    redisReply *reply = call(link, mode, all, sizes, n + count);
    kw_free((void *)all);
    kw_free(sizes);
    return reply;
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
        kw_report_error("Command '%s' failed: cannot reach any metadata node (%s). Last error: %s", command,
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
    if (!view->reachable)
        (void)snprintf(view->error, sizeof(view->error), "%s", kw_cli_reply_error(reply, "no response"));
    (void)snprintf(view->role, sizeof(view->role), "%s", kw_cli_map_text(reply, "role"));
    view->leader = kw_cli_map_int(reply, "leader", 0);
    view->term = kw_cli_map_int(reply, "term", 0);
    view->applied_index = kw_cli_map_int(reply, "applied_index", 0);
    view->attached = kw_cli_map_int(reply, "attached", 0) != 0;
    view->impaired = kw_cli_list_len(kw_cli_map_get(reply, "problems")) > 0;
    freeReplyObject(reply);
    redisFree(link);
}
