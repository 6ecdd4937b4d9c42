/*
 * Runs a command in its own process group, and stops that group by a deadline. A separate watchdog process enforces the
 * deadline, so it also holds while keyway-cli is blocked, stopped or killed. A process runs one job. Main thread.
 */
#pragma once

#include "base/base.h"

/* Exit statuses for a command that cannot be started, as in a shell. */
enum { KW_CLI_WATCHDOG_NOT_EXECUTABLE = 126, KW_CLI_WATCHDOG_NOT_FOUND = 127 };

/* Returns the clock of the deadlines, in milliseconds. It is monotonic, and advances while the host is suspended. */
uint64_t kw_cli_watchdog_now_ms(void);

/*
 * Starts `argv`, searching PATH, and forwards termination signals to it from now on. Its group gets SIGTERM `grace_ms`
 * before the deadline, and SIGKILL at the deadline. Returns false with errno set if no process could be created.
 */
bool kw_cli_watchdog_start_job(char *const argv[], uint64_t deadline_ms, unsigned grace_ms);

/* Postpones the deadline. It has no effect once the group has received SIGTERM. */
void kw_cli_watchdog_extend(uint64_t deadline_ms);

/* Advances the deadline to the end of a grace period that starts now. */
void kw_cli_watchdog_stop_job(void);

/* Returns true if the deadline interrupted the command. Valid once the job has ended. */
bool kw_cli_watchdog_has_fired(void);

/*
 * Waits until the job has ended or the clock reaches `until_ms`. Processes that outlive the command are stopped.
 * Returns true once the whole group is gone, and sets *status to the command's exit status, or to 128 plus its fatal
 * signal.
 */
bool kw_cli_watchdog_wait_job(uint64_t until_ms, int *status);
