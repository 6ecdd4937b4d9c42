/* Detects that the target's address leads to another deployment. Main thread. */
#pragma once

#include "cli/import/state/job.h"

enum kw_import_identity { KW_IMPORT_SAME_TARGET, KW_IMPORT_OTHER_TARGET, KW_IMPORT_UNKNOWN_TARGET };

/* Returns the INFO command whose reply describes every primary of the target. */
const char *kw_import_identity_command(const struct kw_import_job *job);
/* Compares that reply with the previous ones. For another target, it replaces the job's error. */
enum kw_import_identity kw_import_identity_check(struct kw_import_job *job, const char *info);
/* Sends the command on a new connection, and does the same. */
enum kw_import_identity kw_import_identity_query(struct kw_import_job *job, redisContext *link);
