/* Copies and compares function libraries. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Loads the sources' function libraries on the target if they have changed, and deletes those that they have lost. */
void kw_import_functions_copy(struct kw_import_job *job);
/* Appends the name of a library that has other code on the target or, with `or_missing`, is missing. True if found. */
bool kw_import_functions_find_different(struct kw_import_job *job, bool or_missing, struct kw_str *name);
