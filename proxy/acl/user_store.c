/*
 * Loads the ACL users, publishes them to the workers, and keeps them in sync with the metadata service. There, they are
 * all in one record of the `users` table, so ACL LOAD and a multi-user ACL DELUSER are atomic. Each change is a read,
 * an edit and a compare-and-swap, retried on conflict. Reads and writes carry only the users that differ. Only one
 * request is in flight at a time, so sets are published in version order.
 */
#include "proxy/acl/user_store.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/log.h"
#include "base/random.h"
#include "base/resp/resp.h"
#include "base/warning.h"
#include "cluster/acl/shared_password.h"
#include "cluster/acl/user_change.h"
#include "proxy/acl/enforcement.h"
#include "proxy/acl/marker.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/sync.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/session/session.h"
#include "proxy/settings/settings.h"

enum { RETRY_MS = 200, LOAD_POLL_MS = 20, MARK_POLL_MS = 1000 };

static const char no_leader[] =
    "NOQUORUM Cannot change users because no metadata leader is reachable. No changes were made. Try again.";

struct kw_user_store {
    struct kw_server *server;           /* borrowed; server->users is the current set */
    const struct kw_settings *settings; /* borrowed */
    struct kw_users *configured;        /* owned reference; NULL once the service has replied */
    struct kw_users *stored;            /* owned reference; the users of `version`, unless that is 0 */
    struct kw_users *written;           /* owned reference; the write in flight */
    struct kw_users_change *changes;    /* queue; the head is in progress */
    struct kw_str at_startup;           /* owned; the configured users, as text */
    uint64_t version;                   /* of the record, as last read or written; 0 if there is none */
    struct kw_acl_marker *mark;         /* owned */
    struct kw_enforcement *enforcement; /* owned; NULL without a metadata service */
    char *requirepass;                  /* owned; the value that was applied last */
    uv_timer_t retry_timer;
    bool is_password_stored; /* the settings are changing to a password that the service has already */
    bool busy;               /* a request is in flight */
    bool stale;              /* the service may have changed since the last read */
    bool seeding;            /* `written` holds this proxy's users, not the result of a change */
    bool no_record;          /* the last read found no users in the service */
    bool unmarked;           /* the shards have no marker, so no users were lost */
    bool loss_logged, names_validated, closed;
    void (*on_ready)(void *ctx); /* NULL once the store is ready */
    void *ctx;
};

/* ---- the aclfile and the `user` directives */

/*
 * Unlike in Redis, `nopass` does not override requirepass, because ACL SAVE may have written it before a password was
 * set.
 */
static struct kw_users *with_requirepass(struct kw_users *users, const struct kw_acl_context *context) {
    if (users && users->default_user->nopass) kw_users_change_default(users, "requirepass", context);
    return users;
}

struct kw_users *kw_user_store_load_file(const char *aclfile, const struct kw_acl_context *context,
                                         struct kw_str *errors) {
    struct kw_config_error err;
    char *text;
    size_t len;
    int fd = open(aclfile, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0) {
        kw_str_printf(errors, "Error loading ACLs, opening file '%s': %s", aclfile, strerror(errno));
        return NULL;
    }
    int rc = kw_config_file_read_fd(fd, aclfile, &text, &len, &err);
    close(fd);
    if (rc) {
        kw_str_printf(errors, "Error loading ACLs: %s", err.text);
        return NULL;
    }
    struct kw_users *users = kw_users_parse(&(struct kw_arg){text, len}, aclfile, context, errors);
    if (!users) {
        kw_str_append_text(errors,
                           "WARNING: ACL errors detected, no change to the previously active ACL rules was performed");
    }
    explicit_bzero(text, len);
    kw_free(text);
    return with_requirepass(users, context);
}

bool kw_user_store_save_file(const char *aclfile, const struct kw_users *users) {
    struct kw_config_error err;
    struct kw_str text = {0};
    kw_users_describe(users, KW_FORM_FILE, &text);
    int rc = kw_config_rewrite_secret_file(aclfile, text.data, text.len, &err);
    if (rc) kw_log(KW_LOG_WARNING, "ACL SAVE failed: %s", err.text);
    kw_str_deinit(&text);
    return rc == 0;
}

