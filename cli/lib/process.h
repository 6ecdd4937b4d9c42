/*
 * Starts and stops child processes. A process is identified by PID and start time, in case of PID reuse. Main thread.
 */
#ifndef KW_CLI_LIB_PROCESS_H
#define KW_CLI_LIB_PROCESS_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

struct kw_process {
    pid_t pid;      /* 0 if never started, or known to have exited */
    uint64_t start; /* clock ticks since boot, field 22 of /proc/PID/stat */
};

/* A child between fork and exec. It waits for kw_process_release, and exits if its parent exits first. */
struct kw_process_pending {
    struct kw_process process;
    int go_fd;    /* owned; a byte written here lets the child exec */
    int error_fd; /* owned; yields the child's errno if exec fails, or end of file */
};

/*
 * Forks a child that runs argv[0] in `cwd` once released, so the caller can record its PID first. The child has its own
 * session, reads /dev/null, appends its output to `log_path`, and inherits no other descriptors. Returns 0, or KW_EIO
 * with errno set. On success, the caller must release or abandon the child.
 */
int kw_process_prepare(struct kw_process_pending *pending, char *const argv[], const char *cwd, const char *log_path);

/* Lets the child exec. Returns 0, or KW_EIO with the child's errno. Closes `pending` either way. */
int kw_process_release(struct kw_process_pending *pending);

/* Makes the child exit without running anything. Closes `pending`. */
void kw_process_abandon(struct kw_process_pending *pending);

/*
 * Returns true if the process is running and not a zombie. Reaps it if it is our child. Waits up to 5 seconds for a
 * process that is exiting.
 */
bool kw_process_alive(const struct kw_process *process);

/* Sets `process` to the one in `pidfile`, provided that it runs the program `name` in the directory `cwd`. */
void kw_process_follow_pidfile(struct kw_process *process, const char *pidfile, const char *name, const char *cwd);

/* Sends `sig` to the process. Returns false if it has exited. */
bool kw_process_signal(const struct kw_process *process, int sig);

/* Waits up to `timeout_ms` for all `count` processes to exit. Returns 0 or KW_ETIMEOUT. */
int kw_process_wait_gone(const struct kw_process *processes, unsigned count, uint64_t timeout_ms);

/* Sleeps between polls. A signal ends the sleep early. */
void kw_process_pause_ms(unsigned ms);

#endif
