/*
 * Saves and loads the checkpoint of a job. The file is replaced atomically. It never records an offset past the changes
 * that have been copied, so losing an update only costs time. After the header, it has these lines:
 *
 *   scope WORD
 *   databases MASK
 *   source ADDRESS RUN-ID REPLICATION-ID OFFSET PHASE DATABASE CURSOR      (one for each source)
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "cli/import/import.h"

#define HEAD "keyway-cli transfer 2\nscope %s\ndatabases "

enum { LINE_SIZE = 512, NUMBER_SIZE = 24 };

static void load_source(struct kw_import_job *job, const char *line) {
    char address[KW_TOPO_ADDR_SIZE], offset[NUMBER_SIZE], phase[NUMBER_SIZE], scanned[NUMBER_SIZE];
    struct kw_import saved;
    if (sscanf(line, "source %263s %40s %40s %23s %23s %23s %23s", address, saved.run_id, saved.replid, offset, phase,
               scanned, saved.cursor) != 7)
        return;
    if (strtoul(phase, NULL, 10) > KW_IMPORT_FOLLOW || strtoul(scanned, NULL, 10) > KW_DATABASES_MAX) return;
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        if (strcmp(import->address, address) != 0) continue;
        (void)snprintf(import->run_id, sizeof(import->run_id), "%s", saved.run_id);
        (void)snprintf(import->replid, sizeof(import->replid), "%s", saved.replid);
        (void)snprintf(import->cursor, sizeof(import->cursor), "%s", saved.cursor);
        import->safe_offset = import->round_offset = import->offset = strtoull(offset, NULL, 10);
        import->phase = (enum kw_import_phase)strtoul(phase, NULL, 10);
        import->scanned = (unsigned)strtoul(scanned, NULL, 10);
        kw_str_append_text(&job->checkpoint, line);
    }
}

void kw_import_state_load(struct kw_import_job *job) {
    char head[LINE_SIZE], line[LINE_SIZE];
    FILE *file = job->options->state != NULL ? fopen(job->options->state, "re") : NULL;
    if (file == NULL) return;
    (void)snprintf(head, sizeof(head), HEAD, job->options->scope);
    size_t len = strlen(head);
    if (fread(line, 1, len, file) == len && memcmp(line, head, len) == 0 && fgets(line, sizeof(line), file) != NULL) {
        job->claimed = (unsigned)strtoul(line, NULL, 10) & ((1U << KW_DATABASES_MAX) - 1);
        while (fgets(line, sizeof(line), file) != NULL) load_source(job, line);
    }
    (void)fclose(file);
}

/* The sources hand keys to each other, so their checkpoints advance together. */
static void update_checkpoint(struct kw_import_job *job) {
    const struct kw_import *end = job->sources + job->count;
    if (job->needs_rescan || kw_import_failed(job)) return;
    for (const struct kw_import *import = job->sources; import < end; import++) {
        if (import->has_requeued || import->round_has_requeued || import->replid[0] == '\0') return;
    }
    kw_str_clear(&job->checkpoint);
    for (const struct kw_import *import = job->sources; import < end; import++) {
        /* Keys that differed or were rejected are not saved. A new comparison finds them again. */
        bool recompare =
            import->phase >= KW_IMPORT_COMPARE && (import->suspects.first != NULL || import->rejected.first != NULL);
        kw_str_printf(&job->checkpoint, "source %s %s %s %llu %d %u %s\n", import->address, import->run_id,
                      import->replid, import->safe_offset, recompare ? KW_IMPORT_COMPARE : import->phase,
                      recompare ? 0 : import->scanned, recompare ? "0" : import->cursor);
    }
}

void kw_import_state_save(struct kw_import_job *job) {
    static const struct kw_file_options options = {.suffix = ".new", .mode = 0666, .sync = KW_FILE_SYNC_NONE};
    const char *path = job->options->state;
    struct kw_str text = {0};
    if (path == NULL || !job->started) return;
    update_checkpoint(job);
    kw_str_printf(&text, HEAD "%u\n%s", job->options->scope, job->claimed,
                  job->checkpoint.len > 0 ? job->checkpoint.data : "");
    if (kw_file_replace(AT_FDCWD, path, text.data, text.len, &options) != 0)
        kw_import_fail(job, "Cannot save progress to %s: %s. Pass --state with a writable path.", path,
                       strerror(errno));
    kw_str_deinit(&text);
}