struct parse_state {
    struct kw_users *users;
    const struct kw_acl_context *context;
    struct kw_str *errors;
};

static int parse_user_line(void *ctx, const struct kw_arg *argv, size_t argc) {
    struct parse_state *parse_state = ctx;
    struct kw_acl_error fault;
    if (kw_arg_has_whitespace(argv[0].data, argv[0].len)) {
        kw_str_append_text(parse_state->errors, "Spaces not allowed in ACL usernames");
        return KW_EINVALID;
    }
    struct kw_user *user = kw_users_add(parse_state->users, &argv[0], parse_state->context);
    if (kw_user_is_default(user)) kw_users_change_default(parse_state->users, "reset", parse_state->context);
    if (kw_user_apply(user, argv + 1, argc - 1, parse_state->context, &fault)) return 0;
    bool safe_to_show = fault.rule.data[0] == '+' || fault.rule.data[0] == '-'; /* anything else may be a password */
    kw_str_printf(parse_state->errors, "Error in user declaration '%s%s%s': %s", user->name, safe_to_show ? " " : "",
                  safe_to_show ? fault.rule.data : "",
                  fault.message ? fault.message : "Unmatched parenthesis in selector definition");
    kw_str_deinit(&fault.rule);
    return KW_EINVALID;
}

/* Reads the aclfile or the `user` directives, like kw_user_store_load_file(). One invalid rule fails the entire load.
 */
static struct kw_users *parse_configured(const struct kw_settings *settings, const struct kw_acl_context *context,
                                         struct kw_str *errors) {
    if (settings->aclfile[0] && settings->users[0]) {
        kw_str_append_text(errors, "define users either with 'user' lines or in 'aclfile', not both");
        return NULL;
    }
    if (settings->aclfile[0]) return kw_user_store_load_file(settings->aclfile, context, errors);
    struct parse_state parse_state = {kw_users_parse(&(struct kw_arg){"", 0}, "", context, errors), context, errors};
    int err = kw_config_syntax_each_entry(settings->users, parse_user_line, &parse_state);
    if (!err) return with_requirepass(parse_state.users, context);
    if (!errors->len) kw_str_append_text(errors, kw_error_text(err));
    kw_users_unref(parse_state.users);
    return NULL;
}

/* ---- publishing */

/* Disconnects the client. A client that deleted its own user gets the reply first. */
static void disconnect(struct kw_session *session) {
    const struct kw_request *req = session->pipeline.queue_head;
    enum kw_handler waits_for = req && req->plan.cmd ? req->plan.cmd->serving->handler : KW_HANDLER_NONE;
    kw_session_user_logout(session);
    if (waits_for == KW_HANDLER_acl_deluser || waits_for == KW_HANDLER_acl_load) {
        kw_session_close_after_reply(session);
    } else {
        kw_session_close(session);
    }
}

static void update_session(struct kw_session *session, const struct kw_users *users) {
    const struct kw_user *user = kw_users_find_same(users, session->user);
    bool permissions_changed = user && strcmp(user->permissions_sha1, session->user->permissions_sha1) != 0;
    if (!user || (permissions_changed && !kw_pubsub_is_allowed(session, user))) {
        disconnect(session);
        return;
    }
    session->permissions_changed |= permissions_changed;
    kw_session_user_set(session, user);
}

void kw_user_store_update_worker(struct kw_worker *worker, void *ctx KW_UNUSED) {
    struct kw_users *users = kw_server_users(worker->server), *previous = worker->users;
    if (users == previous) {
        kw_users_unref(users);
        return;
    }
    /* Clients that connected before the users were final were admitted as if the default user had no rules. */
    bool has_rules =
        users->state == KW_USERS_FINAL ? !kw_users_default_is_initial(users) : !users->default_user->enabled;
    bool wrongly_admitted = previous->state != KW_USERS_FINAL && has_rules;
    worker->users = users;
    for (struct kw_session *session = worker->sessions, *next; session; session = next) {
        next = session->next;
        if (wrongly_admitted && session->authenticated) {
            disconnect(session);
        } else {
            update_session(session, worker->users);
        }
    }
    kw_users_unref(previous);
}

