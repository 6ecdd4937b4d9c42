/* Sets of keys in insertion order. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Adds a duplicate of `key`, unless the set has it. Returns the set's own key. */
struct kw_import_key *kw_import_set_add(struct kw_import_set *set, const struct kw_import_key *key);
struct kw_import_key *kw_import_set_find(const struct kw_import_set *set, const struct kw_import_key *key);
void kw_import_set_remove(struct kw_import_set *set, const struct kw_import_key *key);
void kw_import_set_clear(struct kw_import_set *set);
/* Removes up to KW_IMPORT_PAGE keys, which the caller frees. Returns their number. */
unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]);
/* Finds a key by the start of its `bytes`: the database and the name. Returns NULL if the set lacks it. */
struct kw_import_key *kw_import_set_find_id(const struct kw_import_set *set, const char *id, size_t len);
