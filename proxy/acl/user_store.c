/*
 * Keeps the ACL users in sync with the metadata service. Each change is a read, an edit and a compare-and-swap, retried
 * on conflict. Only one request is in flight at a time, so sets are published in version order.
 */
#include "proxy/acl/user_store.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/log.h"
#include "base/warning.h"
#include "proxy/acl/file.h"
#include "proxy/acl/mark.h"
#include "proxy/core/server.h"
#include "proxy/meta/sync.h"
#include "proxy/meta/users.h"

enum { RETRY_MS = 200, LOAD_POLL_MS = 20, MARK_POLL_MS = 1000 };

struct kw_user_store {
    struct kw_server *server;           /* borrowed; server->users is the current set */
    const struct kw_settings *settings; /* borrowed */
    struct kw_users *configured;        /* owned reference; NULL once the service has replied */
    struct kw_users *written;           /* owned reference; the write in flight */
    struct kw_users_change *changes;    /* queue; the head is in progress */
    struct kw_str at_startup;           /* owned; the configured users, as text */
    struct kw_users_record record;
    struct kw_users_mark *mark; /* owned */
    uv_timer_t retry_timer;
    bool busy;      /* a request is in flight */
    bool stale;     /* the service may have changed since the last read */
    bool seeding;   /* `written` holds this proxy's users, not the result of a change */
    bool no_record; /* the last read found no users in the service */
    bool unmarked;  /* the shards have no marker, so no users were lost */
    bool loss_logged, names_validated, closed;
    void (*on_ready)(void *ctx); /* NULL once the store is ready */
    void *ctx;
};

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

/* Completes the first change. If `error` is not NULL, it replaces the reply. */
static void finish(struct kw_user_store *store, const char *error) {
    struct kw_users_change *change = store->changes;
    store->changes = change->next;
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
    kw_users_publish(store->server, users);
    mark_ready(store);
    return true;
}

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
    kw_users_record_read(&store->record, store->server->meta_sync);
}

void kw_user_store_refresh(struct kw_user_store *store) {
    /* A proxy that never read the lost metadata knows neither the users nor the key families. */
    if (store->configured && !store->closed && kw_meta_sync_rejects_service(store->server->meta_sync)) deny_all(store);
    store->stale = true;
    start_next_read(store);
}

void kw_user_store_change(struct kw_user_store *store, struct kw_users_change *change) {
    if (is_shared(store)) {
        struct kw_users_change **last = &store->changes;
        while (*last) last = &(*last)->next;
        change->next = NULL;
        *last = change;
        start_next_read(store);
        return;
    }
    struct kw_users *users = apply_edit(store, change);
    if (users) kw_users_publish(store->server, users);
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
    kw_users_publish(store->server, users);
    if (store->record.version) kw_users_mark_set(store->mark, !kw_users_default_is_initial(users));
    mark_ready(store);
}

/* Starts a write to the metadata service. Takes over the reference. */
static void write_users(struct kw_user_store *store, struct kw_users *users) {
    struct kw_str text = {0};
    store->written = users;
    kw_users_describe(users, KW_FORM_SHARED, &text);
    kw_users_record_write(&store->record, store->server->meta_sync, &text);
    kw_str_deinit(&text);
}

static void on_written(struct kw_users_record *record, int err, const char *error) {
    struct kw_user_store *store = KW_CONTAINER_OF(record, struct kw_user_store, record);
    struct kw_users *users = store->written;
    bool seeded = store->seeding;
    store->written = NULL;
    if (!err) adopt(store, copy_of(store, users)); /* requirepass may have changed during the write */
    kw_users_unref(users);
    if (err != KW_ECONFLICT && !seeded) finish(store, error);
    if (err && err != KW_ECONFLICT && (seeded || store->closed)) {
        fail(store, error);
        return;
    }
    store->busy = false;
    store->stale |= err != 0;
    start_next_read(store);
}

static bool is_customized(const struct kw_users *users) {
    return users && (users->count > 1 || !kw_users_default_is_initial(users));
}

/* Parses and adopts the stored users. Returns false if a newer version wrote rules that this one cannot parse. */
static bool adopt_text(struct kw_user_store *store, const struct kw_arg *text) {
    struct kw_acl_context context = {.requirepass = store->settings->requirepass, .any_name = true, .shared = true};
    struct kw_str errors = {0};
    struct kw_users *users = kw_users_parse(text, "users", &context, &errors);
    if (users && is_customized(store->configured)) {
        kw_log(KW_LOG_NOTICE, "Using the ACL users from the metadata service instead of those in the configuration.");
    }
    if (users) {
        adopt(store, users);
    } else {
        kw_warning(
            "users", 1,
            "Cannot parse the ACL users from the metadata service. This proxy keeps its current users. Details: %.200s",
            errors.data);
        store->record.version = 0;
    }
    kw_str_deinit(&errors);
    return users != NULL;
}

static void on_mark(void *ctx, bool marked);

/* Returns a reference to the users with which to seed an empty service, or NULL. */
static struct kw_users *seed_users(struct kw_user_store *store) {
    if (!store->configured) return is_customized(store->server->users) ? kw_users_ref(store->server->users) : NULL;
    if (!is_customized(store->configured)) {
        adopt(store, copy_of(store, store->configured));
        return NULL;
    }
    return store->names_validated ? kw_users_ref(store->configured) : NULL; /* never share unvalidated rules */
}

/*
 * A service without users may have lost them. A running proxy then writes its own back. A starting proxy uses its
 * configuration only after the shards have confirmed that the default user had no rules.
 */
