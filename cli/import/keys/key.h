/* A key of a source, with the name of its copy. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/*
 * Returns a key that the caller frees, or NULL if it is not part of the job or the job has failed. For an outdated
 * name, the key has the current one, and the source of that.
 */
struct kw_import_key *kw_import_key_new(struct kw_import_source *source, unsigned database, struct kw_arg name);
/* Like kw_import_key_new, for the original of a key on the target. */
struct kw_import_key *kw_import_key_of_copy(struct kw_import_job *job, unsigned database, struct kw_arg copy);
/* Returns a key with the same names and connections, without the state of its copy or comparison. */
struct kw_import_key *kw_import_key_duplicate(const struct kw_import_key *from);
void kw_import_key_free(struct kw_import_key *key); /* NULL is allowed */

static inline bool kw_import_key_is(const struct kw_import_key *key, struct kw_arg name) {
    return kw_arg_same((struct kw_arg){key->name, key->len}, name);
}

/* Formats the key's name for a message. Returns `out`. */
const char *kw_import_key_format(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]);