/*
 * Sends the users to all workers and takes over the reference. Each worker applies them to all sessions at once, so
 * commands never check for changes. As in Redis, a client is disconnected if its user was deleted or has lost access to
 * a subscribed channel.
 */
static void publish(struct kw_server *server, struct kw_users *users) {
    KW_ASSERT(users != server->users);
    struct kw_users *previous = server->users;
    kw_users_inherit_quotas(users, previous);
    uv_mutex_lock(&server->users_guard.lock);
    server->users = users;
    uv_mutex_unlock(&server->users_guard.lock);
    kw_users_unref(previous);
    if (server->meta_sync) kw_meta_sync_record_durable(server->meta_sync);
    kw_server_broadcast(server, kw_user_store_update_worker, NULL);
}

static bool is_shared(const struct kw_user_store *store) {
    return store->settings->meta_nodes[0] != '\0';
}

static struct kw_acl_context context_of(const struct kw_user_store *store) {
    return (struct kw_acl_context){.requirepass = store->settings->requirepass,
                                   .all_channels = store->settings->acl_all_channels};
}

static struct kw_users *copy_of(const struct kw_user_store *store, const struct kw_users *users) {
    struct kw_acl_context context = context_of(store);
    return kw_users_copy(users, &context);
}

static void mark_ready(struct kw_user_store *store) {
    void (*on_ready)(void *ctx) = store->on_ready;
    store->on_ready = NULL;
    if (on_ready) on_ready(store->ctx);
}

bool kw_user_store_is_ready(const struct kw_user_store *store) {
    return !store->on_ready;
}

/* ---- changes */

/* Returns a new reference to the edited users, or NULL if the change is rejected. */
static struct kw_users *apply_edit(struct kw_user_store *store, struct kw_users_change *change) {
    struct kw_acl_context context = context_of(store);
    struct kw_users *users = copy_of(store, store->server->users);
    kw_str_clear(&change->reply);
    change->edit(change, &users, &context);
    if (change->reply.len && change->reply.data[0] == '-') {
        kw_users_unref(users);
        return NULL;
    }
    /* A nopass set on a proxy without requirepass must not open the proxies that have one. */
    if (!context.requirepass[0]) users->default_user->by_requirepass |= users->default_user->nopass;
    return users;
}

static struct kw_users_change *take_first_change(struct kw_user_store *store) {
    struct kw_users_change *change = store->changes;
    store->changes = change->next;
    return change;
}

/* Completes the first change, which is not stored. If `error` is not NULL, it replaces the reply. */
static void finish(struct kw_user_store *store, const char *error) {
    struct kw_users_change *change = take_first_change(store);
    if (error) {
        kw_str_clear(&change->reply);
        kw_str_resp_error(&change->reply, "%s", error);
    }
    change->done(change);
}

static void on_retry_timer(uv_timer_t *timer) {
    kw_user_store_refresh(timer->data);
}

static bool denies_all(const struct kw_user_store *store) {
    const struct kw_users *current = store->server->users;
    return current->state == KW_USERS_PROVISIONAL && !current->default_user->enabled;
}

/* Rejects all clients with LOADING until users are adopted. Returns false if that was already the case. */
static bool deny_all(struct kw_user_store *store) {
    if (denies_all(store)) return false;
    struct kw_acl_context context = context_of(store);
    struct kw_users *users = copy_of(store, store->server->users);
    users->state = KW_USERS_PROVISIONAL;
    kw_users_change_default(users, "off", &context);
    publish(store->server, users);
    mark_ready(store);
    return true;
}

static void on_read(void *ctx, int err, const char *reply, size_t len);

