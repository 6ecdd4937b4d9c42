/*
 * The keeper of the users. It reads them from the configuration, the aclfile or the metadata service, carries out
 * changes one after the other, and gives each new set to the workers (publish.c).
 *
 * With a metadata service, users in the configuration are only what an empty service begins with. Until its leader has
 * answered, no named user can log in, nor can the default user where the shards say that it has rules there (mark.h).
 * If the service has lost its users, a running proxy writes its own back, and a starting proxy serves nobody.
 *
 * Main thread.
 */
#ifndef KW_PROXY_ACL_USER_STORE_H
#define KW_PROXY_ACL_USER_STORE_H

#include <stdbool.h>
#include <uv.h>

#include "base/config/config.h"
#include "cluster/acl/users.h"

struct kw_keeper;
struct kw_server;
struct kw_settings;
struct kw_topology;

/*
 * Makes the first set, before there are workers. `settled` runs once, later, if kw_keeper_is_settled() becomes true.
 * The arguments are borrowed. NULL: the configuration is wrong, and that was printed.
 */
struct kw_keeper *kw_keeper_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                                void (*settled)(void *ctx), void *ctx);
/* Close it when the workers have ended, and free it when the loop has. */
void kw_keeper_close(struct kw_keeper *keeper);
void kw_keeper_free(struct kw_keeper *keeper);

/* Whether it is known who may be served. Until then no request may reach a node. */
bool kw_keeper_is_settled(const struct kw_keeper *keeper);

/* The users in the metadata service may have changed. */
void kw_keeper_refresh(struct kw_keeper *keeper);
/* The service is waited for no longer. */
void kw_keeper_stop_waiting(struct kw_keeper *keeper);
/* There is a new topology. */
void kw_keeper_topology(struct kw_keeper *keeper, struct kw_topology *topology);
/* The commands of a node are known now. The process ends if the configuration has rules for others. */
void kw_keeper_commands_learned(struct kw_keeper *keeper);
/* requirepass has changed. As in Redis it replaces all passwords of the default user. */
void kw_keeper_requirepass(struct kw_keeper *keeper);

struct kw_users_change {
    struct kw_users_change *next;
    /*
     * Changes or replaces `*users`, a copy of those in force, and writes `reply`. After an error reply nothing is
     * changed. It is called again when another proxy was faster.
     */
    void (*edit)(struct kw_users_change *change, struct kw_users **users, const struct kw_acl_context *context);
    /* `reply` is final, and the new set is in the workers' mailboxes. Called once, perhaps inline. */
    void (*done)(struct kw_users_change *change);
    struct kw_str reply; /* own */
};

/* `change` is borrowed until it is done. */
void kw_keeper_change(struct kw_keeper *keeper, struct kw_users_change *change);

/* Has the directive `user` say what is in force, before CONFIG REWRITE. */
void kw_keeper_update_config(struct kw_keeper *keeper);

/*
 * publish.c: sends the users to all workers, and takes the reference. As in Redis, a client is closed if its user is
 * gone or has lost a channel that the client is subscribed to.
 */
void kw_users_publish(struct kw_server *server, struct kw_users *users);

#endif
