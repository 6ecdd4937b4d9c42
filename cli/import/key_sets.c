/* Resolves each key to its copy and to the connections that reach both, and keeps sets of keys. */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/connect/key_names.h"
#include "cli/import/job.h"

/* Bounds the memory for tracking. A small key costs little to copy again when it next changes. */
enum { SMALL_TRACKED_MAX = 250000, SMALL_BYTES = 4096 };

/* ---- Keys */

static struct kw_import_key *key_alloc(const struct kw_import_key *from) {
    struct kw_import_key *key = kw_calloc(1, sizeof(*key) + 1 + from->len + from->copy_len);
    key->source = from->source;
    key->from = from->from;
    key->to = from->to;
    key->database = from->database;
    key->into = from->into;
    key->is_late = from->is_late;
    key->is_vector_set = from->is_vector_set;
    key->len = from->len;
    key->copy_len = from->copy_len;
    key->bytes[0] = (char)from->database;
    key->name = memcpy(key->bytes + 1, from->name, from->len);
    key->copy = memcpy(key->bytes + 1 + from->len, from->copy, from->copy_len);
    return key;
}

static struct kw_arg text_of(const struct kw_str *name) {
    return (struct kw_arg){name->len > 0 ? name->data : "", name->len};
}

/* Returns the source that owned the name's slot when the job began. */
static struct kw_import *owner_of(struct kw_import_job *job, struct kw_arg name) {
    return &job->sources[job->owners != NULL ? job->owners[kw_slot_of_key(name.data, name.len)] : 0];
}

struct kw_import_key *kw_import_key_new(struct kw_import *import, unsigned database, struct kw_arg name) {
    struct kw_import_job *job = import->job;
    unsigned into = database;
    kw_str_clear(&job->scratch);
    kw_str_clear(&job->current_name);
    if (!job->options->to_target(&into, name, &job->scratch)) return NULL;
    struct kw_arg copy = text_of(&job->scratch);
    if (!job->options->to_source(&(unsigned){into}, copy, &job->current_name)) return NULL;
    if (!kw_arg_same(name, text_of(&job->current_name))) {
        name = text_of(&job->current_name);
        import = owner_of(job, name);
    }
    struct kw_import_key key = {.source = import,
                                .database = database,
                                .into = into,
                                .name = name.data,
                                .len = name.len,
                                .copy = copy.data,
                                .copy_len = copy.len};
    key.from = kw_import_source_link(import, database);
    if (key.from == NULL) return NULL;
    key.to = kw_import_target_link(job, into);
    return key.to != NULL ? key_alloc(&key) : NULL;
}

struct kw_import_key *kw_import_key_of_copy(struct kw_import_job *job, unsigned database, struct kw_arg copy) {
    struct kw_str text = {0};
    struct kw_import_key *key = NULL;
    if (job->options->to_source(&database, copy, &text))
        key = kw_import_key_new(owner_of(job, text_of(&text)), database, text_of(&text));
    kw_str_deinit(&text);
    return key;
}

void kw_import_key_free(struct kw_import_key *key) {
    if (key == NULL || key->writes-- > 0) return;
    kw_free(key->reason);
    kw_free(key);
}

const char *kw_import_key_format(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]) {
    struct kw_str text = {0};
    kw_cli_keys_format(&text, key->name, key->len, KW_IMPORT_SHOWN / 5);
    if (text.len == 0) kw_str_append_text(&text, "''");
    if (key->database > 0) kw_str_printf(&text, " (database %u)", key->database);
    (void)snprintf(out, KW_IMPORT_SHOWN, "%s", text.data);
    kw_str_deinit(&text);
    return out;
}

/* ---- Sets */

static struct kw_import_key *find(const struct kw_import_set *set, const char *id, size_t len) {
    struct kw_table_node *node = kw_table_find(&set->table, id, len);
    return node != NULL ? KW_CONTAINER_OF(node, struct kw_import_key, node) : NULL;
}

struct kw_import_key *kw_import_set_find(const struct kw_import_set *set, const struct kw_import_key *key) {
    return find(set, key->bytes, 1 + key->len);
}

struct kw_import_key *kw_import_set_add(struct kw_import_set *set, const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_set_find(set, key);
    if (own != NULL) return own;
    own = key_alloc(key);
    kw_table_add(&set->table, &own->node, own->bytes, 1 + own->len);
    own->previous = set->last;
    *(set->last != NULL ? &set->last->next : &set->first) = own;
    set->last = own;
    return own;
}

static struct kw_import_key *detach(struct kw_import_set *set, struct kw_import_key *own) {
    KW_ASSERT(set->table.count > 0);
    *(own->previous != NULL ? &own->previous->next : &set->first) = own->next;
    *(own->next != NULL ? &own->next->previous : &set->last) = own->previous;
    kw_table_remove(&set->table, &own->node);
    return own;
}

unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]) {
    unsigned count = 0;
    while (set->first != NULL && count < KW_IMPORT_PAGE) page[count++] = detach(set, set->first);
    return count;
}

void kw_import_set_remove(struct kw_import_set *set, const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_set_find(set, key);
    if (own != NULL) kw_import_key_free(detach(set, own));
}

void kw_import_set_clear(struct kw_import_set *set) {
    for (struct kw_import_key *key = set->first, *next; key != NULL; key = next) {
        next = key->next;
        kw_import_key_free(key);
    }
    kw_table_deinit(&set->table);
    *set = (struct kw_import_set){0};
}

/* ---- Queued and tracked keys */

void kw_import_queue(const struct kw_import_key *key, bool is_late) {
    struct kw_import_set *changed = &key->source->changed;
    const struct kw_import_key *queued = kw_import_set_find(changed, key);
    is_late = is_late && (queued == NULL || queued->is_late);
    kw_import_set_add(changed, key)->is_late = is_late;
}

void kw_import_invalidate(const struct kw_import_key *key, bool is_late) {
    kw_import_queue(key, is_late);
    kw_import_set_remove(&key->source->job->tracked, key);
}

void kw_import_queue_postponed(struct kw_import_job *job) {
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        for (const struct kw_import_key *key = import->postponed.first; key != NULL; key = key->next)
            kw_import_invalidate(key, key->is_late);
        kw_import_set_clear(&import->postponed);
    }
}

struct kw_import_key *kw_import_track(const struct kw_import_key *key) {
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

struct kw_import_key *kw_import_find_tracked(struct kw_import *import, unsigned database, struct kw_arg name) {
    struct kw_str *id = &import->job->scratch;
    kw_str_set(id, &(char){(char)database}, 1);
    kw_str_append(id, name.data, name.len);
    struct kw_import_key *key = find(&import->job->tracked, id->data, id->len);
    return key != NULL && key->source == import && key->database == database ? key : NULL;
}

/* ---- Changes of the mapping */

/* A key whose name has changed is queued under the new one. A rejected key stays rejected until it has been copied. */
static void remap_set(struct kw_import_set *set) {
    for (struct kw_import_key *key = set->first, *next; key != NULL; key = next) {
        struct kw_arg name = {key->name, key->len};
        struct kw_import_key *renamed = kw_import_key_new(key->source, key->database, name);
        next = key->next;
        if (renamed != NULL && !kw_import_key_is(renamed, name)) {
            kw_import_queue(renamed, key->is_late);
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

void kw_import_remap(struct kw_import_job *job, unsigned long long mapping) {
    KW_ASSERT(job->pipeline.count == 0);
    if (mapping != job->mapping) {
        job->mapping = mapping;
        kw_import_start_again(job, "a key family has been set or deleted");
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
