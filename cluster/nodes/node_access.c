/*
 * Checks the metadata service's access to a node with this sequence of commands:
 *
 *   AUTH - (rejected: AUTH as the default user) - the script - CONFIG GET (script failed: INFO, CLUSTER NODES)
 *   - INFO - ACL GETUSER
 *
 * Redis keeps a connection authenticated after its password changes, so only a new AUTH reveals stale credentials.
 */
#include "cluster/nodes/node_access.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/secret.h"
#include "cluster/nodes/restart_risk.h"
#include "cluster/redis_reply.h"

static const char access_script[] = {
#embed "access.lua" suffix(, 0)
};

/* The rows that the code below refers to. */
enum { ROW_INFO, ROW_NODES, ROW_SCRIPT, ROW_CONFIG_SET, ROW_CONFIG_GET, ROW_GETUSER };

/* The arguments only satisfy the arity and key checks. The script runs none of these commands. */
static const struct {
    const char *name, *arguments;
    unsigned needed_for;
} commands[] = {
    [ROW_INFO] = {"INFO", "", KW_CAN_MONITOR},
    [ROW_NODES] = {"CLUSTER NODES", "", KW_CAN_MONITOR},
    [ROW_SCRIPT] = {"EVAL_RO", "script 0", KW_CAN_PROMOTE},
    [ROW_CONFIG_SET] = {"CONFIG SET", "name value", KW_CAN_CONFIGURE},
    [ROW_CONFIG_GET] = {"CONFIG GET", "name", KW_CAN_CONFIGURE},
    [ROW_GETUSER] = {"ACL GETUSER", "default", KW_CAN_PROBE},
    {"EVAL", "script 0", KW_CAN_PROMOTE | KW_CAN_PROBE},
    {"TIME", "", KW_CAN_PROMOTE},
    {"CLUSTER FAILOVER", "TAKEOVER", KW_CAN_PROMOTE},
    {"CLUSTER BUMPEPOCH", "", KW_CAN_PROMOTE},
    {"CLUSTER ADDSLOTS", "0", KW_CAN_PROMOTE},
    {"CLUSTER DELSLOTS", "0", KW_CAN_PROMOTE},
    {"CLUSTER ADDSLOTSRANGE", "0 0", KW_CAN_PROMOTE},
    {"CLUSTER DELSLOTSRANGE", "0 0", KW_CAN_PROMOTE},
    {"KW.HANDOVER", "action", KW_CAN_PROMOTE},
    {"CLIENT PAUSE", "0 WRITE", KW_CAN_PAUSE},
    {"CLIENT UNPAUSE", "", KW_CAN_PAUSE},
    {"CLUSTER REPLICATE", "id", KW_CAN_REJOIN},
    {"FLUSHALL", "", KW_CAN_REJOIN},
    {"CLUSTER SETSLOT", "0 STABLE", KW_CAN_MIGRATE},
    {"CLUSTER FORGET", "id", KW_CAN_MIGRATE},
    {"CLUSTER MEET", "host 1", KW_CAN_MIGRATE},
    {"CLUSTER INFO", "", KW_CAN_MIGRATE},
    {"CLUSTER COUNTKEYSINSLOT", "0", KW_CAN_MIGRATE},
    {"CLUSTER GETKEYSINSLOT", "0 1", KW_CAN_MIGRATE},
    {"MIGRATE", "host 1 key 0 1", KW_CAN_MIGRATE},
    {"RESTORE-ASKING", "key 0 value", KW_CAN_MIGRATE},
    {"RESTORE", "key 0 value", KW_CAN_MIGRATE},
    {"DUMP", "key", KW_CAN_MIGRATE},
    {"MEMORY USAGE", "key", KW_CAN_MIGRATE},
    {"PEXPIRETIME", "key", KW_CAN_MIGRATE},
    {"PEXPIREAT", "key 0", KW_CAN_MIGRATE},
    {"EXISTS", "key", KW_CAN_MIGRATE},
    {"SET", "key value", KW_CAN_MIGRATE},
    {"DEL", "key", KW_CAN_MIGRATE},
    {"UNLINK", "key", KW_CAN_MIGRATE},
    {"HGET", "key field", KW_CAN_MIGRATE},
    {"HGETALL", "key", KW_CAN_MIGRATE},
    {"HKEYS", "key", KW_CAN_MIGRATE},
    {"HSET", "key field value", KW_CAN_MIGRATE},
    {"HDEL", "key field", KW_CAN_MIGRATE},
    {"HEXISTS", "key field", KW_CAN_MIGRATE},
    {"TYPE", "key", KW_CAN_MIGRATE},
    {"PEXPIRE", "key 0", KW_CAN_MIGRATE},
    {"RENAME", "key key", KW_CAN_MIGRATE},
    {"PING", "", KW_CAN_MIGRATE},
    {"ASKING", "", KW_CAN_MIGRATE},
    {"WAIT", "0 0", KW_CAN_MIGRATE},
    {"MULTI", "", KW_CAN_MIGRATE},
    {"EXEC", "", KW_CAN_MIGRATE},
    {"CLIENT LIST", "", KW_CAN_MIGRATE},
    {"CLIENT KILL", "ID 1", KW_CAN_MIGRATE},
    {"ACL DRYRUN", "user command", KW_CAN_PROBE},
};
static_assert(KW_ARRAY_LEN(commands) <= 64, "kw_node_access.denied has one bit per command");

