/*
 * The ACL subcommands, except LOG. Those that only read are served from the worker's snapshot of the users. SETUSER,
 * DELUSER, LOAD and SAVE run on the main thread, in the user store (user_store.h), and the client gets its reply once
 * every worker of every proxy has applied the new rules (enforcement.h).
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/random.h"
#include "cluster/acl/check.h"
#include "cluster/acl/selector.h"
#include "cluster/acl/shared_password.h"
#include "cluster/acl/users.h"
#include "proxy/acl/permission.h"
#include "proxy/acl/user_store.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/handler.h"

enum { GENPASS_DEFAULT_BITS = 256, GENPASS_MAX_BITS = 4096, NAME_SHOWN_BYTES = 128 };

static int truncated_len(size_t len) {
    return len > NAME_SHOWN_BYTES ? NAME_SHOWN_BYTES : (int)len;
}

/* ---- Users */

void kw_acl_cmd_whoami(struct kw_command_call *call) {
    kw_str_resp_text(call->out, call->session->user->name);
}

void kw_acl_cmd_users(struct kw_command_call *call) {
    const struct kw_users *users = call->session->worker->users;
    kw_str_resp_array(call->out, users->count);
    for (size_t i = 0; i < users->count; i++) kw_str_resp_text(call->out, users->list[i]->name);
}

static enum kw_acl_form form_of(const struct kw_command_call *call) {
    if (kw_topology_generation(call->session->worker->topology) >= KW_VALKEY_9_0) return KW_FORM_VALKEY_9;
    return kw_command_accepts_newer() ? KW_FORM_REDIS_7_2 : KW_FORM_REDIS_7_0;
}

void kw_acl_cmd_list(struct kw_command_call *call) {
    const struct kw_users *users = call->session->worker->users;
    struct kw_str line = {0};
    kw_str_resp_array(call->out, users->count);
    for (size_t i = 0; i < users->count; i++) {
        kw_str_clear(&line);
        kw_str_append_text(&line, "user ");
        kw_acl_format_user(users->list[i], form_of(call), &line);
        kw_str_resp_bulk(call->out, line.data, line.len);
    }
    kw_str_deinit(&line);
}

void kw_acl_cmd_getuser(struct kw_command_call *call) {
    const struct kw_user *user = kw_users_find(call->session->worker->users, &call->argv[2]);
    if (user) {
        kw_acl_format_getuser_reply(user, form_of(call), call->resp, call->out);
    } else {
        kw_str_resp_null(call->out, call->resp);
    }
}

static void write_verdict(const struct kw_user *user, struct kw_acl_verdict verdict, struct kw_str *out) {
    struct kw_str text = {0};
    if (!verdict.denial || verdict.denial == KW_DENIED_PATTERN) {
        kw_str_resp_simple(out, "OK");
        return;
    }
    if (verdict.denial == KW_DENIED_DATABASE) {
        kw_str_printf(&text, "User %s has no permissions to access database %.*s", user->name, (int)verdict.object.len,
                      verdict.object.data);
    } else {
        bool names_user = kw_dialect_has(KW_DIALECT_NOPERM_NAMES_USER);
        kw_str_printf(&text, "%s%s", names_user ? "User " : "This user", names_user ? user->name : "");
        kw_str_printf(&text, " has no permissions to %s the '%.*s' %s",
                      verdict.denial == KW_DENIED_COMMAND ? "run" : "access", (int)verdict.object.len,
                      verdict.object.data, kw_denial_names[verdict.denial]);
    }
    kw_str_resp_bulk(out, text.data, text.len);
    kw_str_deinit(&text);
}

void kw_acl_cmd_dryrun(struct kw_command_call *call) {
    const struct kw_arg *username = &call->argv[2], *name = &call->argv[3];
    const struct kw_user *user = kw_users_find(call->session->worker->users, username);
    if (!user) {
        kw_str_resp_error(call->out, "ERR User '%.*s' not found", truncated_len(username->len), username->data);
        return;
    }
    const struct kw_command *cmd = kw_command_lookup(name->data, name->len);
    if (cmd && cmd->container && call->argc > 4) {
        cmd = kw_command_lookup_sub(cmd, call->argv[4].data, call->argv[4].len);
    }
    if (!cmd || !kw_command_is_accepted(cmd)) {
        kw_str_resp_error(call->out, "ERR Command '%.*s' not found", truncated_len(name->len), name->data);
    } else if (!kw_command_arity_ok(cmd, call->argc - 3)) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for '%s' command", cmd->name);
    } else {
        write_verdict(user, kw_acl_check_command(user, call->session->pipeline.database, cmd, name, call->argc - 3),
                      call->out);
    }
}