/* The read is linearizable, so a lagging node cannot restore a revoked permission. */
static void start_next_read(struct kw_user_store *store) {
    if (store->busy || store->closed || !(store->stale || store->changes)) return;
    /* Adopting the users admits the clients, so it comes last. Without the families, keys would get the wrong names. */
    if (denies_all(store) && !store->changes && !kw_meta_sync_is_loaded(store->server->meta_sync)) {
        bool soon = kw_meta_sync_has_leader(store->server->meta_sync);
        uv_timer_start(&store->retry_timer, on_retry_timer, soon ? LOAD_POLL_MS : RETRY_MS, 0);
        return;
    }
    store->busy = true;
    store->stale = false;
    kw_enforcement_begin_read(store->enforcement);
    int err = kw_meta_client_command(kw_meta_sync_client(store->server->meta_sync), on_read, store,
                                     "KEYWAY LINEAR USERS SINCE %llu", (unsigned long long)store->version);
    if (err) on_read(store, err, NULL, 0);
}

void kw_user_store_refresh(struct kw_user_store *store) {
    /* A proxy that never read the lost metadata knows neither the users nor the key families. */
    if (store->configured && !store->closed && kw_meta_sync_rejects_service(store->server->meta_sync)) deny_all(store);
    store->stale = true;
    start_next_read(store);
}

void kw_user_store_change(struct kw_user_store *store, struct kw_users_change *change) {
    KW_ASSERT(change->edit && change->done);
    if (is_shared(store)) {
        struct kw_users_change **last = &store->changes;
        while (*last) last = &(*last)->next;
        change->next = NULL;
        *last = change;
        start_next_read(store);
        return;
    }
    struct kw_users *users = apply_edit(store, change);
    if (users) publish(store->server, users);
    change->done(change);
}

/* ---- the metadata service */

static void fail(struct kw_user_store *store, const char *error) {
    while (store->changes) finish(store, error);
    store->busy = false;
    store->no_record = false;
    if (store->closed) return;
    uv_timer_start(&store->retry_timer, on_retry_timer, RETRY_MS, 0);
    kw_user_store_stop_waiting(store);
}

/* Publishes users that match the metadata service. Takes over the reference. */
static void adopt(struct kw_user_store *store, struct kw_users *users) {
    kw_users_unref(store->configured);
    store->configured = NULL;
    kw_users_unref(store->stored);
    store->stored = kw_users_ref(users);
    publish(store->server, users);
    kw_enforcement_on_published(store->enforcement, store->version);
    if (store->version) kw_acl_marker_set(store->mark, !kw_users_default_is_initial(users));
    mark_ready(store);
}

/* `error` is the text for a client, or NULL on success. `err` is KW_ECONFLICT if another proxy has written first. */
static void end_write(struct kw_user_store *store, int err, const char *error) {
    KW_ASSERT(store->busy && store->written);
    struct kw_users *users = store->written;
    bool seeded = store->seeding;
    store->written = NULL;
    if (!err) adopt(store, copy_of(store, users)); /* requirepass may have changed during the write */
    kw_users_unref(users);
    if (!err && !seeded) kw_enforcement_await(store->enforcement, take_first_change(store), store->version);
    if (err && err != KW_ECONFLICT && !seeded) finish(store, error);
    if (err && err != KW_ECONFLICT && (seeded || store->closed)) {
        fail(store, error);
        return;
    }
    store->busy = false;
    store->stale |= err != 0;
    start_next_read(store);
}

static void on_written(void *ctx, int err, const char *reply, size_t len) {
    struct kw_user_store *store = ctx;
    char error[256];
    if (err == KW_EUNREACHABLE) {
        end_write(store, err, no_leader);
    } else if (err == KW_ELIMIT) {
        end_write(store, err, KW_USERS_TOO_LARGE);
    } else if (err) {
        end_write(store, err, "INDOUBT The metadata service timed out. The change may or may not have been applied.");
    } else if (reply[0] == ':') {
        store->version = kw_arg_digits(reply + 1, reply + len);
        end_write(store, 0, NULL);
    } else {
        snprintf(error, sizeof(error), "%.*s", (int)len - 3, reply + 1);
        end_write(store, kw_resp_is_error(reply, len, "CONFLICT") ? KW_ECONFLICT : KW_EINVALID, error);
    }
}

