/*
 * See user_store.h. With a metadata service each change is a read, the edit, and a write that expects the version read.
 * One question is under way at a time, so sets are published in the order of their versions.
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
#include "proxy/meta/follow.h"
#include "proxy/meta/users.h"

enum { AGAIN_MS = 200, LOAD_POLL_MS = 20, MARK_POLL_MS = 1000 };

struct kw_keeper {
    struct kw_server *server;           /* borrowed; server->users is in force */
    const struct kw_settings *settings; /* borrowed */
    struct kw_users *configured;        /* own reference; NULL once the service has answered */
    struct kw_users *written;           /* own reference; on its way to the service */
    struct kw_users_change *changes;    /* the first is being carried out */
    struct kw_users_record record;
    struct kw_users_mark *mark; /* own */
    uv_timer_t again;
    bool busy;      /* a question is under way */
    bool stale;     /* the service may have something newer than was asked for last */
    bool seeding;   /* `written` holds this proxy's users, not the result of a change */
    bool no_record; /* the last read found no users in the service */
    bool unmarked;  /* the shards have confirmed that none are missing */
    bool loss_logged, names_judged, closed;
    void (*settled)(void *ctx); /* NULL: it is */
    void *ctx;
};

static bool is_shared(const struct kw_keeper *keeper) {
    return keeper->settings->meta_nodes[0] != '\0';
}

static struct kw_acl_context context_of(const struct kw_keeper *keeper) {
    return (struct kw_acl_context){.requirepass = keeper->settings->requirepass,
                                   .all_channels = keeper->settings->acl_all_channels};
}

static struct kw_users *copy_of(const struct kw_keeper *keeper, const struct kw_users *users) {
    struct kw_acl_context context = context_of(keeper);
    return kw_users_copy(users, &context);
}

static void settle(struct kw_keeper *keeper) {
    void (*settled)(void *ctx) = keeper->settled;
    keeper->settled = NULL;
    if (settled) settled(keeper->ctx);
}

bool kw_keeper_is_settled(const struct kw_keeper *keeper) {
    return !keeper->settled;
}

/* ---- changes */

/* The set that the change asks for, own; NULL: it is refused. */
static struct kw_users *edited(struct kw_keeper *keeper, struct kw_users_change *change) {
    struct kw_acl_context context = context_of(keeper);
    struct kw_users *users = copy_of(keeper, keeper->server->users);
    kw_str_clear(&change->reply);
    change->edit(change, &users, &context);
    if (change->reply.len && change->reply.data[0] == '-') {
        kw_users_unref(users);
        return NULL;
    }
    /* Said where there is no requirepass, nopass must not open the proxies that have one. */
    if (!context.requirepass[0]) users->default_user->by_requirepass |= users->default_user->nopass;
    return users;
}

/* Ends the first change. `error` replaces its reply; NULL: it stands. */
static void finish(struct kw_keeper *keeper, const char *error) {
    struct kw_users_change *change = keeper->changes;
    keeper->changes = change->next;
    if (error) {
        kw_str_clear(&change->reply);
        kw_str_resp_error(&change->reply, "%s", error);
    }
    change->done(change);
}

static void on_again(uv_timer_t *timer) {
    kw_keeper_refresh(timer->data);
}

static bool denies_all(const struct kw_keeper *keeper) {
    const struct kw_users *current = keeper->server->users;
    return current->state == KW_USERS_PROVISIONAL && !current->default_user->enabled;
}

/* Rejects all clients with LOADING until users are adopted. Returns false if that was already the case. */
static bool deny_all(struct kw_keeper *keeper) {
    if (denies_all(keeper)) return false;
    struct kw_acl_context context = context_of(keeper);
    struct kw_users *users = copy_of(keeper, keeper->server->users);
    users->state = KW_USERS_PROVISIONAL;
    kw_users_change_default(users, "off", &context);
    kw_users_publish(keeper->server, users);
    settle(keeper);
    return true;
}

