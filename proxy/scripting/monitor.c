/*
 * Parses the feeds. A node prints a script's calls right after the line of the command that started it:
 *
 *   +1700000000.000001 [0 10.0.0.1:5000] "ECHO" "keyway-monitor:..."
 *   +1700000000.000002 [0 10.0.0.1:5000] "EVALSHA" ...
 *   +1700000000.000003 [0 lua] "set" "{db3q}foo" "bar"
 *
 * In a hop of a cross-slot transaction, the module makes the calls. Their lines have no address, and the script's own
 * call follows those that were made for it. Redis shows that call as the filter has changed it, and Valkey as it was
 * made.
 *
 * To synchronize, the worker sends PING on each feed. The reply comes after all earlier lines.
 */
#include "proxy/scripting/monitor.h"

#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/command.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "lua/rewrite/original_args.h"
#include "lua/scripts/embedded.h"
#include "proxy/commands/monitor.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/async.h"
#include "proxy/request/complete.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"
#include "proxy/upstream/script_load.h"
#include "proxy/upstream/upstream.h"

enum {
    MAX_WAIT_US = 1000 * 1000,
    REOPEN_US = 1000 * 1000,
    MAX_MARKERS = 32,           /* per feed; one more replaces the oldest */
    MAX_CALL_BYTES = 4 << 20,   /* longer forwarded lines are truncated */
    MAX_OTHER_LINE_BYTES = 256, /* enough for a marker */
};

/* Describes the next script or transaction on a backend connection. */
struct marker {
    char address[64]; /* the connection's address as the node sees it; empty if unused */
    unsigned database, ns;
    bool in_multi;
};

struct feed {
    struct feed *next;
    struct kw_link *link; /* borrowed; the feed is freed when it closes */
    struct kw_str line;   /* owned; the partial current line */
    unsigned pending;     /* outstanding MONITOR or PING replies */
    uint64_t sent_us;     /* when the outstanding command was sent */
    bool listening;
    struct marker markers[MAX_MARKERS];
    unsigned next_marker;
    bool in_hop;           /* the running script is a hop */
    struct marker running; /* of the script whose calls come next */
    struct kw_str calls;   /* owned; the quoted arguments of the module's calls since the script's last one, by line */
};

struct kw_script_feeds {
    struct feed *feeds;          /* owned */
    struct kw_str waiting;       /* owned; requests that block a pipeline until the current PINGs return */
    struct kw_str next_round;    /* owned; requests that arrived after those PINGs were sent */
    struct kw_str marker_prefix; /* owned; the prefix of this worker's markers */
    uint64_t reopen_us;
};

/* ---- Lines */

/* Unquotes a line's arguments in place and returns their number. The caller frees `*argv`. */
static size_t unquote(char *at, const char *end, struct kw_arg **argv) {
    size_t argc = 0, cap = 0;
    while (end - at >= 2 && at[0] == ' ' && at[1] == '"') {
        char *start = at += 2, *out = start;
        while (at < end && *at != '"') {
            char byte = *at++;
            if (byte == '\\' && at < end) at += kw_unescape(at, (size_t)(end - at), &byte);
            *out++ = byte;
        }
        at += at < end;
        if (argc == cap) *argv = kw_realloc(*argv, (cap = 2 * cap + 8) * sizeof(**argv));
        (*argv)[argc++] = (struct kw_arg){start, (size_t)(out - start)};
    }
    return argc;
}

static bool starts_with(const struct kw_arg *arg, const char *prefix) {
    return arg->len >= strlen(prefix) && strncasecmp(arg->data, prefix, strlen(prefix)) == 0;
}

/* Returns true for an internal call made by Keyway's script wrappers. */
static bool is_internal(const struct kw_arg *argv, size_t argc) {
    if (starts_with(argv, "kw.") || kw_arg_is(argv, "cluster") || kw_arg_is(argv, "command")) return true;
    for (size_t i = 1; i < argc && i <= 2; i++) {
        if (kw_namespace_is_internal(argv[i].data, argv[i].len)) return true;
    }
    return false;
}

