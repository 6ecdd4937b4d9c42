/*
 * Reads and writes a migration's record in the metadata service. Its value is the owner's ID on one line, the list
 * `copying`, an empty line, and the list `cleaning`. Every write expects the version that was read, so a process that
 * has been replaced changes nothing.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "cli/families/migration.h"
#include "cli/lib/reply.h"
#include "cluster/keyspace/family_change.h"

static bool fail_meta(struct kw_family_migration *migration, const char *action) {
    return kw_import_fail(&migration->job,
                          "Cannot %s in the metadata service (%s). Run the same command again to resume.", action,
                          migration->meta->error);
}

/* Returns the value, which the caller frees, or NULL. It may be newer than `version`, but never older. */
static redisReply *read_row(struct kw_family_migration *migration, const char *key, char version[KW_CLI_VERSION_SIZE]) {
    redisReply *reply = kw_cli_meta_call(migration->meta, KW_CLI_META_LEADER, "VERSION", "families", key, NULL);
    if (reply == NULL) return NULL;
    long long number = kw_cli_reply_int(reply, 0);
    freeReplyObject(reply);
    (void)snprintf(version, KW_CLI_VERSION_SIZE, "ABSENT");
    if (number > 0) (void)snprintf(version, KW_CLI_VERSION_SIZE, "%lld", number);
    return kw_cli_meta_call(migration->meta, KW_CLI_META_LEADER, "GET", "families", key, NULL);
}

/* A record whose lists are not active is left over from a migration that never began. */
static void adopt_lists(struct kw_family_migration *migration, const char *record) {
    char why[160];
    const char *first = strchr(record, '\n'), *gap = first != NULL ? strstr(first + 1, "\n\n") : NULL;
    if (gap == NULL) return;
    char *lines = kw_strndup(first + 1, (size_t)(gap - first - 1));
    struct kw_families *copying = kw_families_new(lines, why, sizeof(why));
    struct kw_families *cleaning = kw_families_new(gap + 2, why, sizeof(why));
    kw_free(lines);
    if (copying == NULL || cleaning == NULL ||
        !(kw_families_equal(migration->active, copying) || kw_families_equal(migration->active, cleaning))) {
        kw_families_free(copying);
        kw_families_free(cleaning);
        return;
    }
    migration->before = kw_families_without_reserved(copying);
    migration->copying = copying;
    migration->cleaning = cleaning;
    migration->after = kw_families_without_reserved(cleaning);
}

bool kw_family_migration_read(struct kw_family_migration *migration, bool adopt) {
    char why[160];
    redisReply *record = read_row(migration, KW_FAMILIES_MIGRATION, migration->record_version);
    redisReply *lines = record != NULL ? read_row(migration, KW_FAMILIES_ROW, migration->active_version) : NULL;
    struct kw_families *active = lines != NULL ? kw_families_new(kw_cli_reply_text(lines), why, sizeof(why)) : NULL;
    if (lines == NULL) {
        fail_meta(migration, "read the key families");
    } else if (active == NULL) {
        kw_import_fail(&migration->job, "Cannot read the cluster's key families (%s). Upgrade keyway-cli.", why);
    } else {
        kw_families_free(migration->active);
        migration->active = active;
        migration->owned = strncmp(kw_cli_reply_text(record), migration->id, strlen(migration->id)) == 0;
        if (adopt) adopt_lists(migration, kw_cli_reply_text(record));
    }
    freeReplyObject(record);
    freeReplyObject(lines);
    return active != NULL;
}

bool kw_family_migration_check_owner(struct kw_family_migration *migration) {
    return kw_family_migration_read(migration, false) &&
           (migration->owned || kw_import_fail(&migration->job, "Another keyway-cli has taken over this migration."));
}

static void append_record(const struct kw_family_migration *migration, struct kw_str *out) {
    kw_str_printf(out, "%s\n", migration->id);
    if (migration->copying != NULL)
        kw_str_printf(out, "%s\n\n%s", kw_families_text(migration->copying), kw_families_text(migration->cleaning));
}

bool kw_family_migration_take_over(struct kw_family_migration *migration) {
    struct kw_str record = {0};
    append_record(migration, &record);
    redisReply *reply = kw_cli_meta_call(migration->meta, KW_CLI_META_WRITE, "PUT", "families", KW_FAMILIES_MIGRATION,
                                         record.data, "EXPECT", migration->record_version, NULL);
    kw_str_deinit(&record);
    if (reply == NULL) return fail_meta(migration, "record the migration");
    freeReplyObject(reply);
    return true;
}

void kw_family_migration_forget(struct kw_family_migration *migration) {
    if (kw_family_migration_read(migration, false) && migration->owned &&
        kw_families_reserved(migration->active) == NULL)
        freeReplyObject(kw_cli_meta_call(migration->meta, KW_CLI_META_WRITE, "DELETE", "families",
                                         KW_FAMILIES_MIGRATION, "EXPECT", migration->record_version, NULL));
}

bool kw_family_migration_commit(struct kw_family_migration *migration, struct kw_cli_barrier *barrier,
                                const struct kw_families *next) {
    enum { COMMON_ARGS = 14 };
    struct kw_str record = {0};
    append_record(migration, &record);
    /* clang-format off */
    const char *argv[] = {
        "GROUP",
        "6", "PUT", "families", KW_FAMILIES_ROW, kw_families_text(next), "EXPECT", migration->active_version,
        "5", "DELETE", "families", KW_FAMILIES_CHANGE, "EXPECT", barrier->version,
        "6", "PUT", "families", KW_FAMILIES_MIGRATION, record.data, "EXPECT", migration->record_version,
    };
    /* clang-format on */
    const char *deletion[] = {"5", "DELETE", "families", KW_FAMILIES_MIGRATION, "EXPECT", migration->record_version};
    bool last = kw_families_reserved(next) == NULL;
    if (last) memcpy((void *)(argv + COMMON_ARGS), (const void *)deletion, sizeof(deletion));
    redisReply *reply = kw_cli_meta_call_argv(migration->meta, KW_CLI_META_WRITE, argv, NULL,
                                              last ? COMMON_ARGS + KW_ARRAY_LEN(deletion) : KW_ARRAY_LEN(argv));
    kw_str_deinit(&record);
    if (reply == NULL && migration->meta->code == KW_ECONFLICT) return false;
    /* The outcome may be unknown, and copying must not continue if the new names are in use. */
    if (reply == NULL) return fail_meta(migration, "switch the key families");
    freeReplyObject(reply);
    barrier->version[0] = '\0';
    return true;
}
