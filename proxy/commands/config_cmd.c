/*
 * CONFIG. Keyway's settings are read and changed on the main thread, which owns the configuration. All other names are
 * Redis settings: they are read from one node and set on every node, including replicas, so that they survive a
 * failover. A mixed CONFIG SET is validated locally and then sent to the nodes. Keyway's settings change only after
 * every node has accepted its part and the metadata service has stored it.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/config/config.h"
#include "base/dialect.h"
#include "base/glob.h"
#include "base/resp/command.h"
#include "base/secret.h"
#include "cluster/acl/shared_password.h"
#include "cluster/acl/users.h"
#include "cluster/nodes/node_config.h"
#include "lua/client_scripts/script.h"
#include "proxy/acl/password_cmd.h"
#include "proxy/acl/user_store.h"
#include "proxy/core/executions.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/service_call.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/gather.h"
#include "proxy/upstream/link.h"

enum { RESET_WAIT_US = 1000 * 1000 };

/* The proxy decides this value per client and ignores the node's. */
static const char cluster_enabled[] = "cluster-enabled";

/* A setting of both the proxy and the nodes, and its old name. */
static const char busy_threshold[] = "busy-reply-threshold", busy_threshold_alias[] = "lua-time-limit";

static bool is_proxy_setting(const struct kw_arg *name) {
    for (size_t i = 0; i < kw_settings_row_count; i++) {
        if (kw_arg_is(name, kw_settings_rows[i].name)) return true;
    }
    return false;
}

static void args_free(void *context) {
    kw_args_deinit(context);
    kw_free(context);
}

/* ---- GET */

struct pairs {
    struct kw_str text;
    size_t count;
    bool has_stored_password; /* the default user has one that is stored for all proxies */
};

static void add_pair(void *ctx, const char *name, const char *value) {
    struct pairs *pairs = ctx;
    kw_str_resp_text(&pairs->text, name);
    if (pairs->has_stored_password && strcmp(name, "requirepass") == 0) value = KW_SECRET_REDACTED;
    /* A table setting has one entry per line, but Redis shows them on a single line. */
    char *flat = kw_strdup(value);
    for (char *c = strchr(flat, '\n'); c; c = strchr(c, '\n')) *c = ' ';
    kw_str_resp_text(&pairs->text, flat);
    kw_free(flat);
    pairs->count++;
}

static void add_value(void *ctx, const char *name KW_UNUSED, const char *value) {
    kw_str_resp_text(&((struct pairs *)ctx)->text, value);
}

static bool matches_any(const struct kw_arg *patterns, size_t count, const char *name) {
    for (size_t i = 0; i < count; i++) {
        if (kw_glob_match(patterns[i].data, patterns[i].len, name, strlen(name), true)) return true;
    }
    return false;
}

/*
 * Writes the CONFIG GET reply. `argv` holds "yes" or "no" for cluster-enabled, the patterns, an empty separator, and
 * the names and values from a node. Keyway's settings come first and take precedence.
 */
static void run_get(struct kw_server *server, const struct kw_arg *argv, size_t argc, int resp, struct kw_str *out) {
    const struct kw_user *user = server->users->default_user;
    struct pairs pairs = {.has_stored_password = server->meta_sync && kw_shared_password_exists(user)};
    size_t patterns = 0;
    const char *in_cluster = kw_arg_is(argv, "yes") ? "yes" : "no";
    argv++;
    argc--;
    while (patterns < argc && argv[patterns].len) patterns++;
    if (kw_config_runtime_get(server->cfg, argv, patterns, add_pair, &pairs)) {
        kw_str_resp_error(out, "ERR out of memory");
        kw_str_deinit(&pairs.text);
        return;
    }
    if (matches_any(argv, patterns, cluster_enabled)) add_pair(&pairs, cluster_enabled, in_cluster);
    for (size_t i = patterns + 1; i + 1 < argc; i += 2) {
        if (is_proxy_setting(&argv[i]) || kw_arg_is(&argv[i], cluster_enabled)) continue;
        kw_str_resp_bulk(&pairs.text, argv[i].data, argv[i].len);
        if (kw_arg_is(&argv[i], busy_threshold_alias)) {
            struct kw_arg name = kw_arg_of(busy_threshold);
            (void)kw_config_runtime_get(server->cfg, &name, 1, add_value, &pairs);
        } else if (argv[i + 1].len && kw_secret_name(argv[i].data, argv[i].len)) {
            kw_str_resp_text(&pairs.text, KW_SECRET_REDACTED);
        } else {
            kw_str_resp_bulk(&pairs.text, argv[i + 1].data, argv[i + 1].len);
        }
        pairs.count++;
    }
    kw_str_resp_map(out, resp, pairs.count);
    kw_str_append(out, pairs.text.data, pairs.text.len);
    kw_str_deinit(&pairs.text);
}