static void handle_script_call(struct feed *feed, const struct kw_arg *argv, size_t argc) {
    struct kw_original_args original;
    if (!feed->running.address[0] || argc == 0 || is_internal(argv, argc)) return;
    kw_original_args_init(&original, feed->link->worker->scripts.cache, feed->running.ns, argv, argc);
    kw_monitor_show_script_call(feed->link->worker, feed->running.database, original.argv, original.argc);
    kw_original_args_deinit(&original);
}

static void show_module_calls(struct feed *feed) {
    struct kw_arg *argv = NULL;
    for (char *at = feed->calls.data, *end; feed->calls.len && (end = strchr(at, '\n')); at = end + 1) {
        size_t argc = unquote(at, end, &argv);
        handle_script_call(feed, argv, argc);
    }
    kw_free(argv);
}

static struct marker *find_marker(struct feed *feed, const char *address) {
    for (size_t i = 0; i < MAX_MARKERS; i++) {
        if (strcmp(feed->markers[i].address, address) == 0) return &feed->markers[i];
    }
    return NULL;
}

static void handle_marker(struct feed *feed, const char *address, const struct kw_arg *text) {
    const struct kw_str *prefix = &feed->link->worker->monitor->script_feeds->marker_prefix;
    struct marker *marker = find_marker(feed, address), parsed = {0};
    unsigned *const fields[] = {&parsed.database, &parsed.ns};
    if (!starts_with(text, prefix->data) || strlen(address) >= sizeof(parsed.address)) return;
    char *at = (char *)text->data + prefix->len;
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) *fields[i] = (unsigned)strtoul(at, &at, 10);
    /* Anyone who can run MONITOR on the node can forge a marker. */
    if (parsed.ns > UINT8_MAX || (parsed.ns && parsed.ns != parsed.database && parsed.ns != KW_NAMESPACE_FAMILIES))
        return;
    memcpy(parsed.address, address, strlen(address));
    *(marker ? marker : &feed->markers[feed->next_marker++ % MAX_MARKERS]) = parsed;
}

/* Handles a command that a connection sent to the node. */
static void handle_command(struct feed *feed, const char *address, const struct kw_arg *argv, size_t argc) {
    bool is_script = starts_with(argv, "eval") || starts_with(argv, "fcall");
    if (argc == 2 && kw_arg_is(argv, "echo")) handle_marker(feed, address, &argv[1]);
    if (!is_script && !kw_arg_is(argv, "multi") && !kw_arg_is(argv, "exec")) return;
    struct marker *marker = find_marker(feed, address);
    bool is_database_script = argc > 1 && starts_with(&argv[1], KW_DB_SCRIPT_MARK);
    feed->running = marker && is_script && !is_database_script ? *marker : (struct marker){0};
    if (!marker) return;
    marker->in_multi = is_script ? marker->in_multi : kw_arg_is(argv, "multi");
    if (!marker->in_multi) marker->address[0] = '\0';
}

static void handle_line(struct feed *feed) {
    char *line = feed->line.data, *end = line + feed->line.len;
    if (line[0] != '+' || line[1] < '0' || line[1] > '9') { /* a reply */
        feed->pending -= feed->pending > 0;
        feed->listening = true;
        return;
    }
    char *database = strstr(line, " ["), *source = database ? strchr(database + 2, ' ') : NULL;
    char *source_end = source ? strstr(source, "] \"") : NULL;
    struct kw_arg *argv = NULL;
    if (!source_end) return;
    source++;
    *source_end = '\0';
    if (source[0] == '\0' || strcmp(source, "?:0") == 0) {
        if (feed->running.address[0] && feed->calls.len < MAX_CALL_BYTES)
            kw_str_printf(&feed->calls, "%s\n", source_end + 1);
        return;
    }
    size_t argc = unquote(source_end + 1, end, &argv);
    if (argc > 0 && strcmp(source, "lua") == 0) {
        bool is_step = starts_with(argv, "kw.step") || starts_with(argv, "kw.hop");
        bool has_rule = starts_with(argv, "kw.names:");
        feed->in_hop |= is_step;
        if (!feed->in_hop) handle_script_call(feed, argv + has_rule, argc - has_rule);
        if (feed->in_hop && !is_step) show_module_calls(feed);
    } else if (argc > 0) {
        feed->in_hop = false;
        handle_command(feed, source, argv, argc);
    }
    kw_str_clear(&feed->calls);
    kw_free(argv);
}