static void go_on(struct kw_keeper *keeper) {
    if (keeper->busy || keeper->closed || !(keeper->stale || keeper->changes)) return;
    /* Adopting the users admits the clients, so it comes last. Without the families, keys would get the wrong names. */
    if (denies_all(keeper) && !keeper->changes && !kw_follow_is_loaded(keeper->server->follow)) {
        bool soon = kw_follow_has_leader(keeper->server->follow);
        uv_timer_start(&keeper->again, on_again, soon ? LOAD_POLL_MS : AGAIN_MS, 0);
        return;
    }
    keeper->busy = true;
    keeper->stale = false;
    kw_users_record_read(&keeper->record, keeper->server->follow);
}

void kw_keeper_refresh(struct kw_keeper *keeper) {
    /* A proxy that never read the lost metadata knows neither the users nor the key families. */
    if (keeper->configured && !keeper->closed && kw_follow_rejects_service(keeper->server->follow)) deny_all(keeper);
    keeper->stale = true;
    go_on(keeper);
}

void kw_keeper_change(struct kw_keeper *keeper, struct kw_users_change *change) {
    if (is_shared(keeper)) {
        struct kw_users_change **last = &keeper->changes;
        while (*last) last = &(*last)->next;
        change->next = NULL;
        *last = change;
        go_on(keeper);
        return;
    }
    struct kw_users *users = edited(keeper, change);
    if (users) kw_users_publish(keeper->server, users);
    change->done(change);
}

/* ---- the metadata service */

static void fail(struct kw_keeper *keeper, const char *error) {
    while (keeper->changes) finish(keeper, error);
    keeper->busy = false;
    keeper->no_record = false;
    if (keeper->closed) return;
    uv_timer_start(&keeper->again, on_again, AGAIN_MS, 0);
    kw_keeper_stop_waiting(keeper);
}

/* These are the service's. Takes the reference. */
static void adopt(struct kw_keeper *keeper, struct kw_users *users) {
    kw_users_unref(keeper->configured);
    keeper->configured = NULL;
    kw_users_publish(keeper->server, users);
    if (keeper->record.version) kw_users_mark_set(keeper->mark, !kw_users_default_is_plain(users));
    settle(keeper);
}

/* Takes the reference. */
static void write_users(struct kw_keeper *keeper, struct kw_users *users) {
    struct kw_str text = {0};
    keeper->written = users;
    kw_users_describe(users, KW_FORM_SHARED, &text);
    kw_users_record_write(&keeper->record, keeper->server->follow, &text);
    kw_str_deinit(&text);
}

static void on_written(struct kw_users_record *record, int err, const char *error) {
    struct kw_keeper *keeper = KW_CONTAINER_OF(record, struct kw_keeper, record);
    struct kw_users *users = keeper->written;
    bool seeded = keeper->seeding;
    keeper->written = NULL;
    if (!err) adopt(keeper, copy_of(keeper, users)); /* requirepass may have changed meanwhile */
    kw_users_unref(users);
    if (err != KW_ECONFLICT && !seeded) finish(keeper, error);
    if (err && err != KW_ECONFLICT && (seeded || keeper->closed)) {
        fail(keeper, error);
        return;
    }
    keeper->busy = false;
    keeper->stale |= err != 0;
    go_on(keeper);
}

static bool says_anything(const struct kw_users *users) {
    return users && (users->count > 1 || !kw_users_default_is_plain(users));
}

/* False: a newer version has written rules that this one does not know. */
static bool take_text(struct kw_keeper *keeper, const struct kw_arg *text) {
    struct kw_acl_context context = {.requirepass = keeper->settings->requirepass, .any_name = true, .shared = true};
    struct kw_str errors = {0};
    struct kw_users *users = kw_users_parse(text, "users", &context, &errors);
    if (users && says_anything(keeper->configured)) {
        kw_log(KW_LOG_NOTICE, "Using the ACL users from the metadata service instead of those in the configuration.");
    }
    if (users) {
        adopt(keeper, users);
    } else {
        kw_trouble(
            "users", 1,
            "Cannot parse the ACL users from the metadata service. This proxy keeps its current users. Details: %.200s",
            errors.data);
        keeper->record.version = 0;
    }
    kw_str_deinit(&errors);
    return users != NULL;
}