static bool on_get_reply(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_args *args = parent->group->context;
    redisReply *reply = kw_gather_parse_reply(&parent->group->parts[0]->reply);
    kw_args_add_text(args, "");
    for (size_t i = 0; i < kw_redis_reply_len(reply); i++) {
        const redisReply *text = kw_redis_reply_at_of(reply, i, REDIS_REPLY_STRING);
        kw_args_add(args, &(struct kw_arg){text ? text->str : "", text ? text->len : 0}, 1);
    }
    if (reply) freeReplyObject(reply);
    kw_async_job_start(worker, parent, args->argv, args->argc, run_get); /* the main thread completes the request */
    return false;
}

void kw_config_cmd_get(struct kw_command_call *call) {
    const struct kw_arg *patterns = call->argv + 2;
    struct kw_args *args = kw_calloc(1, sizeof(*args));
    kw_args_add_text(args, call->session->by_cluster_port ? "yes" : "no");
    bool query_node = false;
    for (size_t i = 0; i < call->argc - 2; i++) {
        query_node = query_node || (!is_proxy_setting(&patterns[i]) && !kw_arg_is(&patterns[i], cluster_enabled));
        /* An empty pattern matches nothing and would be mistaken for the separator. */
        if (patterns[i].len) kw_args_add(args, &patterns[i], 1);
    }
    struct kw_worker *worker = call->session->worker;
    if (!query_node || !worker->topology) {
        kw_async_job_start(worker, kw_request_enqueue_async(&call->session->pipeline, call->cmd), args->argv,
                           args->argc, run_get);
        args_free(args);
        return;
    }
    struct kw_broadcast_options options = {
        .merge = on_get_reply,
        .to = KW_TO_ANY_SHARD,
        .plain = true,
        .context = args,
        .free_context = args_free,
    };
    kw_handler_broadcast_same(call, &options);
}

/* ---- SET */

static void run_set(struct kw_server *server, const struct kw_arg *argv, size_t argc, int resp KW_UNUSED,
                    struct kw_str *out) {
    struct kw_config_error err;
    if (argc > 0 && kw_config_runtime_set_many(server->cfg, argv, argc, &err)) {
        kw_str_resp_error(out, "ERR %s", err.text);
    } else {
        kw_str_resp_simple(out, "OK");
    }
}

static void set_proxy(struct kw_worker *worker, struct kw_request *req, const struct kw_args *args) {
    if (!kw_password_cmd_try_set(worker, req, args->argv, args->argc))
        kw_async_job_start(worker, req, args->argv, args->argc, run_set);
}

/* Copies an error reply without its '-' and CRLF. */
static void error_text(const struct kw_request *part, char *out, size_t size) {
    size_t len = kw_outq_peek(&part->reply, out, size - 1);
    out[len] = '\0';
    out[strcspn(out, "\r\n")] = '\0';
    memmove(out, out + 1, strlen(out));
}

/* The work that remains after the nodes have accepted a CONFIG SET. */
struct set_context {
    struct kw_args proxy_args; /* Keyway's settings and their values */
    struct kw_args store;      /* the KEYWAY command that stores the Redis settings; may be empty */
};

static void set_context_free(void *ctx) {
    struct set_context *context = ctx;
    kw_args_deinit(&context->proxy_args);
    kw_args_deinit(&context->store);
    kw_free(context);
}

static struct set_context *set_context_new(const struct kw_server *server, const struct kw_args *node_args,
                                           const struct kw_args *proxy_args) {
    static const struct kw_arg command[] = {{"KEYWAY", 6}, {"NODECONFIG", 10}, {"SET", 3}};
    struct set_context *context = kw_calloc(1, sizeof(*context));
    struct kw_args *store = &context->store;
    kw_args_add(&context->proxy_args, proxy_args->argv, proxy_args->argc);
    for (size_t i = 0; server->meta_sync && !server->detached && i < node_args->argc; i += 2) {
        if (!kw_node_config_is_storable(&node_args->argv[i])) continue;
        if (store->argc == 0) kw_args_add(store, command, KW_ARRAY_LEN(command));
        kw_args_add(store, &node_args->argv[i], 2);
    }
    return context;
}

static void on_stored(struct kw_async_job *job) {
    const struct kw_args *proxy_args = &((const struct set_context *)job->req->group->context)->proxy_args;
    const char *reply = job->out.data;
    if (reply[0] != '-') {
        set_proxy(job->home, job->req, proxy_args);
        return;
    }
    struct kw_str out = {0};
    kw_str_resp_error(&out,
                      "ERR CONFIG SET changed the Redis nodes, but the metadata service did not confirm that it "
                      "stored the change (%.*s). A node that restarts may get the old value. Run the command again.%s",
                      (int)strcspn(reply + 1, "\r"), reply + 1,
                      proxy_args->argc ? " Keyway's own settings were not changed." : "");
    kw_async_finish(job->home, job->req, &out);
    kw_str_deinit(&out);
}