/* ---- Categories */

static void list_categories(struct kw_command_call *call) {
    unsigned count = 0;
    while (kw_command_registry_category_name(count)) count++;
    kw_str_resp_array(call->out, count);
    for (unsigned bit = 0; bit < count; bit++) kw_str_resp_text(call->out, kw_command_registry_category_name(bit));
}

/* For a category of the servers, lists the same commands as COMMAND LIST FILTERBY ACLCAT, with subcommands. */
static void list_category(struct kw_command_call *call, int category) {
    struct kw_str names = {0};
    size_t count = 0;
    const struct kw_command *cmd;
    for (unsigned id = 0; (cmd = kw_command_by_id(id)); id++) {
        if (!kw_acl_category_has(category, cmd) || (category < KW_CATEGORY_KEYWAY && !kw_command_is_listed(cmd)))
            continue;
        kw_str_resp_text(&names, cmd->name);
        count++;
    }
    kw_str_resp_array(call->out, count);
    kw_str_append(call->out, names.data, names.len);
    kw_str_deinit(&names);
}

void kw_acl_cmd_cat(struct kw_command_call *call) {
    const struct kw_arg *category = &call->argv[2];
    int number = call->argc == 3 ? kw_acl_category_find(category->data, category->len) : -1;
    if (kw_handler_too_many_args(call, 3)) return;
    if (call->argc == 2) {
        list_categories(call);
    } else if (number < 0) {
        kw_str_resp_error(call->out, "ERR Unknown category '%.*s'", truncated_len(category->len), category->data);
    } else {
        list_category(call, number);
    }
}

/* ---- GENPASS */

void kw_acl_cmd_genpass(struct kw_command_call *call) {
    char text[GENPASS_MAX_BITS / 4 + 1];
    long long bits = GENPASS_DEFAULT_BITS;
    if (kw_handler_too_many_args(call, 3)) return;
    if (call->argc == 3 && !kw_arg_int(&call->argv[2], &bits)) {
        kw_str_resp_error(call->out, "ERR value is not an integer or out of range");
        return;
    }
    if (bits <= 0 || bits > GENPASS_MAX_BITS) {
        kw_str_resp_error(call->out, "ERR ACL GENPASS argument must be the number of bits for the output password, a "
                                     "positive number up to 4096");
        return;
    }
    size_t chars = ((size_t)bits + 3) / 4;
    kw_random_hex(text, chars + 1);
    kw_str_resp_bulk(call->out, text, chars);
}

/* ---- Changes, on the main thread */

typedef void edit_fn(struct kw_users_change *change, struct kw_users **users, const struct kw_acl_context *context);

struct acl_job {
    struct kw_async_job job;
    struct kw_users_change change;
    bool has_database_rules; /* the Redis nodes support db= rules */
};

static struct acl_job *job_of(struct kw_users_change *change) {
    return KW_CONTAINER_OF(change, struct acl_job, change);
}

static void on_done(struct kw_users_change *change) {
    job_of(change)->job.out = change->reply;
    kw_async_job_publish(&job_of(change)->job);
}

static void on_main_thread(struct kw_worker *worker, void *ctx) {
    KW_ASSERT(!worker);
    struct acl_job *acl_job = ctx;
    kw_user_store_change(acl_job->job.home->server->user_store, &acl_job->change);
}

static bool has_database_rules(const struct kw_topology *topology) {
    return topology && strcmp(topology->server_name, "valkey") == 0 && strtod(topology->server_version, NULL) > 9.05;
}

static void submit_change(struct kw_command_call *call, edit_fn *edit) {
    if (call->session->worker->users->state != KW_USERS_FINAL) { /* the stored ACL may deny this client */
        kw_str_resp_error(call->out, "NOQUORUM" KW_USERS_UNKNOWN);
        return;
    }
    struct acl_job *acl_job = kw_calloc(1, sizeof(*acl_job));
    acl_job->change = (struct kw_users_change){.edit = edit, .done = on_done};
    acl_job->has_database_rules = has_database_rules(call->session->worker->topology);
    struct kw_request *req = kw_request_enqueue_async(&call->session->pipeline, call->cmd);
    kw_async_job_submit(&acl_job->job, call->session->worker, req, call->argv, call->argc, on_main_thread);
}