/* Starts a compare-and-swap in the metadata service. Takes over the reference. */
static void write_users(struct kw_user_store *store, struct kw_users *users) {
    KW_ASSERT(store->busy && !store->written);
    char id[KW_REQUEST_ID_TEXT], expect[24] = "ABSENT";
    struct kw_str text = {0};
    store->written = users;
    struct kw_meta_client *client = kw_meta_sync_client(store->server->meta_sync);
    int err;
    kw_random_hex(id, sizeof(id));
    if (store->version) snprintf(expect, sizeof(expect), "%llu", (unsigned long long)store->version);
    if (store->version && kw_users_describe_change(users, store->stored, &text)) {
        err = kw_meta_client_command(client, on_written, store, "KEYWAY ID %s USERS CHANGE %s %s", id, expect,
                                     text.len ? text.data : "");
    } else {
        kw_str_clear(&text);
        kw_users_describe(users, KW_FORM_SHARED, &text);
        err = kw_meta_client_command(client, on_written, store, "KEYWAY ID %s PUT users %s %s EXPECT %s", id,
                                     KW_USERS_KEY, text.data, expect);
    }
    kw_str_deinit(&text);
    if (err) on_written(store, err, NULL, 0);
}

static bool is_customized(const struct kw_users *users) {
    return users && (users->count > 1 || !kw_users_default_is_initial(users));
}

static void compare_password(struct kw_user_store *store);

/* A reply to KEYWAY USERS SINCE. */
struct update {
    uint64_t version; /* 0 if the service has no users */
    bool has_all;     /* `text` has all users, instead of the changes to `stored` */
    struct kw_arg text;
};

/* Returns a new reference to the users of the update, or NULL with the reason in `errors`. */
static struct kw_users *parse_update(const struct kw_user_store *store, const struct update *update,
                                     struct kw_str *errors) {
    struct kw_acl_context context = {.requirepass = store->settings->requirepass, .any_name = true, .shared = true};
    if (update->has_all) return kw_users_parse(&update->text, "users", &context, errors);
    struct kw_users *users = kw_users_copy(store->stored, &context);
    if (kw_users_apply_changes(users, update->text, &context, errors)) return users;
    kw_users_unref(users);
    return NULL;
}

/* Adopts the stored users. Returns false if a newer version wrote rules that this one cannot parse. */
static bool adopt_update(struct kw_user_store *store, const struct update *update) {
    struct kw_str errors = {0};
    struct kw_users *users = parse_update(store, update, &errors);
    if (users && is_customized(store->configured)) {
        kw_log(KW_LOG_NOTICE, "Using the ACL users from the metadata service instead of those in the configuration.");
    }
    if (users) {
        bool is_first = store->configured != NULL;
        adopt(store, users);
        if (is_first) compare_password(store);
    } else {
        kw_warning(
            "users", 1,
            "Cannot parse the ACL users from the metadata service. This proxy keeps its current users. Details: %.200s",
            errors.data);
        store->version = 0;
    }
    kw_str_deinit(&errors);
    return users != NULL;
}

/* Returns a reference to the users with which to seed an empty service, or NULL. */
static struct kw_users *seed_users(struct kw_user_store *store) {
    if (!store->configured) return is_customized(store->server->users) ? kw_users_ref(store->server->users) : NULL;
    if (!is_customized(store->configured)) {
        adopt(store, copy_of(store, store->configured));
        return NULL;
    }
    return store->names_validated ? kw_users_ref(store->configured) : NULL; /* never share unvalidated rules */
}

/* Returns false for an error, or a reply that does not fit the question. */
static bool read_update(const struct kw_user_store *store, const char *reply, size_t len, struct update *update) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    if (kw_resp_take_array(&reader) != 3) return false;
    update->version = (uint64_t)kw_resp_take_integer(&reader);
    update->has_all = kw_arg_equals(kw_resp_take_string(&reader), "all");
    update->text = kw_resp_take_string(&reader);
    return !reader.failed && (update->has_all || store->version != 0);
}

