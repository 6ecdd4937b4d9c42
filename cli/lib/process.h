/*
 * Watches and signals processes. A process is identified by PID and start time, in case of PID reuse. Main thread.
 */
#pragma once

#include <sys/types.h>

#include "base/base.h"

struct kw_process {
    pid_t pid;      /* 0 if never started, or known to have exited */
    uint64_t start; /* clock ticks since boot, field 22 of /proc/PID/stat */
};

/* Sets `process` to the one that has this PID now. Returns false if there is none. */
bool kw_process_identify(struct kw_process *process, pid_t pid);

/*
 * Returns true if the process is running and not a zombie. Reaps it if it is our child. Waits up to 5 seconds for a
 * process that is exiting.
 */
bool kw_process_alive(const struct kw_process *process);

/* Sets `process` to the one in `pidfile`, provided that it runs the program `name` in the directory `cwd`. */
void kw_process_follow_pidfile(struct kw_process *process, const char *pidfile, const char *name, const char *cwd);

/* Sends `sig` to the process. Returns false if it has exited. */
bool kw_process_signal(const struct kw_process *process, int sig);

/* Waits for the process to exit. Returns false if it is still running at `deadline_ms` (kw_clock_ms). */
bool kw_process_wait_gone(const struct kw_process *process, uint64_t deadline_ms);

/* Sleeps between polls. A signal ends the sleep early. */
void kw_process_pause_ms(unsigned ms);