struct check {
    struct kw_control_link *link;
    struct kw_node_access access;
    struct kw_str info; /* owned */
    kw_node_access_fn *fn;
    void *ctx;
};

static void finish(struct check *check, bool conclusive) {
    check->fn(check->ctx, conclusive ? &check->access : NULL);
    kw_str_deinit(&check->info);
    kw_free(check);
}

static void send_next(struct check *check, kw_control_link_reply_fn *fn, int argc, const char **argv) {
    if (kw_control_link_command(check->link, fn, check, argc, argv, NULL) != 0) finish(check, false);
}

/* Marks the row as denied and returns true if the reply is a denial. */
static bool record_denial(struct check *check, const redisReply *reply, unsigned row) {
    bool denied = kw_redis_reply_is_error(reply, "NOPERM") || kw_redis_reply_is_error(reply, "ERR unknown");
    if (denied) check->access.denied |= UINT64_C(1) << row;
    return denied;
}

static void record_script_error(struct check *check, const char *error) {
    check->access.denied |= UINT64_C(1) << ROW_SCRIPT;
    snprintf(check->access.script_error, sizeof(check->access.script_error), "%s", error);
}

static void on_default_user(void *ctx, const redisReply *reply) {
    struct check *check = ctx;
    record_denial(check, reply, ROW_GETUSER);
    check->access.restart_risk = kw_restart_risk(check->info.data, reply);
    finish(check, reply && !kw_redis_reply_is_error(reply, "BUSY "));
}

static void on_persistence(void *ctx, const redisReply *reply) {
    struct check *check = ctx;
    const char *argv[] = {"ACL", "GETUSER", "default"};
    if (!kw_redis_reply_text(reply)) {
        finish(check, reply && !kw_redis_reply_is_error(reply, "BUSY "));
        return;
    }
    kw_str_append_text(&check->info, reply->str);
    send_next(check, on_default_user, KW_ARRAY_LEN(argv), argv);
}

/* Runs the last two steps, unless `previous`, the reply of the step before, has made the check inconclusive. */
static void check_restart(struct check *check, const redisReply *previous) {
    const char *argv[] = {"INFO", "server", "persistence", "keyway"};
    if (previous && !kw_redis_reply_is_error(previous, "BUSY ")) {
        send_next(check, on_persistence, KW_ARRAY_LEN(argv), argv);
    } else {
        finish(check, false);
    }
}

static void on_nodes(void *ctx, const redisReply *reply) {
    record_denial(ctx, reply, ROW_NODES);
    check_restart(ctx, reply);
}

static void on_info(void *ctx, const redisReply *reply) {
    const char *argv[] = {"CLUSTER", "NODES"};
    record_denial(ctx, reply, ROW_INFO);
    send_next(ctx, on_nodes, KW_ARRAY_LEN(argv), argv);
}

/* With this setting off, a replica rejects scripts while its primary is down, which is when a promotion needs one. */
static void on_stale_data(void *ctx, const redisReply *reply) {
    if (kw_redis_reply_text_is(kw_redis_reply_at(reply, 1), "no"))
        record_script_error(ctx, "during a failover, unless you set 'replica-serve-stale-data yes'");
    check_restart(ctx, reply);
}

