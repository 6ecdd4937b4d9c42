/* The connections to the target of a job. Main thread. */
#pragma once

#include "cli/import/servers/link.h"
#include "cli/import/state/job.h"

/* These return a borrowed connection, or NULL after failing the job. The first one claims the database. */
redisContext *kw_import_target_link(struct kw_import_job *job, unsigned database);
redisContext *kw_import_target_control(struct kw_import_job *job);
/* These take a database that is open in `targets`. After failing the job, they return 0 and false. */
long long kw_import_target_count_keys(struct kw_import_job *job, unsigned database);
bool kw_import_target_check_empty(struct kw_import_job *job, unsigned database);
/* Closes all connections to the target. The `to` of all keys becomes invalid. */
void kw_import_target_disconnect(struct kw_import_job *job);

/* Like kw_import_link_reply(), on the key's `to`. */
redisReply *kw_import_target_reply(const struct kw_import_key *key);

/* Like kw_import_link_ask(). */
#define kw_import_target_ask(job, link, ...)   kw_import_link_ask(job, link, (job)->options->target, __VA_ARGS__)
#define kw_import_target_ask_control(job, ...) kw_import_target_ask(job, kw_import_target_control(job), __VA_ARGS__)