/*
 * A service without users may have lost them. A running proxy then writes its own back. A starting proxy uses its
 * configuration only after the shards have confirmed that the default user had no rules.
 */
static void on_read(void *ctx, int err, const char *reply, size_t len) {
    struct kw_user_store *store = ctx;
    struct kw_users *users = NULL;
    struct update update;
    uint64_t before = store->version;
    KW_ASSERT(store->busy && !store->written);
    if (err || !read_update(store, reply, len, &update)) {
        fail(store, no_leader);
        return;
    }
    store->version = update.version;
    if (update.version && update.version != before && !adopt_update(store, &update)) {
        fail(store, "ERR This proxy cannot parse the ACL users from the metadata service. Check its log.");
        return;
    }
    kw_enforcement_end_read(store->enforcement);
    store->no_record = update.version == 0;
    if (store->configured && !store->unmarked) {
        kw_acl_marker_read(store->mark);
    } else if (store->no_record) {
        users = seed_users(store);
    }
    store->seeding = users != NULL;
    while (!users && store->changes) {
        users = apply_edit(store, store->changes);
        if (!users) finish(store, NULL);
    }
    if (users) {
        write_users(store, users);
    } else {
        store->busy = false;
        start_next_read(store);
    }
}

/* ---- starting without the metadata service */

static void on_mark_without_record(struct kw_user_store *store, bool marked) {
    store->unmarked = !marked;
    uv_timer_start(&store->retry_timer, on_retry_timer, marked ? MARK_POLL_MS : 0, 0);
    if (!marked) return;
    deny_all(store);
    if (store->loss_logged) return;
    store->loss_logged = true;
    kw_log(KW_LOG_WARNING, "The metadata service has lost the ACL users that the shards expect. No clients are served. "
                           "See docs/operate/backup.md to restore the users or start over.");
}

static void on_mark(void *ctx, bool marked) {
    struct kw_user_store *store = ctx;
    if (!store->configured) return; /* the service replied first */
    if (store->no_record) {
        on_mark_without_record(store, marked);
    } else if (!marked) {
        struct kw_users *users = copy_of(store, store->server->users);
        users->state = KW_USERS_PROVISIONAL;
        publish(store->server, users);
        mark_ready(store);
    } else if (deny_all(store)) {
        kw_log(KW_LOG_WARNING, "Waiting for the ACL users from the metadata service. No clients are served until they "
                               "are loaded. Start the metadata nodes, or correct 'meta-nodes'.");
    }
}

void kw_user_store_stop_waiting(struct kw_user_store *store) {
    if (store->on_ready) kw_acl_marker_read(store->mark);
}

void kw_user_store_set_topology(struct kw_user_store *store, struct kw_topology *topology) {
    kw_acl_marker_set_topology(store->mark, topology);
}

static struct kw_users *default_user_only(const struct kw_user_store *store) {
    struct kw_users *users = copy_of(store, store->configured);
    for (size_t i = users->count; i-- > 0;) {
        struct kw_arg name = kw_arg_of(users->list[i]->name);
        if (!kw_user_is_default(users->list[i])) kw_users_remove(users, &name);
    }
    users->state = KW_USERS_UNCONFIRMED;
    return users;
}

/* ---- configuration */

/* A change of the stored passwords to those in this proxy's settings, which come from its file. */
struct password_change {
    struct kw_users_change change;
    const struct kw_settings *settings; /* borrowed */
    bool keeps_password;                /* only `requirepass-also` has changed */
};

static void edit_password(struct kw_users_change *change, struct kw_users **users,
                          const struct kw_acl_context *context KW_UNUSED) {
    const struct password_change *self = KW_CONTAINER_OF(change, struct password_change, change);
    const struct kw_settings *settings = self->settings;
    struct kw_user *user = (*users)->default_user;
    if (user->by_requirepass) return;
    /* A file without a password must not remove the one that protects the other proxies. */
    if (self->keeps_password || !settings->requirepass[0]) {
        kw_shared_password_set_also(user, settings->requirepass_also);
    } else {
        kw_shared_password_set(user, settings->requirepass, settings->requirepass_also);
    }
}

