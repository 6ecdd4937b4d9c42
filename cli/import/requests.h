/* The operator's requests. A process has one running job at a time. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/*
 * If the same job is running in another process, passes a verification or cutover to it, or refuses to start a second
 * copy. Returns false if the caller must run the command itself.
 */
bool kw_import_requests_delegate(const struct kw_import_options *options, int *exit_code);
/* Sets the job's first `request` from its options, and listens for later ones. */
void kw_import_requests_open(struct kw_import_job *job);
void kw_import_requests_close(void);
/* Updates the job's `request` from the terminal and from other processes. Returns true if there is a new one. */
bool kw_import_requests_poll(struct kw_import_job *job);
/* Tells the operator how to cut over. */
void kw_import_requests_prompt(struct kw_import_job *job);
/* If another process made the request, sends it what `report` prints and returns, and clears the request. */
void kw_import_requests_respond(struct kw_import_job *job, int (*report)(const struct kw_import_job *job, bool json));
/* Waits until the operator types `word`. Returns false after Ctrl-C, or without a terminal. */
bool kw_import_requests_await_word(const char *word);
