/* Moves keys between the job's `tracked` set and the sources' queues, and renames them when the mapping changes. */
#include "cli/import/keys/tracking.h"

#include <stdio.h>

#include "base/alloc.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/set.h"

/* Bounds the memory for tracking. A small key costs little to copy again when it next changes. */
enum { SMALL_TRACKED_MAX = 250000, SMALL_BYTES = 4096 };

/* ---- Queued and tracked keys */

void kw_import_tracking_queue(const struct kw_import_key *key, bool is_late) {
    struct kw_import_set *changed = &key->source->changed;
    const struct kw_import_key *queued = kw_import_set_find(changed, key);
    is_late = is_late && (queued == NULL || queued->is_late);
    kw_import_set_add(changed, key)->is_late = is_late;
}

void kw_import_tracking_invalidate(const struct kw_import_key *key, bool is_late) {
    kw_import_tracking_queue(key, is_late);
    kw_import_set_remove(&key->source->job->tracked, key);
}

void kw_import_tracking_queue_postponed(struct kw_import_job *job) {
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        for (const struct kw_import_key *key = source->postponed.first; key != NULL; key = key->next)
            kw_import_tracking_invalidate(key, key->is_late);
        kw_import_set_clear(&source->postponed);
    }
}

struct kw_import_key *kw_import_tracking_start(const struct kw_import_key *key) {
    struct kw_import_job *job = key->source->job;
    if (job->tracked.table.count >= job->tracked_kept + SMALL_TRACKED_MAX) {
        for (struct kw_import_key *each = job->tracked.first, *next; each != NULL; each = next) {
            next = each->next;
            if (each->state == KW_IMPORT_EXACT && each->size < SMALL_BYTES) kw_import_set_remove(&job->tracked, each);
        }
        job->tracked_kept = job->tracked.table.count;
    }
    kw_import_set_remove(&job->tracked, key);
    return kw_import_set_add(&job->tracked, key);
}

struct kw_import_key *kw_import_tracking_find_name(struct kw_import_source *source, unsigned database,
                                                   struct kw_arg name) {
    struct kw_str *id = &source->job->scratch;
    kw_str_set(id, &(char){(char)database}, 1);
    kw_str_append(id, name.data, name.len);
    struct kw_import_key *key = kw_import_set_find_id(&source->job->tracked, id->data, id->len);
    return key != NULL && key->source == source && key->database == database ? key : NULL;
}

void kw_import_tracking_clear_source(struct kw_import_source *source) {
    kw_import_set_clear(&source->changed);
    kw_import_set_clear(&source->rejected);
    kw_import_set_clear(&source->postponed);
    kw_import_set_clear(&source->suspects);
    kw_import_set_clear(&source->busy);
    kw_import_set_clear(&source->unreplicated);
}

/* ---- Changes of the mapping */

/* A key whose name has changed is queued under the new one. A rejected key stays rejected until it has been copied. */
static void remap_set(struct kw_import_set *set) {
    for (struct kw_import_key *key = set->first, *next; key != NULL; key = next) {
        struct kw_arg name = {key->name, key->len};
        struct kw_import_key *renamed = kw_import_key_new(key->source, key->database, name);
        next = key->next;
        if (renamed != NULL && !kw_import_key_is(renamed, name)) {
            kw_import_tracking_queue(renamed, key->is_late);
            if (set == &key->source->rejected) {
                struct kw_import_key *rejected = kw_import_set_add(&renamed->source->rejected, renamed);
                if (rejected->reason == NULL) rejected->reason = kw_strdup(key->reason);
            }
            if (set == &key->source->suspects || set == &key->source->busy)
                kw_import_set_add(set == &key->source->busy ? &renamed->source->busy : &renamed->source->suspects,
                                  renamed)
                    ->mismatch = key->mismatch;
            kw_import_set_remove(set, key);
        }
        kw_import_key_free(renamed);
    }
}

void kw_import_tracking_remap(struct kw_import_job *job, unsigned long long mapping) {
    KW_ASSERT(job->pipeline.count == 0);
    if (mapping != job->mapping) {
        job->mapping = mapping;
        kw_import_job_rescan(job, "a key family has been set or deleted");
        return;
    }
    remap_set(&job->tracked);
    for (unsigned i = 0; i < job->count; i++) {
        remap_set(&job->sources[i].changed);
        remap_set(&job->sources[i].rejected);
        remap_set(&job->sources[i].postponed);
        remap_set(&job->sources[i].suspects);
        remap_set(&job->sources[i].busy);
        remap_set(&job->sources[i].unreplicated);
    }
}