static void on_password_shared(struct kw_users_change *change) {
    if (change->reply.len) {
        kw_log(KW_LOG_WARNING,
               "Cannot replace the default user's passwords in the metadata service, so the new 'requirepass' applies "
               "only to this proxy (%.*s).",
               (int)change->reply.len - 3, change->reply.data + 1);
    }
    kw_str_deinit(&change->reply);
    kw_free(KW_CONTAINER_OF(change, struct password_change, change));
}

/* This proxy uses the new passwords at once, even if the service is down. */
static void share_password(struct kw_user_store *store, bool keeps_password) {
    struct password_change *self = kw_malloc(sizeof(*self));
    *self =
        (struct password_change){{.edit = edit_password, .done = on_password_shared}, store->settings, keeps_password};
    struct kw_users *users = copy_of(store, store->server->users);
    edit_password(&self->change, &users, NULL);
    publish(store->server, users);
    kw_user_store_change(store, &self->change);
}

/* Runs when a starting proxy first reads the stored users. A rotation by file can restart it instead of reloading it.
 */
static void compare_password(struct kw_user_store *store) {
    const struct kw_user *stored = store->server->users->default_user;
    const struct kw_settings *settings = store->settings;
    struct kw_arg password = kw_arg_of(settings->requirepass);
    if (kw_shared_password_is_rotated_by(stored, settings->requirepass, settings->requirepass_also)) {
        share_password(store, false);
    } else if (password.len > 0 && stored->enabled && !kw_user_check_password(stored, &password, "")) {
        kw_log(KW_LOG_WARNING, "Ignoring 'requirepass', because the metadata service has another password for all "
                               "proxies. To use each proxy's own, run ACL SETUSER default requirepass.");
    }
}

void kw_user_store_apply_requirepass(struct kw_user_store *store) {
    bool keeps_password = strcmp(store->requirepass, store->settings->requirepass) == 0;
    explicit_bzero(store->requirepass, strlen(store->requirepass));
    kw_free(store->requirepass);
    store->requirepass = kw_strdup(store->settings->requirepass);
    if (is_shared(store) && !store->configured && !store->server->users->default_user->by_requirepass) {
        if (!store->is_password_stored) share_password(store, keeps_password);
    } else if (!keeps_password) {
        struct kw_acl_context context = context_of(store);
        struct kw_users *users = copy_of(store, store->server->users);
        kw_users_change_default(users, "requirepass", &context);
        publish(store->server, users);
    }
}

int kw_user_store_set_config(struct kw_user_store *store, const struct kw_arg *argv, size_t argc,
                             struct kw_config_error *err) {
    store->is_password_stored = true;
    int rc = kw_config_runtime_set_many(store->server->cfg, argv, argc, err);
    store->is_password_stored = false;
    return rc;
}

bool kw_user_store_describe(const struct kw_user_store *store, struct kw_str *configured, struct kw_str *current) {
    if (is_shared(store)) return false;
    if (store->at_startup.len) kw_str_append(configured, store->at_startup.data, store->at_startup.len);
    kw_users_describe(store->server->users, KW_FORM_SHARED, current);
    return true;
}

bool kw_user_store_inherit(struct kw_user_store *store, const struct kw_arg *configured, const struct kw_arg *current) {
    struct kw_acl_context context = {.requirepass = store->settings->requirepass, .any_name = true, .shared = true};
    struct kw_str errors = {0};
    if (is_shared(store)) return true;
    if (!kw_arg_same(*configured, (struct kw_arg){store->at_startup.data, store->at_startup.len})) {
        kw_log(KW_LOG_NOTICE, "The configured ACL users have changed, and replace those of the previous process.");
        return true;
    }
    struct kw_users *users = kw_users_parse(current, "users", &context, &errors);
    if (users) publish(store->server, users);
    if (!users) fprintf(stderr, "keyway-proxy: Cannot parse the ACL users of the running proxy: %s\n", errors.data);
    kw_str_deinit(&errors);
    return users != NULL;
}