static void set_user(struct kw_users_change *change, struct kw_users **users, const struct kw_acl_context *context) {
    const struct acl_job *acl_job = job_of(change);
    struct kw_user *user = kw_users_add(*users, &acl_job->job.argv[2], context);
    struct kw_acl_error fault;
    struct kw_acl_context as_server = *context;
    as_server.no_database_rules = !acl_job->has_database_rules;
    if (kw_user_apply(user, acl_job->job.argv + 3, acl_job->job.argc - 3, &as_server, &fault)) {
        kw_str_resp_simple(&change->reply, "OK");
    } else if (fault.message) {
        kw_str_resp_error(&change->reply, "ERR Error in ACL SETUSER modifier '%s': %s", fault.rule.data, fault.message);
    } else {
        kw_str_resp_error(&change->reply, "ERR Unmatched parenthesis in acl selector starting at '%s'.",
                          fault.rule.data);
    }
    kw_str_deinit(&fault.rule);
}

void kw_acl_cmd_setuser(struct kw_command_call *call) {
    if (kw_arg_has_whitespace(call->argv[2].data, call->argv[2].len)) {
        kw_str_resp_error(call->out, "ERR Usernames can't contain spaces or null characters");
    } else {
        submit_change(call, set_user);
    }
}

static void delete_users(struct kw_users_change *change, struct kw_users **users,
                         const struct kw_acl_context *context KW_UNUSED) {
    const struct acl_job *acl_job = job_of(change);
    long long deleted = 0;
    for (size_t i = 2; i < acl_job->job.argc; i++) {
        if (kw_users_find(*users, &acl_job->job.argv[i]) == (*users)->default_user) {
            kw_str_resp_error(&change->reply, "ERR The 'default' user cannot be removed");
            return;
        }
        deleted += kw_users_remove(*users, &acl_job->job.argv[i]);
    }
    kw_str_resp_int(&change->reply, deleted);
}

void kw_acl_cmd_deluser(struct kw_command_call *call) {
    submit_change(call, delete_users);
}

/* Returns false and writes an error if no aclfile is configured. */
static bool has_file(struct kw_command_call *call) {
    if (call->session->worker->server->aclfile[0]) return true;
    const struct kw_topology *topology = call->session->worker->topology;
    const char *redis = topology && strcmp(topology->server_name, "valkey") == 0 ? "" : "Redis ";
    kw_str_resp_error(call->out,
                      "ERR This %sinstance is not configured to use an ACL file. You may want to specify users via the "
                      "ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a %sconfiguration file "
                      "set) in order to store users in the %sconfiguration.",
                      redis, redis, redis);
    return false;
}

/*
 * Replaces every user, which disconnects their clients, as in Redis 7.0. A file without a password for the default user
 * keeps the stored one, because some proxies may have no `requirepass` to fall back on.
 */
static void load(struct kw_users_change *change, struct kw_users **users, const struct kw_acl_context *context) {
    const struct kw_server *server = job_of(change)->job.home->server;
    struct kw_users *previous = *users;
    struct kw_str errors = {0};
    *users = kw_user_store_load_file(server->aclfile, context, &errors);
    if (*users && server->meta_sync) kw_shared_password_inherit((*users)->default_user, previous->default_user);
    kw_users_unref(previous);
    if (*users) {
        kw_str_resp_simple(&change->reply, "OK");
    } else {
        kw_str_resp_error(&change->reply, "ERR %s", errors.data);
    }
    kw_str_deinit(&errors);
}

void kw_acl_cmd_load(struct kw_command_call *call) {
    if (has_file(call)) submit_change(call, load);
}

static void save(struct kw_server *server, const struct kw_arg *argv KW_UNUSED, size_t argc KW_UNUSED,
                 int resp KW_UNUSED, struct kw_str *out) {
    if (server->users->state != KW_USERS_FINAL) {
        kw_str_resp_error(out, "NOQUORUM" KW_USERS_UNKNOWN);
    } else if (kw_user_store_save_file(server->aclfile, server->users)) {
        kw_str_resp_simple(out, "OK");
    } else {
        kw_str_resp_error(
            out, "ERR There was an error trying to save the ACLs. Please check the server logs for more information");
    }
}

void kw_acl_cmd_save(struct kw_command_call *call) {
    if (!has_file(call)) return;
    struct kw_request *req = kw_request_enqueue_async(&call->session->pipeline, call->cmd);
    kw_async_job_start(call->session->worker, req, call->argv, call->argc, save);
}