static void on_script(void *ctx, const redisReply *reply) {
    struct check *check = ctx;
    bool listed = reply && reply->type == REDIS_REPLY_ARRAY;
    bool retry =
        !reply || kw_redis_reply_error_has(reply, KW_NODE_ERROR_STALLED) || kw_redis_reply_is_error(reply, "NOAUTH ");
    if (!listed && !retry) {
        /* Whatever the reason, a node that cannot run this script cannot run the one that promotes it. */
        if (!record_denial(check, reply, ROW_SCRIPT))
            record_script_error(check, reply->type == REDIS_REPLY_ERROR ? reply->str : "unexpected reply");
        const char *argv[] = {"INFO", "server"};
        send_next(check, on_info, KW_ARRAY_LEN(argv), argv);
        return;
    }
    for (size_t i = 0; listed && i < reply->elements; i++) {
        unsigned long long row = (unsigned long long)reply->element[i]->integer;
        if (row < KW_ARRAY_LEN(commands)) check->access.denied |= UINT64_C(1) << row;
    }
    if (listed && !(check->access.denied >> ROW_CONFIG_GET & 1)) {
        const char *argv[] = {"CONFIG", "GET", "replica-serve-stale-data"};
        send_next(check, on_stale_data, KW_ARRAY_LEN(argv), argv);
    } else if (listed) {
        check_restart(check, reply);
    } else {
        finish(check, reply && check->access.login_error[0]);
    }
}

static void send_script(struct check *check) {
    struct kw_str lines = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        kw_str_printf(&lines, "%s %s\n", commands[i].name, commands[i].arguments);
    }
    const char *argv[] = {"EVAL_RO", access_script, "0", lines.data};
    send_next(check, on_script, KW_ARRAY_LEN(argv), argv);
    kw_str_deinit(&lines);
}

/* A node that rejects the credentials but needs no password serves a new connection as the default user. */
static void on_default_auth(void *ctx, const redisReply *reply) {
    struct check *check = ctx;
    if (!kw_redis_reply_is_error(reply, "WRONGPASS")) check->access.login_error[0] = '\0';
    send_script(check);
}

static void on_auth(void *ctx, const redisReply *reply) {
    struct check *check = ctx;
    if (!kw_redis_reply_is_error(reply, "WRONGPASS")) {
        send_script(check);
        return;
    }
    const char *argv[] = {"AUTH", "default", ""};
    snprintf(check->access.login_error, sizeof(check->access.login_error), "%.*s",
             (int)kw_secret_error_len(reply->str, reply->len), reply->str);
    send_next(check, on_default_auth, KW_ARRAY_LEN(argv), argv);
}

int kw_node_access_check(struct kw_control_link *link, const struct kw_control_link_auth *auth, kw_node_access_fn *fn,
                         void *ctx) {
    KW_ASSERT(fn);
    bool has_password = auth && auth->password && auth->password[0];
    bool has_user = has_password && auth->user && auth->user[0];
    const char *argv[] = {"AUTH", has_user ? auth->user : "default", has_password ? auth->password : ""};
    struct check *check = kw_calloc(1, sizeof(*check));
    *check = (struct check){.link = link, .fn = fn, .ctx = ctx};
    int err = kw_control_link_command(link, on_auth, check, KW_ARRAY_LEN(argv), argv, NULL);
    if (err) kw_free(check);
    return err;
}

static bool is_denied(const struct kw_node_access *access, size_t row, unsigned capabilities) {
    return (access->denied >> row & 1) && (commands[row].needed_for & capabilities);
}

bool kw_node_access_denies(const struct kw_node_access *access, unsigned capabilities) {
    for (size_t i = 0; access->denied && i < KW_ARRAY_LEN(commands); i++) {
        if (is_denied(access, i, capabilities)) return true;
    }
    return false;
}

void kw_node_access_print_denied(struct kw_str *out, const struct kw_node_access *access, unsigned capabilities) {
    const char *separator = "";
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        if (!is_denied(access, i, capabilities)) continue;
        kw_str_printf(out, "%s%s", separator, commands[i].name);
        if (i == ROW_SCRIPT && access->script_error[0]) kw_str_printf(out, " (%s)", access->script_error);
        separator = ", ";
    }
}