static void on_read(struct kw_users_record *record, const struct kw_arg *text, const char *error) {
    struct kw_user_store *store = KW_CONTAINER_OF(record, struct kw_user_store, record);
    struct kw_users *users = NULL;
    if (error || (text && !adopt_text(store, text))) {
        fail(store,
             error ? error : "ERR This proxy cannot parse the ACL users from the metadata service. Check its log.");
        return;
    }
    store->no_record = record->version == 0;
    if (store->configured && !store->unmarked) {
        kw_users_mark_read(store->mark, on_mark, store);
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
        kw_users_publish(store->server, users);
        mark_ready(store);
    } else if (deny_all(store)) {
        kw_log(KW_LOG_WARNING, "Waiting for the ACL users from the metadata service. No clients are served until they "
                               "are loaded. Start the metadata nodes, or correct 'meta-nodes'.");
    }
}

void kw_user_store_stop_waiting(struct kw_user_store *store) {
    if (store->on_ready) kw_users_mark_read(store->mark, on_mark, store);
}

void kw_user_store_set_topology(struct kw_user_store *store, struct kw_topology *topology) {
    kw_users_mark_set_topology(store->mark, topology);
}

static struct kw_users *default_user_only(const struct kw_user_store *store) {
    struct kw_users *users = copy_of(store, store->configured);
    for (size_t i = users->count; i-- > 0;) {
        const char *name = users->list[i]->name;
        if (!kw_user_is_default(users->list[i])) kw_users_remove(users, &(struct kw_arg){name, strlen(name)});
    }
    users->state = KW_USERS_UNCONFIRMED;
    return users;
}

/* ---- configuration */

/* Stores the digest as the user's own password, because other proxies may have no requirepass to fall back on. */
static void set_password(struct kw_users_change *change, struct kw_users **users,
                         const struct kw_acl_context *context) {
    bool by_requirepass = (*users)->default_user->by_requirepass;
    (void)change;
    kw_users_change_default(*users, "requirepass", context);
    (*users)->default_user->by_requirepass = by_requirepass;
}

static void on_password_shared(struct kw_users_change *change) {
    if (change->reply.len) {
        kw_log(KW_LOG_WARNING,
               "Cannot replace the default user's passwords in the metadata service, so the new 'requirepass' applies "
               "only to this proxy (%.*s).",
               (int)change->reply.len - 3, change->reply.data + 1);
    }
    kw_str_deinit(&change->reply);
    kw_free(change);
}

void kw_user_store_apply_requirepass(struct kw_user_store *store) {
    struct kw_acl_context context = context_of(store);
    struct kw_users *users = copy_of(store, store->server->users);
    bool shares = is_shared(store) && !store->configured && !users->default_user->by_requirepass;
    kw_users_change_default(users, "requirepass", &context);
    users->default_user->by_requirepass = !shares;
    kw_users_publish(store->server, users);
    if (!shares) return;
    struct kw_users_change *change = kw_malloc(sizeof(*change));
    *change = (struct kw_users_change){.edit = set_password, .done = on_password_shared};
    kw_user_store_change(store, change);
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
    if (users) kw_users_publish(store->server, users);
    if (!users) fprintf(stderr, "keyway-proxy: Cannot parse the ACL users of the running proxy: %s\n", errors.data);
    kw_str_deinit(&errors);
    return users != NULL;
}

void kw_user_store_update_config(struct kw_user_store *store) {
    struct kw_str lines = {0};
    if (store->settings->aclfile[0] || store->server->users->state != KW_USERS_FINAL) return;
    kw_users_describe(store->server->users, KW_FORM_CONFIG, &lines);
    kw_config_table_replace(store->server->cfg, "user", lines.len ? lines.data : "");
    kw_str_deinit(&lines);
}

/* Returns a new reference, or prints the error and returns NULL. */
static struct kw_users *read_configured(const struct kw_user_store *store, bool any_name) {
    struct kw_acl_context context = context_of(store);
    struct kw_str errors = {0};
    context.any_name = any_name;
    struct kw_users *users = kw_users_configured(store->settings, &context, &errors);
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
    *store = (struct kw_user_store){
        .server = server, .settings = settings, .record = {.read = on_read, .written = on_written}, .ctx = ctx};
    struct kw_acl_context context = context_of(store);
    struct kw_str errors = {0};
    struct kw_users *users = kw_users_configured(settings, &context, &errors);
    kw_str_deinit(&errors);
    store->names_validated = users != NULL;
    if (!users) users = read_configured(store, true);
    if (!users) {
        kw_free(store);
        return NULL;
    }
    kw_users_describe(users, KW_FORM_CONFIG, &store->at_startup);
    store->mark = kw_users_mark_new(loop, settings);
    uv_timer_init(loop, &store->retry_timer);
    store->retry_timer.data = store;
    uv_mutex_init(&server->users_lock);
    if (is_shared(store)) {
        store->configured = users;
        store->on_ready = on_ready;
        users = default_user_only(store);
        uv_timer_start(&store->retry_timer, on_retry_timer, 0, 0);
    }
    server->users = users;
    return store;
}

void kw_user_store_close(struct kw_user_store *store) {
    store->closed = true;
    kw_users_mark_free(store->mark);
    uv_close((uv_handle_t *)&store->retry_timer, NULL);
}

void kw_user_store_free(struct kw_user_store *store) {
    kw_str_deinit(&store->at_startup);
    kw_users_unref(store->configured);
    kw_users_unref(store->server->users);
    uv_mutex_destroy(&store->server->users_lock);
    kw_free(store);
}
