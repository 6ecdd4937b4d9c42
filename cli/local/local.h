/*
 * `keyway-cli local`: a whole cluster on this machine, in one folder. Its
 * parts: the Redis nodes, forming one cluster of them, the metadata nodes, the
 * proxy, and the three commands. Every function reports its errors on standard
 * error before it returns non-zero. Main thread.
 */
#ifndef KW_CLI_LOCAL_LOCAL_H
#define KW_CLI_LOCAL_LOCAL_H

#include <limits.h>
#include <stdbool.h>
#include <stdint.h>

#include "cli/lib/local_state.h"

/* The default ports, used where they are free. */
enum { KW_CLI_LOCAL_PROXY_PORT = 7379, KW_CLI_LOCAL_META_PORT = 7380 };

/* The command line; the flags tell given options from defaults. */
struct kw_cli_local_options {
    const char *dir;    /* borrowed from argv; shorter than PATH_MAX */
    const char *server; /* borrowed from argv; NULL: the default, or what the folder was made with */
    unsigned shards;
    unsigned replicas;
    unsigned meta; /* metadata nodes */
    unsigned port; /* 0: any free one */
    unsigned timeout_s;
    bool shards_given;
    bool replicas_given;
    bool meta_given;
    bool port_given;
    bool no_module;
    bool wipe;
};

/* The three commands; each returns an enum kw_exit. */
int kw_cli_local_up(const struct kw_cli_local_options *options);
int kw_cli_local_down(const struct kw_cli_local_options *options);
int kw_cli_local_status(const char *dir, bool json);

/* ---- local/plan.c: what an `up` is going to run ---- */

/* Loads the folder's state and checks the options against it, or makes a new one. Returns 0 or an error. */
int kw_cli_local_plan(struct kw_cli_local_state *state, const struct kw_cli_local_options *options);

/* ---- local/nodes.c ---- */

/*
 * Starts every node that does not run, recording each in the state file
 * before it may exec. *started is how many. Returns 0 or an error.
 */
int kw_cli_local_nodes_start(struct kw_cli_local_state *state, unsigned *started);

/* Waits until every node answers and has loaded its data. Returns 0, KW_ETIMEOUT, or KW_ECLOSED when one died. */
int kw_cli_local_nodes_wait(const struct kw_cli_local_state *state, uint64_t deadline_ms);

/* Removes the nodes' folders with all data. Returns 0 or KW_EIO with errno set. */
int kw_cli_local_nodes_remove(const struct kw_cli_local_state *state);

/* How many of the nodes run now. */
unsigned kw_cli_local_nodes_alive(const struct kw_cli_local_state *state);

/* ---- bootstrap.c ---- */

/*
 * Makes one cluster of the nodes: slots, meetings, replicas. Safe to run
 * again after an interrupted run. Sets and records state->formed.
 */
int kw_cli_local_form(struct kw_cli_local_state *state, uint64_t deadline_ms);

/* Waits until every node says that the cluster is whole and every replica follows. Returns 0, KW_ETIMEOUT, KW_ECLOSED.
 */
int kw_cli_local_converge(const struct kw_cli_local_state *state, uint64_t deadline_ms);

/* ---- local/meta.c, local/attach.c: without metadata nodes these do nothing ---- */

/* Checks, before a start, the program, the ports, and that a majority still has its data. */
int kw_cli_local_metas_check(const struct kw_cli_local_state *state);

/* As kw_cli_local_nodes_start, for the metadata nodes; makes their secret the first time. */
int kw_cli_local_metas_start(struct kw_cli_local_state *state, unsigned *started);

/* Waits until they have a leader that all of them follow. Sets and records state->meta_formed. */
int kw_cli_local_metas_wait(struct kw_cli_local_state *state, uint64_t deadline_ms);

int kw_cli_local_metas_remove(const struct kw_cli_local_state *state);
unsigned kw_cli_local_metas_alive(const struct kw_cli_local_state *state);

/* Gives them the cluster's map, unless they have one. Waits until it is there. */
int kw_cli_local_attach(const struct kw_cli_local_state *state, uint64_t deadline_ms);

/* Waits until the proxy has registered with them at `since_ms` (kw_clock_ms) or later. */
int kw_cli_local_registered(const struct kw_cli_local_state *state, uint64_t since_ms, uint64_t deadline_ms);

/* ---- proxy.c ---- */

/* Starts the proxy, recording it before it may exec. */
int kw_cli_local_proxy_start(struct kw_cli_local_state *state);

/* Waits until a read and a write through the proxy reach every primary; leaves no key behind. */
int kw_cli_local_proxy_wait(const struct kw_cli_local_state *state, uint64_t deadline_ms);

/* Waits until the proxy accepts cross-slot writes. Returns 0 at once if this cluster is not set up for them. */
int kw_cli_local_proxy_wait_cross_slot(const struct kw_cli_local_state *state, uint64_t deadline_ms);

/* ---- local/run.c ---- */

/* Saves the state; reports where it cannot. */
int kw_cli_local_record(const struct kw_cli_local_state *state);

/* Like kw_cli_local_state_load, but reports every error except KW_EUNKNOWN. */
int kw_cli_local_load(struct kw_cli_local_state *state);

/* Like kw_cli_local_lock, but reports errors. `verb` completes "Cannot ... DIR". */
int kw_cli_local_acquire(const char *dir, const char *verb);

/* The path of another program of Keyway, in the folder of this one. Returns 0 or KW_EUNKNOWN. */
int kw_cli_local_program(const char *name, char path[PATH_MAX]);

/* Finds keyway.so next to this program or in its installation's library directory. Otherwise, warns and clears `path`.
 */
void kw_cli_local_find_module(char path[PATH_MAX]);

/*
 * Starts argv[0] in `cwd`, both outputs to `log_path`, recorded in `process`, which is part of `state`, before it may
 * exec.
 */
int kw_cli_local_run(struct kw_cli_local_state *state, struct kw_process *process, char *const argv[], const char *cwd,
                     const char *log_path);

/* Puts a file of mode 0600 in place in one step. Returns 0 or KW_EIO. */
int kw_cli_local_private_write(const char *path, const char *text, size_t len);

/* Whether both ports of `what` ("node") can be taken. Returns 0 or KW_ELIMIT. */
int kw_cli_local_ports_check(uint16_t port, uint16_t other, const char *what);

/* Removes a folder and all in it, if it is there. Not reported: KW_EIO with errno set. */
int kw_cli_local_tree_remove(const char *path);

/* Sends SIGTERM to all that runs, later SIGKILL, and waits. *stopped and *killed are counts. Returns 0 or KW_ETIMEOUT,
 * which is not reported. */
int kw_cli_local_stop_all(const struct kw_cli_local_state *state, unsigned *stopped, unsigned *killed);

#endif
