/*
 * Saves and loads the checkpoint of a job. The file is replaced atomically, and losing an update only costs time. After
 * the header, it has these lines:
 *
 *   scope WORD
 *   databases MASK
 *   writers PROXY CLIENT-ID...                                   (unless every write of the run has finished)
 *   writes COUNT LIBRARY-CHECKSUM                                (on the target; COUNT is -1 if some are suspect)
 *   target HISTORY EVICTIONS MAPPING FILLED-DATABASES
 *   source ADDRESS RUN-ID REPLICATION-ID OFFSET SELECTED PHASE DATABASE CURSOR      (one for each source)
 *   key KIND DATABASE SIZE HEXADECIMAL-NAME                                         (for the preceding source)
 *   end
 *
 * After a crash, some commands that follow the offset have been replayed, and some have not. No key is tracked then, so
 * each key that they name is copied again. Tracked keys are saved only after the last write of a run.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include "base/file.h"
#include "cli/import/job.h"

#define HEAD "keyway-cli transfer 4\nscope %s\ndatabases "

enum { HEAD_SIZE = 512, PERIODIC_KEYS_MAX = 100000 };
enum key_kind { QUEUED, TRACKED, TRACKED_VOLATILE };

/* ---- Loading */

/* Returns the source that the line describes, or NULL if the job has no such source. */
static struct kw_import *load_source(struct kw_import_job *job, char *line) {
    char address[KW_TOPO_ADDR_SIZE];
    int len = 0;
    struct kw_import saved;
    if (sscanf(line, "source %263s %40s %40s%n", address, saved.run_id, saved.replid, &len) != 3) return NULL;
    struct kw_import *import = kw_import_find_source(job, address);
    saved.offset = strtoull(line + len, &line, 10);
    long selected = strtol(line, &line, 10);
    unsigned long phase = strtoul(line, &line, 10), scanned = strtoul(line, &line, 10);
    if (import == NULL || phase > KW_IMPORT_FOLLOW || scanned > KW_DATABASES_MAX ||
        sscanf(line, "%23s", import->cursor) != 1)
        return NULL;
    (void)snprintf(import->run_id, sizeof(import->run_id), "%s", saved.run_id);
    (void)snprintf(import->replid, sizeof(import->replid), "%s", saved.replid);
    import->offset = saved.offset;
    import->selected = (int)selected;
    import->phase = (enum kw_import_phase)phase;
    import->scanned = (unsigned)scanned;
    return import;
}

/* Decodes the name in place. */
static void load_key(struct kw_import *import, char *line) {
    unsigned long kind = strtoul(line, &line, 10), database = strtoul(line, &line, 10), size = strtoul(line, &line, 10);
    size_t len = 0;
    for (const char *at = line + (*line == ' '); kw_hex_digit(at[0]) >= 0 && kw_hex_digit(at[1]) >= 0; at += 2)
        line[len++] = (char)(kw_hex_digit(at[0]) * 16 + kw_hex_digit(at[1]));
    struct kw_import_key *key = kw_import_key_new(import, (unsigned)database, (struct kw_arg){line, len});
    if (key != NULL && (kind == QUEUED || !kw_import_key_is(key, (struct kw_arg){line, len}))) {
        kw_import_queue(key, false);
    } else if (key != NULL) {
        struct kw_import_key *tracked = kw_import_track(key);
        tracked->state = KW_IMPORT_EXACT;
        tracked->is_volatile = kind == TRACKED_VOLATILE;
        tracked->size = size;
    }
    kw_import_key_free(key);
}

static void load_writers(struct kw_import_writers *writers, char *line) {
    int len = 0;
    if (sscanf(line, "writers %263s%n", writers->proxy, &len) != 1) return;
    line += len;
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) writers->ids[i] = strtoll(line, &line, 10);
}

static void load_checkpoint(struct kw_import_job *job, FILE *file) {
    struct kw_import *import = NULL;
    char *line = NULL;
    size_t size = 0;
    bool whole = false;
    for (ssize_t len; !whole && (len = getline(&line, &size, file)) > 0;) {
        if (kw_starts_with(line, (size_t)len, "target ")) {
            if (sscanf(line, "target %llu %llu %llu %u", &job->history, &job->evicted, &job->mapping, &job->filled) !=
                4)
                break;
        } else if (kw_starts_with(line, (size_t)len, "writes ")) {
            if (sscanf(line, "writes %lld %llu", &job->writes, &job->libraries) < 1) break;
        } else if (kw_starts_with(line, (size_t)len, "writers ")) {
            load_writers(&job->old_writers, line);
        } else if (kw_starts_with(line, (size_t)len, "source ")) {
            import = load_source(job, line);
            if (import == NULL) kw_import_start_again(job, "the previous run read from another primary");
            job->source_replaced |= import == NULL;
        } else if (kw_starts_with(line, (size_t)len, "key ") && import != NULL) {
            load_key(import, line + strlen("key "));
        }
        whole = strcmp(line, "end\n") == 0;
    }
    if (!whole) kw_import_start_again(job, "the state file %s is incomplete", job->options->state);
    free(line);
}

/* Two processes that follow the same stream would replay each command twice. */
static bool lock(struct kw_import_job *job) {
    const char *state = job->options->state;
    struct stat info;
    kw_str_clear(&job->scratch);
    kw_str_printf(&job->scratch, "%s.lock", state);
    FILE *file = fopen(job->scratch.data, "ae");
    if (file == NULL)
        return kw_import_fail(job, "Cannot save progress to %s: %s. Pass --state with a writable path.", state,
                              strerror(errno));
    if (flock(fileno(file), LOCK_EX | LOCK_NB) == 0 && fstat(fileno(file), &info) == 0 && info.st_nlink > 0) {
        job->lock = file;
        return true;
    }
    (void)fclose(file);
    return kw_import_fail(job, "Another %s is using %s. Stop it with Ctrl-C, then run this command again.",
                          job->options->noun, state);
}