static void on_mark(void *ctx, bool marked);

/* Returns a reference to the users that a service without any should get from this proxy, or NULL. */
static struct kw_users *seed_users(struct kw_keeper *keeper) {
    if (!keeper->configured) return says_anything(keeper->server->users) ? kw_users_ref(keeper->server->users) : NULL;
    if (!says_anything(keeper->configured)) {
        adopt(keeper, copy_of(keeper, keeper->configured));
        return NULL;
    }
    return keeper->names_judged ? kw_users_ref(keeper->configured) : NULL; /* a mistake must not be shared */
}

/*
 * A service without users may have lost them. A running proxy then writes its own back. A starting proxy uses its
 * configuration only after the shards have confirmed that the default user had no rules.
 */
static void on_read(struct kw_users_record *record, const struct kw_arg *news, const char *error) {
    struct kw_keeper *keeper = KW_CONTAINER_OF(record, struct kw_keeper, record);
    struct kw_users *users = NULL;
    if (error || (news && !take_text(keeper, news))) {
        fail(keeper,
             error ? error : "ERR This proxy cannot parse the ACL users from the metadata service. Check its log.");
        return;
    }
    keeper->no_record = record->version == 0;
    if (keeper->configured && !keeper->unmarked) {
        kw_users_mark_read(keeper->mark, on_mark, keeper);
    } else if (keeper->no_record) {
        users = seed_users(keeper);
    }
    keeper->seeding = users != NULL;
    while (!users && keeper->changes) {
        users = edited(keeper, keeper->changes);
        if (!users) finish(keeper, NULL);
    }
    if (users) {
        write_users(keeper, users);
    } else {
        keeper->busy = false;
        go_on(keeper);
    }
}

/* ---- a start without it */

static void on_mark_without_record(struct kw_keeper *keeper, bool marked) {
    keeper->unmarked = !marked;
    uv_timer_start(&keeper->again, on_again, marked ? MARK_POLL_MS : 0, 0);
    if (!marked) return;
    deny_all(keeper);
    if (keeper->loss_logged) return;
    keeper->loss_logged = true;
    kw_log(KW_LOG_WARNING, "The metadata service has lost the ACL users that the shards expect. No clients are served. "
                           "See docs/operate/backup.md to restore the users or start over.");
}

static void on_mark(void *ctx, bool marked) {
    struct kw_keeper *keeper = ctx;
    if (!keeper->configured) return; /* the service was faster */
    if (keeper->no_record) {
        on_mark_without_record(keeper, marked);
    } else if (!marked) {
        struct kw_users *users = copy_of(keeper, keeper->server->users);
        users->state = KW_USERS_PROVISIONAL;
        kw_users_publish(keeper->server, users);
        settle(keeper);
    } else if (deny_all(keeper)) {
        kw_log(KW_LOG_WARNING, "Waiting for the ACL users from the metadata service. No clients are served until they "
                               "are loaded. Start the metadata nodes, or correct 'meta-nodes'.");
    }
}

void kw_keeper_stop_waiting(struct kw_keeper *keeper) {
    if (keeper->settled) kw_users_mark_read(keeper->mark, on_mark, keeper);
}

void kw_keeper_topology(struct kw_keeper *keeper, struct kw_topology *topology) {
    kw_users_mark_topology(keeper->mark, topology);
}

static struct kw_users *default_alone(const struct kw_keeper *keeper) {
    struct kw_users *users = copy_of(keeper, keeper->configured);
    for (size_t i = users->count; i-- > 0;) {
        const char *name = users->list[i]->name;
        if (!kw_user_is_default(users->list[i])) kw_users_remove(users, &(struct kw_arg){name, strlen(name)});
    }
    users->state = KW_USERS_UNCONFIRMED;
    return users;
}