/* ---- Synchronization */

static bool is_awaited(const struct feed *feed) {
    return feed->pending > 0 && kw_worker_now_us(feed->link->worker) - feed->sent_us < MAX_WAIT_US;
}

static void send_command(struct feed *feed, const char *command) {
    if (feed->pending > 0) return;
    struct kw_str frame = {0};
    kw_resp_command(&frame, "%s", command);
    feed->pending = kw_link_send_untracked(feed->link, frame.data, frame.len) == 0;
    feed->sent_us = kw_worker_now_us(feed->link->worker);
    kw_str_deinit(&frame);
}

static void complete_requests(struct kw_worker *worker, struct kw_str *list) {
    struct kw_str requests = *list;
    *list = (struct kw_str){0};
    for (size_t i = 0; i < requests.len / sizeof(struct kw_request *); i++) {
        struct kw_request *req = ((struct kw_request **)requests.data)[i];
        kw_request_end_async(worker, req);
        kw_request_complete(worker, req);
    }
    if (requests.len) kw_worker_wake(worker); /* this can run from a timer */
    kw_str_deinit(&requests);
}

/* Completes the current round of PINGs if all have returned, and starts the next one if a client needs it. */
static void advance_round(struct kw_worker *worker) {
    struct kw_script_feeds *state = worker->monitor->script_feeds;
    for (const struct feed *feed = state->feeds; feed; feed = feed->next) {
        if (is_awaited(feed)) return;
    }
    complete_requests(worker, &state->waiting);
    if (!state->next_round.len) return;
    state->waiting = state->next_round;
    state->next_round = (struct kw_str){0};
    for (struct feed *feed = state->feeds; feed; feed = feed->next) send_command(feed, "PING");
    advance_round(worker);
}

/* Adds a barrier request to the pipeline. It has no reply, and completes at once if there is no feed to wait for. */
static void synchronize(struct kw_session *session, const struct kw_command *cmd) {
    KW_ASSERT(!session->pipeline.queue_head);
    struct kw_worker *worker = session->worker;
    struct kw_request *req = kw_request_new_async(&session->pipeline, cmd);
    req->flags |= KW_REQF_SILENT;
    kw_str_append(&worker->monitor->script_feeds->next_round, &req, sizeof(struct kw_request *));
    advance_round(worker);
}

/* ---- Feeds */

static void on_received(struct kw_link *link, const char *bytes, size_t len) {
    struct feed *feed = link->owner_ref;
    for (const char *end = bytes + len; bytes < end;) {
        const char *newline = memchr(bytes, '\n', (size_t)(end - bytes));
        size_t piece = (size_t)((newline ? newline : end) - bytes);
        size_t max = feed->running.address[0] ? MAX_CALL_BYTES : MAX_OTHER_LINE_BYTES;
        size_t available = feed->line.len < max ? max - feed->line.len : 0;
        kw_str_append(&feed->line, bytes, piece < available ? piece : available);
        if (!newline) break;
        if (feed->line.len > 1) handle_line(feed);
        kw_str_clear(&feed->line);
        bytes = newline + 1;
    }
    advance_round(link->worker);
}

