/*
 * The key families may have changed since a backup, so a name is translated with the backup's families first, and then
 * with the cluster's. Every RDB file has its own families, in the library that module/families/families.c stores.
 */
#include "cli/backup/key_names.h"

#include <stdlib.h>

#include "base/alloc.h"
#include "base/resp/request_parser.h"
#include "cli/backup/record.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/namespace.h"
#include "lua/library/library.h"

#define STATE_COMMENT "\n-- "

enum { LINES_FIELD = 5, WHY_SIZE = 160 };

void kw_key_names_deinit(struct kw_key_names *names) {
    kw_cli_naming_deinit(&names->cluster);
    kw_families_free(names->saved_families);
    kw_str_deinit(&names->buffer);
}

/* Returns the cluster's value, or NULL after reporting an error. A single RDB file does not state its settings. */
static const char *read_setting(struct kw_cli_context *cli, const struct kw_archive *archive, size_t index) {
    const struct kw_archive_setting *setting = &kw_archive_fixed_settings[index];
    const char *current = kw_backup_record_read(cli, "config", setting->name);
    if (current == NULL) return NULL;
    if (current[0] == '\0') current = setting->fallback;

    const char *saved = kw_archive_text(json_object_get(archive->manifest, "fixed_settings"), setting->name);
    if (archive->is_single_file || kw_archive_is_same_setting(saved, current)) return current;
    return KW_FAIL(NULL,
                   "The setting '%s' is '%s' in the backup but '%s' in the cluster, so the keys could end up in the "
                   "wrong database. Restore them into a cluster with the backup's value.",
                   setting->name, saved, current);
}

static bool replace_families(struct kw_families **families, const char *lines, const char *owner) {
    char why[WHY_SIZE];
    kw_families_free(*families);
    *families = kw_families_new(lines, why, sizeof(why));
    if (*families != NULL) return true;
    return kw_report_error("Cannot read the key families of the %s: %s. Use a newer keyway-cli.", owner, why);
}

bool kw_key_names_read_cluster(struct kw_key_names *names, struct kw_cli_context *cli,
                               const struct kw_archive *archive) {
    const char *databases = read_setting(cli, archive, KW_ARCHIVE_DATABASES);
    if (databases == NULL) return false;
    names->cluster.databases = (unsigned)strtoul(databases, NULL, 10);

    const char *spread = read_setting(cli, archive, KW_ARCHIVE_DATABASES_SPREAD);
    if (spread == NULL) return false;
    if (!kw_namespace_parse_spread(spread, &names->cluster.spread))
        return kw_report_error("Cannot read the setting 'databases-spread'. Use a newer keyway-cli.");
    kw_namespace_set_spread(names->cluster.spread);

    const char *lines = kw_backup_record_read(cli, "families", KW_FAMILIES_ROW);
    return lines != NULL && replace_families(&names->cluster.families, lines, "cluster");
}

/* The library ends with a comment: a RESP array, in which each byte is written as two letters from 'a' to 'p'. */
bool kw_key_names_read_library(struct kw_key_names *names, const struct kw_str *code) {
    if (!kw_starts_with(code->data, code->len, "#!lua name=" KW_FAMILIES_LIBRARY "\n")) return true;
    const char *comment = strstr(code->data, STATE_COMMENT);
    struct kw_str state = {0};
    for (const char *at = comment ? comment + strlen(STATE_COMMENT) : ""; at[0] >= 'a' && at[1] >= 'a'; at += 2) {
        char byte = (char)((at[0] - 'a') << 4 | (at[1] - 'a'));
        kw_str_append(&state, &byte, 1);
    }

    struct kw_arg lines;
    bool has_lines = state.len > 0 && kw_request_parser_peek_arg(state.data, state.len, LINES_FIELD, &lines);
    if (has_lines) kw_str_set(&names->buffer, lines.data, lines.len);
    kw_str_deinit(&state);
    if (!has_lines) return kw_report_error("Cannot read the key families of the backup. Use a newer keyway-cli.");
    return replace_families(&names->saved_families, names->buffer.data, "backup");
}

struct kw_arg kw_key_names_from_backup(struct kw_key_names *names, struct kw_arg stored, unsigned *database) {
    int found = kw_cli_naming_database(&names->cluster, stored);
    if (found < 0) return (struct kw_arg){0};
    *database = (unsigned)found;
    if (found > 0) return kw_namespace_restore(kw_namespace_get(*database), stored.data, stored.len, NULL);

    kw_str_set(&names->buffer, stored.data, stored.len); /* only for its size */
    if (names->saved_families != NULL)
        return kw_families_restore(names->saved_families, stored.data, stored.len, names->buffer.data);
    /* Either the backup is older than all families, or its nodes had no module to store them. */
    return kw_families_restore_any(names->cluster.families, stored.data, stored.len, names->buffer.data);
}

bool kw_key_names_to_cluster(const struct kw_key_names *names, unsigned database, struct kw_arg name,
                             struct kw_str *stored) {
    kw_str_clear(stored);
    if (database > 0) {
        kw_namespace_append_stored(kw_namespace_get(database), &name, stored);
        return true;
    }
    if (kw_cli_naming_database(&names->cluster, name) != 0 || kw_family_patterns_has_learned_prefix(name)) return false;
    return kw_cli_naming_store(names->cluster.families, name, stored);
}