static bool on_set_replies(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    const struct set_context *context = group->context;
    const struct kw_args *proxy_args = &context->proxy_args;
    const struct kw_request *failed = NULL;
    uint32_t accepted = 0;
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (group->parts[i]->reply_type != '-') {
            accepted++;
        } else if (!failed) {
            failed = group->parts[i];
        }
    }
    if (!failed && context->store.argc) {
        kw_service_call_keyway(worker, parent, context->store.argv, context->store.argc, KW_KEYWAY_WRITE, on_stored);
        return false;
    }
    if (!failed && proxy_args->argc) {
        set_proxy(worker, parent, proxy_args);
        return false;
    }
    if (!failed) {
        kw_request_reply_text(worker, parent, "+OK\r\n", 5);
        return true;
    }
    char text[512];
    error_text(failed, text, sizeof(text));
    if (accepted == 0) {
        kw_request_reply_error(worker, parent, "%s", text);
    } else {
        kw_request_reply_error(worker, parent,
                               "ERR CONFIG SET failed on node %s (%.300s). %u of %u nodes have the new %s.",
                               kw_fan_out_part_name(worker, failed), text, accepted, group->part_count,
                               proxy_args->argc ? "values. Keyway's own settings were not changed" : "values");
    }
    return true;
}

/* Returns the address of a failed node, or NULL. It would rejoin with the old value, so CONFIG SET is rejected. */
static const char *find_failed_node(const struct kw_worker *worker) {
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        if (node->in_topology && node->failed) return node->addr;
    }
    return NULL;
}

/*
 * Returns the name of a secret that is being set to the CONFIG GET placeholder, probably by copy and paste, or NULL.
 * base/config/config.h does the same check for Keyway's settings.
 */
static const struct kw_arg *find_placeholder_secret(const struct kw_args *node_args) {
    for (size_t i = 0; i < node_args->argc; i += 2) {
        const struct kw_arg *name = &node_args->argv[i], *value = &node_args->argv[i + 1];
        if (kw_arg_is(value, KW_SECRET_REDACTED) && kw_secret_name(name->data, name->len)) return name;
    }
    return NULL;
}

static void set_nodes(struct kw_command_call *call, const struct kw_args *node_args, const struct kw_args *proxy_args) {
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, node_args->argc, "CONFIG SET");
    kw_resp_command_append_args(&frame, node_args->argv, node_args->argc);
    struct kw_broadcast_options options = {
        .merge = on_set_replies,
        .to = KW_TO_NODES,
        .tolerant = true,
        .plain = true,
        .context = set_context_new(call->session->worker->server, node_args, proxy_args),
        .free_context = set_context_free,
    };
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* The proxy has the log level "nothing", but CONFIG SET offers it only if the shards do. */
static bool rejects_loglevel(struct kw_command_call *call) {
    for (size_t i = 2; i < call->argc && !kw_dialect_has(KW_DIALECT_LOGLEVEL_NOTHING); i += 2) {
        const struct kw_arg *level = &call->argv[i + 1];
        if (!kw_arg_is(&call->argv[i], "loglevel") || kw_arg_is(level, "debug") || kw_arg_is(level, "verbose") ||
            kw_arg_is(level, "notice") || kw_arg_is(level, "warning")) {
            continue;
        }
        kw_str_resp_error(call->out, "ERR CONFIG SET failed (possibly related to argument 'loglevel') - argument(s) "
                                     "must be one of the following: debug, verbose, notice, warning");
        return true;
    }
    return false;
}

/*
 * The nodes get the threshold too, because they accept SCRIPT KILL only after theirs. A node that the metadata service
 * watches must not get a higher one than the service sets, or a long script would look like a failure.
 */
static void add_busy_threshold(const struct kw_server *server, struct kw_arg value, struct kw_args *proxy_args,
                               struct kw_args *node_args) {
    struct kw_arg pair[] = {kw_arg_of(busy_threshold), value}, managed = kw_arg_of(KW_MANAGED_BUSY_THRESHOLD);
    long long ms, managed_ms;
    kw_args_add(proxy_args, pair, 2);
    bool is_lower = kw_arg_int(&value, &ms) && kw_arg_int(&managed, &managed_ms) && ms > 0 && ms < managed_ms;
    if (server->meta_sync && !server->detached && !is_lower) pair[1] = managed;
    kw_args_add(node_args, pair, 2);
}

