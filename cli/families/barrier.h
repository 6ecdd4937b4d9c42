/*
 * Coordinates the phases of a key family change instead of a proxy (raft/commands/families.c), so that the caller can
 * work while no client is using database 0. If this process stalls or dies, the metadata leader cancels the change
 * after five seconds. Main thread.
 */
#ifndef KW_CLI_FAMILIES_BARRIER_H
#define KW_CLI_FAMILIES_BARRIER_H

#include <stdbool.h>
#include <stdint.h>

#include "cli/lib/meta_link.h"
#include "cluster/keyspace/family.h"

enum { KW_CLI_VERSION_SIZE = 24 };

struct kw_cli_barrier {
    struct kw_cli_meta_link *meta;     /* borrowed */
    const char *lines;                 /* borrowed; the families that the proxies prepare for */
    bool ignores_expired;              /* a phase succeeds despite `has_expired` */
    bool has_expired;                  /* a proxy has expired, and may still use the active families */
    char version[KW_CLI_VERSION_SIZE]; /* of the change record; "" if there is none */
    char error[640];                   /* why the last phase failed, as a clause */
};

/* Returns true once every proxy has responded. Clients are not paused. */
bool kw_cli_barrier_watch(struct kw_cli_barrier *barrier);

/*
 * Returns true once every proxy has paused its clients' commands on database 0, and their writes have completed.
 * Gives up at `deadline_ms` (kw_clock_ms). Call it within five seconds of kw_cli_barrier_watch.
 */
bool kw_cli_barrier_hold(struct kw_cli_barrier *barrier, uint64_t deadline_ms);

/* Cancels the change, unless it has been committed, and lets the clients continue. Call it after a failure too. */
void kw_cli_barrier_release(struct kw_cli_barrier *barrier);

#endif