void kw_user_store_update_config(struct kw_user_store *store) {
    struct kw_str lines = {0};
    if (store->settings->aclfile[0] || store->server->users->state != KW_USERS_FINAL) return;
    kw_users_describe(store->server->users, KW_FORM_CONFIG, &lines);
    kw_config_rewrite_set_table(store->server->cfg, "user", lines.len ? lines.data : "");
    kw_str_deinit(&lines);
}

/* Returns a new reference, or prints the error and returns NULL. */
static struct kw_users *read_configured(const struct kw_user_store *store, bool any_name) {
    struct kw_acl_context context = context_of(store);
    struct kw_str errors = {0};
    context.any_name = any_name;
    struct kw_users *users = parse_configured(store->settings, &context, &errors);
    if (!users) fprintf(stderr, "keyway-proxy: %s\n", errors.data);
    kw_str_deinit(&errors);
    return users;
}

/* A misspelled rule such as -flushal must not be mistaken for a module command. */
void kw_user_store_validate_commands(struct kw_user_store *store) {
    if (store->names_validated) return;
    struct kw_users *users = read_configured(store, false);
    if (!users) _exit(1);
    kw_users_unref(users);
    store->names_validated = true;
    if (store->configured) kw_user_store_refresh(store);
}

bool kw_user_store_check(const struct kw_settings *settings) {
    const struct kw_user_store store = {.settings = settings};
    struct kw_users *users = read_configured(&store, true);
    if (!users) return false;
    kw_users_unref(users);
    users = read_configured(&store, false);
    if (users)
        kw_users_unref(users);
    else
        fputs("keyway-proxy: Warning: The proxy will exit unless the Redis nodes have that command or category.\n",
              stderr);
    return true;
}

struct kw_user_store *kw_user_store_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                                        void (*on_ready)(void *ctx), void *ctx) {
    struct kw_user_store *store = kw_malloc(sizeof(*store));
    *store = (struct kw_user_store){.server = server, .settings = settings, .ctx = ctx};
    struct kw_acl_context context = context_of(store);
    struct kw_str errors = {0};
    struct kw_users *users = parse_configured(settings, &context, &errors);
    kw_str_deinit(&errors);
    store->names_validated = users != NULL;
    if (!users) users = read_configured(store, true);
    if (!users) {
        kw_free(store);
        return NULL;
    }
    kw_users_describe(users, KW_FORM_CONFIG, &store->at_startup);
    store->requirepass = kw_strdup(settings->requirepass);
    store->mark = kw_acl_marker_new(loop, settings, on_mark, store);
    uv_timer_init(loop, &store->retry_timer);
    store->retry_timer.data = store;
    uv_mutex_init(&server->users_guard.lock);
    if (is_shared(store)) {
        store->configured = users;
        store->on_ready = on_ready;
        store->enforcement = kw_enforcement_new(loop, server);
        users = default_user_only(store);
        uv_timer_start(&store->retry_timer, on_retry_timer, 0, 0);
    }
    server->users = users;
    return store;
}

void kw_user_store_close(struct kw_user_store *store) {
    KW_ASSERT(!store->closed);
    store->closed = true;
    kw_acl_marker_free(store->mark);
    if (store->enforcement) kw_enforcement_close(store->enforcement);
    uv_close((uv_handle_t *)&store->retry_timer, NULL);
}

void kw_user_store_free(struct kw_user_store *store) {
    KW_ASSERT(store->closed);
    kw_str_deinit(&store->at_startup);
    kw_free(store->enforcement);
    kw_free(store->requirepass);
    kw_users_unref(store->configured);
    kw_users_unref(store->stored);
    kw_users_unref(store->server->users);
    uv_mutex_destroy(&store->server->users_guard.lock);
    kw_free(store);
}
