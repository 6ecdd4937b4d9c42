/* A blocking connection to a source or to the target. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Returns a connection that has selected `database`, which the caller frees, or NULL after failing the job. */
redisContext *kw_import_link_open(struct kw_import_job *job, const char *address, const struct kw_cli_login *login,
                                  unsigned database);

/* Waits until `link` is readable, and shows that if it takes long. Returns false after failing the job. */
bool kw_import_link_wait(struct kw_import_job *job, redisContext *link, const char *address);

/* Returns the next reply, which the caller frees, or NULL after failing the job. */
redisReply *kw_import_link_reply(struct kw_import_job *job, redisContext *link, const char *address);

/*
 * Runs a command in the format of hiredis, and repeats it while a lock or an outage rejects it. `link` may be NULL, and
 * has no replies pending. The reply belongs to the job, and is valid until its next command.
 */
const redisReply *kw_import_link_ask(struct kw_import_job *job, redisContext *link, const char *address,
                                     const char *format, ...);
/* Takes that reply from the job, so that it outlives the next command. The caller frees it. */
redisReply *kw_import_link_keep(struct kw_import_job *job, const redisReply *reply);

/* Returns true for an error that a retry can fix, such as one caused by a failover, slot migration or slow script. */
bool kw_import_link_error_is_transient(const char *error);
