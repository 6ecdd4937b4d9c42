/*
 * Saves and loads the checkpoint of an import. The file has one name and value per line, and is replaced atomically. It
 * never records an offset past the changes that have been copied, so losing an update only costs time.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/str.h"
#include "cli/import/import.h"

#define HEAD "keyway-cli import 1"

bool kw_import_state_load(struct kw_import *import) {
    char line[256], name[16], value[128];
    unsigned phase = 0;
    FILE *file = fopen(import->state, "re");
    if (file == NULL) return false;
    bool good = fgets(line, sizeof(line), file) != NULL && strncmp(line, HEAD, sizeof(HEAD) - 1) == 0;
    while (good && fgets(line, sizeof(line), file) != NULL) {
        if (sscanf(line, "%15s %127s", name, value) != 2) continue;
        if (strcmp(name, "run") == 0) (void)snprintf(import->run_id, sizeof(import->run_id), "%.40s", value);
        if (strcmp(name, "history") == 0) (void)snprintf(import->replid, sizeof(import->replid), "%.40s", value);
        if (strcmp(name, "offset") == 0) import->offset = strtoull(value, NULL, 10);
        if (strcmp(name, "phase") == 0) phase = (unsigned)strtoul(value, NULL, 10);
        if (strcmp(name, "cursor") == 0) (void)snprintf(import->cursor, sizeof(import->cursor), "%.23s", value);
    }
    (void)fclose(file);
    import->safe_offset = import->round_offset = import->offset;
    import->phase = phase <= KW_IMPORT_FOLLOW ? (enum kw_import_phase)phase : KW_IMPORT_COPY;
    return good;
}

void kw_import_state_save(struct kw_import *import) {
    static const struct kw_file_options options = {.suffix = ".new", .mode = 0666, .sync = KW_FILE_SYNC_NONE};
    struct kw_str text = {0};
    if (import->has_requeued || import->round_has_requeued || import->replid[0] == '\0') return;
    /* Keys that differed or were rejected are not saved. A new comparison finds them again. */
    bool recompare =
        import->phase >= KW_IMPORT_COMPARE && (import->suspects.first != NULL || import->rejected.first != NULL);
    kw_str_printf(&text, HEAD "\nrun %s\nhistory %s\noffset %llu\nphase %d\ncursor %s\n", import->run_id,
                  import->replid, import->safe_offset, recompare ? KW_IMPORT_COMPARE : import->phase,
                  recompare ? "0" : import->cursor);
    if (kw_file_replace(AT_FDCWD, import->state, text.data, text.len, &options) != 0) {
        (void)snprintf(import->error, sizeof(import->error),
                       "Cannot save progress to %.150s: %s. Pass --state with a writable path.", import->state,
                       strerror(errno));
    }
    kw_str_deinit(&text);
}