void kw_config_cmd_set(struct kw_command_call *call) {
    if (call->argc % 2) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    if (rejects_loglevel(call)) return;
    struct kw_args proxy_args = {0}, node_args = {0};
    struct kw_config_error err;
    struct kw_worker *worker = call->session->worker;
    for (size_t i = 2; i < call->argc; i += 2) {
        const struct kw_arg *name = &call->argv[i];
        if (kw_arg_is(name, busy_threshold) || kw_arg_is(name, busy_threshold_alias)) {
            add_busy_threshold(worker->server, name[1], &proxy_args, &node_args);
        } else {
            kw_args_add(is_proxy_setting(name) ? &proxy_args : &node_args, name, 2);
        }
    }
    const char *down = find_failed_node(worker);
    const struct kw_arg *placeholder = find_placeholder_secret(&node_args);
    if (node_args.argc == 0) {
        set_proxy(worker, kw_request_enqueue_async(&call->session->pipeline, call->cmd), &proxy_args);
    } else if (proxy_args.argc && kw_settings_validate(proxy_args.argv, proxy_args.argc, &err)) {
        kw_str_resp_error(call->out, "ERR %s", err.text);
    } else if (placeholder) {
        kw_str_resp_error(call->out,
                          "ERR CONFIG SET failed (possibly related to argument '%.*s') - %s is the placeholder that "
                          "CONFIG GET shows for a secret. Pass the actual secret.",
                          (int)(placeholder->len < 64 ? placeholder->len : 64), placeholder->data, KW_SECRET_REDACTED);
    } else if (down) {
        kw_str_resp_error(call->out,
                          "ERR CONFIG SET made no changes because node %s is down and would keep the old value. "
                          "Restart or remove the node, then try again.",
                          down);
    } else {
        set_nodes(call, &node_args, &proxy_args);
    }
    kw_args_deinit(&proxy_args);
    kw_args_deinit(&node_args);
}

/* ---- REWRITE */

static void run_rewrite(struct kw_server *server, const struct kw_arg *argv KW_UNUSED, size_t argc KW_UNUSED,
                        int resp KW_UNUSED, struct kw_str *out) {
    struct kw_config_error err;
    kw_user_store_update_config(server->user_store);
    if (!kw_config_path(server->cfg)) {
        kw_str_resp_error(out, "ERR The server is running without a config file");
    } else if (kw_config_rewrite(server->cfg, NULL, &err)) {
        kw_str_resp_error(out, "ERR Rewriting config file: %s", err.text);
    } else {
        kw_str_resp_simple(out, "OK");
    }
}

void kw_config_cmd_rewrite(struct kw_command_call *call) {
    kw_async_job_start(call->session->worker, kw_request_enqueue_async(&call->session->pipeline, call->cmd), NULL, 0,
                       run_rewrite);
}

/* ---- RESETSTAT: resets the counters on every node, then on every worker. */

static void reset_visit(struct kw_worker *worker, void *context KW_UNUSED) {
    kw_stats_deinit(&worker->stats);
    kw_error_log_deinit(&worker->errors);
    kw_executions_reset(worker->server->executions);
    kw_hot_keys_reset(&worker->hot_keys, kw_worker_now_us(worker));
    struct kw_script *script;
    TAILQ_FOREACH(script, &worker->scripts.cache->all, link) script->stats = (struct kw_script_stats){0};
}

static void reset_finish(struct kw_worker *worker KW_UNUSED, void *error, int resp KW_UNUSED, struct kw_str *out) {
    kw_str_append_text(out, error ? error : "+OK\r\n");
}

/* Also accepts a request without a group, for when there are no nodes to query. */
static bool on_reset_replies(struct kw_worker *worker, struct kw_request *parent) {
    const struct kw_request_group *group = parent->group;
    struct kw_str error = {0};
    for (uint32_t i = 0; group && i < group->part_count && !error.len; i++) {
        const struct kw_request *part = group->parts[i];
        char text[400];
        if (part->reply_type != '-') continue;
        error_text(part, text, sizeof(text));
        kw_str_resp_error(&error, "ERR CONFIG RESETSTAT failed on node %s (%s). Keyway's own counters were reset.",
                          kw_fan_out_part_name(worker, part), text);
    }
    kw_async_visit_start(worker, parent, &(struct kw_async_visit){reset_visit, reset_finish, kw_free, error.data});
    return false;
}

void kw_config_cmd_resetstat(struct kw_command_call *call) {
    struct kw_worker *worker = call->session->worker;
    if (!worker->topology) {
        on_reset_replies(worker, kw_request_enqueue_async(&call->session->pipeline, call->cmd));
        return;
    }
    struct kw_broadcast_options options = {
        .merge = on_reset_replies,
        .to = KW_TO_LIVE_NODES,
        .tolerant = true,
        .plain = true,
        .wait_us = RESET_WAIT_US,
    };
    kw_handler_broadcast(call, &options, "CONFIG RESETSTAT");
}
