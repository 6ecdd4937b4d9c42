/*
 * A blocking connection to the leader of the metadata service. It follows
 * NOTLEADER from node to node, waits while there is no leader, and repeats
 * commands that may run twice, all within one time limit for each call. Main
 * thread.
 */
#ifndef KW_CLI_LIB_META_LINK_H
#define KW_CLI_LIB_META_LINK_H

#include <hiredis/hiredis.h>
#include <stddef.h>

#include "cli/lib/meta_target.h"

struct kw_cli_meta_link {
    struct kw_cli_meta_target target;
    unsigned limit_ms;                /* for each call, including its retries; the caller may change it */
    int code;                         /* of the last call that returned NULL */
    char error[512];                  /* of that call */
    char node[KW_SEED_HOST_MAX + 16]; /* "host:port" of the node that was tried last */

    /* Private. */
    redisContext *context; /* own; NULL: not connected */
    struct kw_seed hint;   /* the leader, as a node named it; port 0: none */
    unsigned next;         /* of the list, to be tried next */
};

enum kw_cli_meta_mode {
    KW_CLI_META_ANY,    /* a read that any node may answer from its own state */
    KW_CLI_META_LEADER, /* a read that only the leader answers: sent as KEYWAY LINEAR */
    KW_CLI_META_WRITE,  /* a write under a request id: repeated, and done once all the same */
    KW_CLI_META_PLAIN,  /* the words as they are, without KEYWAY; they may run twice */
    KW_CLI_META_ONCE,   /* a write that knows no id: never sent again once its outcome is unknown */
};

/* Finds the metadata nodes, but does not connect yet. Returns NULL after reporting an error. */
struct kw_cli_meta_link *kw_cli_meta_open(const struct kw_cli_meta_options *options, unsigned limit_ms);
void kw_cli_meta_close(struct kw_cli_meta_link *link); /* NULL is allowed */

/*
 * KEYWAY (not for KW_CLI_META_PLAIN) and the words up to NULL. Returns the reply, never an error reply, which the
 * caller frees; NULL with `code` and `error` set when there is none: KW_EUNREACHABLE (no node answers),
 * KW_ENOTLEADER (none is the leader), KW_EINDOUBT (sent, outcome unknown), KW_EINVALID (not let in), KW_EUNKNOWN,
 * KW_ECONFLICT, KW_EPROTOCOL (refused).
 */
redisReply *kw_cli_meta_ask(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, ...);

/* The same for `count` words of any bytes. `lens` is NULL for C strings. */
redisReply *kw_cli_meta_ask_words(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, const char **words,
                                  const size_t *lens, size_t count);

/* Reports why the last call failed, as a failure of the command `what`. Returns KW_EXIT_FAILED. */
int kw_cli_meta_failed(const struct kw_cli_meta_link *link, const char *what);

/* Sends KEYWAY `subcommand` to the leader. Returns the reply, or NULL after kw_cli_meta_failed. */
redisReply *kw_cli_meta_query(struct kw_cli_meta_link *link, const char *subcommand, const char *what);

/* The status of one metadata node, as it reports it. */
struct kw_cli_meta_view {
    bool answers;     /* if false, only `error` is set */
    bool attached;    /* a cluster is attached */
    bool impaired;    /* it reports a problem that may prevent a failover */
    char role[16];    /* leader, follower or candidate */
    long long leader; /* ID, or 0 if there is none */
    long long term, applied_index;
    char error[128];
};

/* Queries the node at `address` on a new connection. Each step waits for at most one second. */
void kw_cli_meta_view_read(struct kw_cli_meta_view *view, const char *address, const char *secret);

#endif
