/*
 * ACL SETUSER, DELUSER, LOAD and SAVE. They run on the main thread, in the user store (proxy/acl/user_store.h). The
 * client gets its reply once every worker of this proxy has applied the new rules.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "proxy/acl/access.h"
#include "proxy/acl/file.h"
#include "proxy/acl/handlers.h"
#include "proxy/acl/user_store.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"

typedef void edit_fn(struct kw_users_change *change, struct kw_users **users, const struct kw_acl_context *context);

struct acl_job {
    struct kw_job job;
    struct kw_users_change change;
    bool has_database_rules; /* the Redis nodes support db= rules */
};

static struct acl_job *job_of(struct kw_users_change *change) {
    return KW_CONTAINER_OF(change, struct acl_job, change);
}

/* ---- handoff to the main thread */

static void on_done(struct kw_users_change *change) {
    job_of(change)->job.out = change->reply;
    kw_job_publish(&job_of(change)->job);
}

static void on_main_thread(struct kw_worker *worker KW_UNUSED, void *ctx) {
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
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    kw_job_submit(&acl_job->job, call->session->worker, req, call->argv, call->argc, on_main_thread);
}

/* ---- commands */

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

void kw_cmd_acl_setuser(struct kw_command_call *call) {
    if (kw_acl_has_whitespace(call->argv[2].data, call->argv[2].len)) {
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

void kw_cmd_acl_deluser(struct kw_command_call *call) {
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

/* Replaces every user, which disconnects their clients, as in Redis 7.0. */
static void load(struct kw_users_change *change, struct kw_users **users, const struct kw_acl_context *context) {
    struct kw_str errors = {0};
    kw_users_unref(*users);
    *users = kw_users_load(job_of(change)->job.home->server->aclfile, context, &errors);
    if (*users) {
        kw_str_resp_simple(&change->reply, "OK");
    } else {
        kw_str_resp_error(&change->reply, "ERR %s", errors.data);
    }
    kw_str_deinit(&errors);
}

void kw_cmd_acl_load(struct kw_command_call *call) {
    if (has_file(call)) submit_change(call, load);
}

static void save(struct kw_server *server, const struct kw_arg *argv KW_UNUSED, size_t argc KW_UNUSED,
                 int resp KW_UNUSED, struct kw_str *out) {
    if (server->users->state != KW_USERS_FINAL) {
        kw_str_resp_error(out, "NOQUORUM" KW_USERS_UNKNOWN);
    } else if (kw_users_save(server->aclfile, server->users)) {
        kw_str_resp_simple(out, "OK");
    } else {
        kw_str_resp_error(
            out, "ERR There was an error trying to save the ACLs. Please check the server logs for more information");
    }
}

void kw_cmd_acl_save(struct kw_command_call *call) {
    if (!has_file(call)) return;
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    kw_job_start(call->session->worker, req, call->argv, call->argc, save);
}