/* ---- the configuration */

/* The digest becomes the user's own, as its passwords were: other proxies may have no requirepass to fall back on. */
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

void kw_keeper_requirepass(struct kw_keeper *keeper) {
    struct kw_acl_context context = context_of(keeper);
    struct kw_users *users = copy_of(keeper, keeper->server->users);
    bool shares = is_shared(keeper) && !keeper->configured && !users->default_user->by_requirepass;
    kw_users_change_default(users, "requirepass", &context);
    users->default_user->by_requirepass = !shares;
    kw_users_publish(keeper->server, users);
    if (!shares) return;
    struct kw_users_change *change = kw_malloc(sizeof(*change));
    *change = (struct kw_users_change){.edit = set_password, .done = on_password_shared};
    kw_keeper_change(keeper, change);
}

void kw_keeper_update_config(struct kw_keeper *keeper) {
    struct kw_str lines = {0};
    if (keeper->settings->aclfile[0] || keeper->server->users->state != KW_USERS_FINAL) return;
    kw_users_describe(keeper->server->users, KW_FORM_CONFIG, &lines);
    kw_config_table_replace(keeper->server->cfg, "user", lines.len ? lines.data : "");
    kw_str_deinit(&lines);
}

/* Own reference. NULL: what is wrong was printed. */
static struct kw_users *read_configured(const struct kw_keeper *keeper, bool any_name) {
    struct kw_acl_context context = context_of(keeper);
    struct kw_str errors = {0};
    context.any_name = any_name;
    struct kw_users *users = kw_users_configured(keeper->settings, &context, &errors);
    if (!users) fprintf(stderr, "keyway-proxy: %s\n", errors.data);
    kw_str_deinit(&errors);
    return users;
}

/* A misspelt -flushal must not pass for a command of a module. */
void kw_keeper_commands_learned(struct kw_keeper *keeper) {
    if (keeper->names_judged) return;
    struct kw_users *users = read_configured(keeper, false);
    if (!users) _exit(1);
    kw_users_unref(users);
    keeper->names_judged = true;
    if (keeper->configured) kw_keeper_refresh(keeper);
}

struct kw_keeper *kw_keeper_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                                void (*settled)(void *ctx), void *ctx) {
    struct kw_keeper *keeper = kw_malloc(sizeof(*keeper));
    *keeper = (struct kw_keeper){
        .server = server, .settings = settings, .record = {.read = on_read, .written = on_written}, .ctx = ctx};
    struct kw_acl_context context = context_of(keeper);
    struct kw_str errors = {0};
    struct kw_users *users = kw_users_configured(settings, &context, &errors);
    kw_str_deinit(&errors);
    keeper->names_judged = users != NULL;
    if (!users) users = read_configured(keeper, true);
    if (!users) {
        kw_free(keeper);
        return NULL;
    }
    keeper->mark = kw_users_mark_new(loop, settings);
    uv_timer_init(loop, &keeper->again);
    keeper->again.data = keeper;
    uv_mutex_init(&server->users_lock);
    if (is_shared(keeper)) {
        keeper->configured = users;
        keeper->settled = settled;
        users = default_alone(keeper);
        uv_timer_start(&keeper->again, on_again, 0, 0);
    }
    server->users = users;
    return keeper;
}

void kw_keeper_close(struct kw_keeper *keeper) {
    keeper->closed = true;
    kw_users_mark_free(keeper->mark);
    uv_close((uv_handle_t *)&keeper->again, NULL);
}

void kw_keeper_free(struct kw_keeper *keeper) {
    kw_users_unref(keeper->configured);
    kw_users_unref(keeper->server->users);
    uv_mutex_destroy(&keeper->server->users_lock);
    kw_free(keeper);
}
