/*
 * The user store. It loads ACL users from the configuration, the aclfile or the metadata service, applies changes one
 * at a time, and publishes each new set to the workers.
 *
 * With a metadata service, configured users only seed an empty service. Until the leader replies, named users cannot
 * log in, and neither can the default user if the shards show that it has stored rules (marker.h). If the service
 * has lost its users, a running proxy writes its own back, and a starting proxy rejects all clients.
 *
 * Call on the main thread.
 */
#pragma once

#include <uv.h>

#include "base/config/config.h"
#include "cluster/acl/users.h"

struct kw_user_store;
struct kw_server;
struct kw_settings;
struct kw_topology;
struct kw_worker;

/*
 * Loads the initial users before the workers start. Calls `on_ready` once, later, if kw_user_store_is_ready() becomes
 * true. The arguments are borrowed. Prints an error and returns NULL if the configuration is invalid.
 */
struct kw_user_store *kw_user_store_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                                        void (*on_ready)(void *ctx), void *ctx);
/* Close the store after the workers have stopped, and free it after the loop has exited. */
void kw_user_store_close(struct kw_user_store *store);
void kw_user_store_free(struct kw_user_store *store);

/* Returns true once it is known which clients may be served. Until then, no request may reach a node. */
bool kw_user_store_is_ready(const struct kw_user_store *store);

/* Rereads the users from the metadata service. */
void kw_user_store_refresh(struct kw_user_store *store);
/* Stops waiting for the metadata service and falls back to the marker on the shards. */
void kw_user_store_stop_waiting(struct kw_user_store *store);
void kw_user_store_set_topology(struct kw_user_store *store, struct kw_topology *topology);
/* Validates the configured rules against the nodes' command table. Exits if a rule names an unknown command. */
void kw_user_store_validate_commands(struct kw_user_store *store);
/* Applies a new requirepass or requirepass-also. As in Redis, the former replaces all of the default user's passwords.
 */
void kw_user_store_apply_requirepass(struct kw_user_store *store);
/* Does kw_config_runtime_set_many() for settings whose passwords the metadata service has stored already. */
int kw_user_store_set_config(struct kw_user_store *store, const struct kw_arg *argv, size_t argc,
                             struct kw_config_error *err);

/* Gives a worker's sessions the newest users, which may close some. Ignores `ctx`. Call on the worker's thread. */
void kw_user_store_update_worker(struct kw_worker *worker, void *ctx);

struct kw_users_change {
    struct kw_users_change *next;
    /*
     * Modifies or replaces `*users`, a copy of the current set, and writes `reply`. An error reply discards the change.
     * Called again after a write conflict with another proxy.
     */
    void (*edit)(struct kw_users_change *change, struct kw_users **users, const struct kw_acl_context *context);
    /*
     * Called once, possibly inline, when `reply` is final, the other proxies enforce the new set, and it is in the
     * mailboxes of this one's workers.
     */
    void (*done)(struct kw_users_change *change);
    struct kw_str reply;      /* owned */
    uint64_t version, due_ms; /* for enforcement.c */
};

/* Queues a change. `change` is borrowed until its `done` callback runs. */
void kw_user_store_change(struct kw_user_store *store, struct kw_users_change *change);

/*
 * Describes the users for the next process of a hot restart: as configured at startup, and as they are now. Returns
 * false if the metadata service stores them.
 */
bool kw_user_store_describe(const struct kw_user_store *store, struct kw_str *configured, struct kw_str *current);
/*
 * Adopts the previous process's `current` users, unless the configured users have changed since it started. Returns
 * false after printing an error.
 */
bool kw_user_store_inherit(struct kw_user_store *store, const struct kw_arg *configured, const struct kw_arg *current);

/* Updates the `user` directive to match the current users, before CONFIG REWRITE. */
void kw_user_store_update_config(struct kw_user_store *store);

/* Reads an aclfile. Returns a new reference, or NULL with the reason in `errors`, which never contains a password. */
struct kw_users *kw_user_store_load_file(const char *aclfile, const struct kw_acl_context *context,
                                         struct kw_str *errors);
/* Replaces the file atomically. Returns false and logs the reason on failure. Both functions block on disk I/O. */
bool kw_user_store_save_file(const char *aclfile, const struct kw_users *users);

/* Validates the configured users. Returns false after printing an error. Warns about names that only nodes can confirm.
 */
bool kw_user_store_check(const struct kw_settings *settings);
