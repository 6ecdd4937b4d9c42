/*
 * The password's digest goes into the stored users first, so a command that fails with NOQUORUM changes nothing. The
 * command's other settings change once every proxy enforces it. This proxy keeps no copy of the password, which could
 * come back after another proxy has revoked it.
 *
 * An empty password returns each proxy to its own setting, which may not be empty: a proxy is never opened by a command
 * that another one has received.
 */
#include "proxy/acl/password_cmd.h"

#include "base/alloc.h"
#include "base/args.h"
#include "cluster/acl/shared_password.h"
#include "proxy/acl/permission.h"
#include "proxy/acl/user_store.h"
#include "proxy/request/reply/async.h"

struct password_job {
    struct kw_async_job job;
    struct kw_users_change change;
};

/* Returns the new value of a setting, or NULL. */
static const struct kw_arg *find_value(const struct kw_arg *argv, size_t argc, const char *name) {
    for (size_t i = 0; i + 1 < argc; i += 2) {
        if (kw_arg_is(&argv[i], name)) return &argv[i + 1];
    }
    return NULL;
}

static void edit(struct kw_users_change *change, struct kw_users **users, const struct kw_acl_context *context) {
    const struct kw_async_job *job = &KW_CONTAINER_OF(change, struct password_job, change)->job;
    const struct kw_arg *password = find_value(job->argv, job->argc, "requirepass");
    const struct kw_arg *new_also = find_value(job->argv, job->argc, "requirepass-also");
    const char *also = new_also ? new_also->data : kw_server_limits(job->home->server)->password_also;
    struct kw_arg own_also = kw_arg_of(also);
    const struct kw_user *user = (*users)->default_user;
    if (!new_also && !user->by_requirepass && !kw_user_check_password(user, &own_also, "")) also = ""; /* revoked */
    if (!password) {
        kw_shared_password_set_also((*users)->default_user, also);
    } else if (password->len > 0) {
        kw_shared_password_set((*users)->default_user, password->data, also);
    } else {
        kw_users_change_default(*users, "requirepass", context);
    }
}

static int set_own_settings(const struct kw_async_job *job, struct kw_config_error *err) {
    const struct kw_arg *password = find_value(job->argv, job->argc, "requirepass");
    struct kw_args own = {0};
    for (size_t i = 0; i + 1 < job->argc; i += 2) {
        bool is_password = kw_arg_is(&job->argv[i], "requirepass") || kw_arg_is(&job->argv[i], "requirepass-also");
        if (!is_password || !password || password->len == 0) kw_args_add(&own, &job->argv[i], 2);
    }
    int rc = own.argc > 0 ? kw_user_store_set_config(job->home->server->user_store, own.argv, own.argc, err) : 0;
    kw_args_deinit(&own);
    return rc;
}

static void on_enforced(struct kw_users_change *change) {
    struct kw_async_job *job = &KW_CONTAINER_OF(change, struct password_job, change)->job;
    struct kw_config_error err;
    job->out = change->reply;
    if (job->out.len > 0) {
        KW_ASSERT(job->out.data[0] == '-');
    } else if (set_own_settings(job, &err)) {
        kw_str_resp_error(&job->out, "ERR %s. Only the password was changed.", err.text);
    } else {
        kw_str_resp_simple(&job->out, "OK");
    }
    kw_async_job_publish(job);
}

static void on_main_thread(struct kw_worker *worker, void *ctx) {
    KW_ASSERT(!worker);
    struct password_job *self = ctx;
    struct kw_async_job *job = &self->job;
    struct kw_server *server = job->home->server;
    struct kw_config_error err;
    if (kw_settings_validate(job->argv, job->argc, &err)) {
        kw_str_resp_error(&job->out, "ERR %s", err.text);
    } else if (server->users->state != KW_USERS_FINAL) {
        kw_str_resp_error(&job->out, "NOQUORUM" KW_USERS_UNKNOWN);
    } else {
        kw_user_store_change(server->user_store, &self->change);
        return;
    }
    kw_async_job_return(job);
}

bool kw_password_cmd_try_set(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc) {
    bool changes_stored_also =
        find_value(argv, argc, "requirepass-also") && !worker->users->default_user->by_requirepass;
    if (!worker->server->meta_sync || !(changes_stored_also || find_value(argv, argc, "requirepass"))) return false;
    struct password_job *self = kw_calloc(1, sizeof(*self));
    self->change = (struct kw_users_change){.edit = edit, .done = on_enforced};
    kw_async_job_submit(&self->job, worker, req, argv, argc, on_main_thread);
    return true;
}