static void on_lost(struct kw_link *link) {
    struct feed *feed = link->owner_ref, **at = &link->worker->monitor->script_feeds->feeds;
    while (*at != feed) at = &(*at)->next;
    *at = feed->next;
    kw_str_deinit(&feed->line);
    kw_str_deinit(&feed->calls);
    kw_free(feed);
    link->worker->monitor->script_feeds->reopen_us = kw_worker_now_us(link->worker) + REOPEN_US;
}

static const struct kw_link_owner feed_owner = {.received = on_received, .lost = on_lost};

static void open_feed(struct kw_script_feeds *state, struct kw_node *node) {
    struct feed *feed = state->feeds;
    while (feed && feed->link->node != node) feed = feed->next;
    struct kw_link *link = feed ? NULL : kw_link_new_raw(node, &feed_owner, NULL);
    if (!link) return;
    link->owner_ref = feed = kw_calloc(1, sizeof(*feed));
    feed->link = link;
    feed->next = state->feeds;
    state->feeds = feed;
    send_command(feed, "MONITOR");
}

/* Opens the feeds that are missing. Returns true if one is about to start listening. */
static bool open_feeds(struct kw_worker *worker) {
    if (!worker->monitor->script_feeds) {
        worker->monitor->script_feeds = kw_calloc(1, sizeof(*worker->monitor->script_feeds));
        kw_script_marker_prefix(worker, &worker->monitor->script_feeds->marker_prefix);
    }
    struct kw_script_feeds *state = worker->monitor->script_feeds;
    bool uses_replicas = kw_server_limits(worker->server)->read_from != KW_READ_PRIMARY, starting = false;
    for (struct kw_node *node = worker->nodes; node && kw_worker_now_us(worker) >= state->reopen_us;
         node = node->next) {
        if (node->in_topology && !node->failed && (node->serves_slots || uses_replicas)) open_feed(state, node);
    }
    for (const struct feed *feed = state->feeds; feed; feed = feed->next)
        starting |= !feed->listening && is_awaited(feed);
    return starting;
}

static bool starts_script(const struct kw_session *session, const struct kw_command *cmd) {
    if (session->transaction) return cmd->traits & KW_TRAIT_EXEC && kw_transaction_runs_scripts(session);
    return cmd->serving->handler == KW_HANDLER_fenced || kw_name_rule_runs_script(kw_name_rule(cmd));
}

bool kw_monitor_scripts_defer(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_worker *worker = session->worker;
    if (kw_alert_flags(worker->alert) < KW_ALERT_MONITOR) return false;
    /* A non-atomic EXEC (see multi/non_atomic.h) gets here for each step, but starts its scripts only once. */
    if (session->cold && session->pipeline.cold->capture) return false;
    bool is_script = starts_script(session, cmd), starting = is_script && open_feeds(worker);
    /* A queued command has no line yet. */
    bool follows_script = session->ran_script && worker->monitor->script_feeds && (is_script || !session->transaction);
    if (starting || follows_script) {
        if (!session->pipeline.queue_head) {
            session->ran_script = false;
            synchronize(session, cmd);
        }
        if (session->pipeline.queue_head) return session->pipeline.wait_idle = true;
    }
    session->ran_script |= is_script;
    return false;
}

void kw_monitor_scripts_tick(struct kw_worker *worker) {
    if (!worker->monitor->script_feeds) return;
    if (kw_alert_flags(worker->alert) < KW_ALERT_MONITOR) {
        kw_monitor_scripts_stop(worker);
    } else {
        advance_round(worker);
    }
}

void kw_monitor_scripts_stop(struct kw_worker *worker) {
    struct kw_script_feeds *state = worker->monitor->script_feeds;
    if (!state) return;
    while (state->feeds) {
        state->feeds->link->unwanted = true;
        kw_link_close(state->feeds->link, "no longer needed");
    }
    advance_round(worker);
    KW_ASSERT(!state->waiting.len && !state->next_round.len);
    kw_str_deinit(&state->marker_prefix);
    kw_free(state);
    worker->monitor->script_feeds = NULL;
}