void kw_import_state_open(struct kw_import_job *job) {
    KW_ASSERT(job->lock == NULL && job->options->state != NULL && job->options->scope != NULL);
    char head[HEAD_SIZE], line[HEAD_SIZE];
    FILE *file = lock(job) ? fopen(job->options->state, "re") : NULL;
    if (file == NULL) return;
    (void)snprintf(head, sizeof(head), HEAD, job->options->scope);
    size_t len = strlen(head);
    if (fread(line, 1, len, file) == len && memcmp(line, head, len) == 0 && fgets(line, sizeof(line), file) != NULL) {
        job->claimed = (unsigned)strtoul(line, NULL, 10) & ((1U << KW_DATABASES_MAX) - 1);
        job->resumed = true;
        load_checkpoint(job, file);
    }
    (void)fclose(file);
}

void kw_import_state_close(struct kw_import_job *job) {
    if (job->lock == NULL) return;
    kw_str_clear(&job->scratch);
    kw_str_printf(&job->scratch, "%s.lock", job->options->state);
    (void)unlink(job->scratch.data);
    (void)fclose(job->lock);
}

/* ---- Saving */

static void save(struct kw_import_job *job, enum kw_file_sync sync) {
    const struct kw_file_options options = {.suffix = ".new", .mode = 0600, .sync = sync};
    const char *path = job->options->state;
    struct kw_str text = {0};
    kw_str_printf(&text, HEAD "%u\n", job->options->scope, job->claimed);
    if (job->writers.proxy[0] != '\0') {
        kw_str_printf(&text, "writers %s", job->writers.proxy);
        for (unsigned i = 0; i < KW_DATABASES_MAX; i++) kw_str_printf(&text, " %lld", job->writers.ids[i]);
        kw_str_append_text(&text, "\n");
    }
    bool is_suspect = job->has_differed || (job->shares_target && job->protects_target);
    kw_str_printf(&text, "writes %lld %llu\n", is_suspect ? KW_IMPORT_UNKNOWN : job->writes, job->libraries);
    kw_str_append(&text, job->checkpoint.data, job->checkpoint.len);
    if (kw_file_replace(AT_FDCWD, path, text.data, text.len, &options) != 0)
        kw_import_fail(job, "Cannot save progress to %s: %s. Pass --state with a writable path.", path,
                       strerror(errno));
    kw_str_deinit(&text);
}

void kw_import_state_save(struct kw_import_job *job) {
    if (job->started) save(job, KW_FILE_SYNC_NONE);
}

static void append_keys(struct kw_str *out, const struct kw_import *import, const struct kw_import_set *set) {
    static const char digits[] = "0123456789abcdef";
    for (const struct kw_import_key *key = set->first; key != NULL; key = key->next) {
        if (key->source != import) continue;
        enum key_kind kind = key->state != KW_IMPORT_EXACT ? QUEUED : key->is_volatile ? TRACKED_VOLATILE : TRACKED;
        kw_str_printf(out, "key %d %u %zu ", kind, key->database, key->size);
        for (size_t i = 0; i < key->len; i++)
            kw_str_append(out, (char[]){digits[(unsigned char)key->name[i] >> 4], digits[key->name[i] & 15]}, 2);
        kw_str_append_text(out, "\n");
    }
}

void kw_import_state_checkpoint(struct kw_import_job *job, enum kw_import_checkpoint kind) {
    const struct kw_import *end = job->sources + job->count;
    struct kw_str *out = &job->checkpoint;
    size_t queued = 0;
    if (!job->started || job->needs_rescan || kw_import_failed(job)) return;
    KW_ASSERT(job->pipeline.count == 0);
    if (kind == KW_IMPORT_CHECKPOINT_LAST) kw_import_queue_postponed(job);
    for (const struct kw_import *import = job->sources; import < end; import++) queued += import->changed.table.count;
    if (kind == KW_IMPORT_CHECKPOINT_PERIODIC && queued > PERIODIC_KEYS_MAX) return;
    kw_import_update_filled(job);
    kw_str_clear(out);
    kw_str_printf(out, "target %llu %llu %llu %u\n", job->history, job->evicted, job->mapping, job->filled);
    for (const struct kw_import *import = job->sources; import < end; import++) {
        kw_str_printf(out, "source %s %s %s %llu %d %d %u %s\n", import->address, import->run_id,
                      import->replid[0] != '\0' ? import->replid : "?", import->offset, import->selected,
                      import->phase < KW_IMPORT_FOLLOW ? import->phase : KW_IMPORT_FOLLOW, import->scanned,
                      import->cursor);
        append_keys(out, import, &import->changed);
        append_keys(out, import, &import->rejected);
        append_keys(out, import, &import->postponed);
        if (kind == KW_IMPORT_CHECKPOINT_LAST) append_keys(out, import, &job->tracked);
    }
    kw_str_append_text(out, "end\n");
    /* A power failure must not bring back a file with tracked keys. */
    save(job, kind == KW_IMPORT_CHECKPOINT_FIRST && job->resumed ? KW_FILE_SYNC_ALL : KW_FILE_SYNC_NONE);
}
