/*
 * A blocking client of the metadata service. It follows NOTLEADER redirects, waits while there is no leader, and
 * retries idempotent commands, all within one timeout per call. If only proxies are known, it asks one for the
 * metadata nodes, or sends its commands through the proxy. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "base/tls/expiry.h"
#include "cli/connect/target.h"

struct kw_cli_meta_link {
    struct kw_cli_target target;
    unsigned limit_ms;                /* for each call, including its retries; the caller may change it */
    unsigned block_ms;                /* extra time for a reply, which the caller sets around a blocking command */
    bool is_patient;                  /* once a leader has responded, calls wait up to a minute for an outage to end */
    int code;                         /* of the last call that returned NULL */
    char error[512];                  /* of that call */
    char node[KW_SEED_HOST_MAX + 16]; /* "host:port" of the node that was tried last */

    bool relayed; /* commands go through a proxy, with the permissions of its user */
    bool absent;  /* the proxy has reported that it has no metadata service */

    /* Private. */
    bool has_met_leader;           /* a call that needs the leader has succeeded */
    bool searched;                 /* the search for a direct connection is over */
    char direct_error[384];        /* why it failed */
    redisReply *reply;             /* owned; of the last call, or NULL */
    struct kw_meta_client *client; /* owned; NULL until it is needed */
    unsigned first;                /* index of the node to try first */
    bool connected, all_failed;    /* as the client has reported */
};

enum kw_cli_meta_mode {
    KW_CLI_META_ANY,    /* sent to any node, which may serve a read from its local state; may run twice */
    KW_CLI_META_LEADER, /* a linearizable read, sent as KEYWAY LINEAR */
    KW_CLI_META_WRITE,  /* a write with a request ID, which makes retries idempotent */
    KW_CLI_META_PLAIN,  /* sent without the KEYWAY prefix; may run twice */
    KW_CLI_META_ONCE,   /* a write without an ID; never resent if its outcome is unknown */
};

/* Finds the metadata nodes, but does not connect yet. Returns NULL after reporting an error. */
struct kw_cli_meta_link *kw_cli_meta_open(const struct kw_cli_target_options *options, unsigned limit_ms);
void kw_cli_meta_close(struct kw_cli_meta_link *link); /* NULL is allowed */

/*
 * Sends KEYWAY (except with KW_CLI_META_PLAIN) and the arguments up to NULL. Returns the reply, which is never an
 * error. It belongs to the link, and is valid until the next call returns. Otherwise returns NULL and sets `error` and
 * `code`: KW_EUNREACHABLE, KW_ENOTLEADER (no leader), KW_EINDOUBT (outcome unknown), KW_EINVALID (authentication
 * failed), KW_EUNKNOWN, KW_ECONFLICT or KW_EPROTOCOL (rejected).
 */
const redisReply *kw_cli_meta_call(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, ...);

/* Like kw_cli_meta_call, for `count` binary-safe arguments. `lens` is NULL for C strings. */
const redisReply *kw_cli_meta_call_argv(struct kw_cli_meta_link *link, enum kw_cli_meta_mode mode, const char **argv,
                                        const size_t *lens, size_t count);

/* Takes the result of the last call from the link, so that it outlives the next call. The caller frees it. */
redisReply *kw_cli_meta_keep(struct kw_cli_meta_link *link, const redisReply *reply);

/*
 * Makes sure that commands go directly to the metadata nodes. Call it before the first step of a change that a proxy
 * cannot relay in full. Returns false after reporting an error for `command`.
 */
bool kw_cli_meta_require_direct(struct kw_cli_meta_link *link, const char *command);

/* Reports why the last call failed, as a failure of `command`. Returns KW_EXIT_FAILED. */
int kw_cli_meta_failed(const struct kw_cli_meta_link *link, const char *command);

/* Sends KEYWAY `subcommand` to the leader. Returns the reply, or NULL after kw_cli_meta_failed. */
const redisReply *kw_cli_meta_query(struct kw_cli_meta_link *link, const char *subcommand, const char *command);

/* The status of one metadata node, as it reports it. */
struct kw_cli_meta_view {
    bool reachable;   /* if false, only `error` is set */
    bool denied;      /* not `reachable`, although it runs: it needs another secret */
    bool attached;    /* a cluster is attached */
    bool impaired;    /* it reports a problem that may prevent a failover */
    char role[16];    /* leader, follower or candidate */
    long long leader; /* ID, or 0 if there is none */
    long long term, applied_index;
    uint64_t members; /* bit N is set if ID N is a member, for IDs below 64 */
    struct kw_tls_expiry certificates;
    char error[128];
};

/* Reads the expiry times from a reply to KEYWAY STATUS, or a row of KEYWAY PROXIES. Missing ones are 0. */
struct kw_tls_expiry kw_cli_meta_certificate_expiry(const redisReply *map);

/* Queries the node at `address` on a new connection. Each step waits for at most one second. */
void kw_cli_meta_view_read(struct kw_cli_meta_view *view, const char *address, const char *secret);
