/*
 * Maps, finds and deletes the keys of a migration on the Redis nodes. A copy is hidden from clients while the list
 * `copying` is active, and an original while `cleaning` is. A key for which either does not hold cannot be migrated,
 * so this file never writes or deletes a key that a client can reach.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/families/migration.h"
#include "cli/import/switch.h"
#include "cli/lib/keys.h"
#include "cli/lib/link.h"
#include "cli/lib/process.h"
#include "cli/lib/reply.h"
#include "cli/lib/screen.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/topology/lock_module.h"

#define CLIENT_NAME "keyway-family-migration-"

enum { SHOWN_BYTES = 80, LOCKED_PAUSE_MS = 10 };

/* ---- Names */

enum outcome { UNCHANGED, RENAMED, IMPOSSIBLE };

static struct kw_arg arg_of(const struct kw_str *text) {
    return (struct kw_arg){text->len > 0 ? text->data : "", text->len};
}

static bool is_hidden(const struct kw_family_migration *migration, const struct kw_families *families,
                      struct kw_arg stored) {
    struct kw_str name = {0};
    bool hidden =
        kw_cli_naming_database(&migration->naming, stored) == 0 && !kw_cli_naming_restore(families, stored, &name);
    kw_str_deinit(&name);
    return hidden;
}

/* Determines what happens to a key if the families change `from` one list `to` another. `out` must be empty. */
static enum outcome rename_key(const struct kw_family_migration *migration, const struct kw_families *from,
                               const struct kw_families *to, struct kw_arg stored, struct kw_str *out) {
    if (kw_families_keep_key(from, to, stored.data, stored.len) ||
        kw_cli_naming_database(&migration->naming, stored) != 0)
        return UNCHANGED;
    struct kw_str name = {0};
    bool renamed = kw_cli_naming_restore(from, stored, &name) && kw_cli_naming_store(to, arg_of(&name), out) &&
                   is_hidden(migration, from, arg_of(out)) && is_hidden(migration, to, stored);
    kw_str_deinit(&name);
    return renamed ? RENAMED : IMPOSSIBLE;
}

static bool fail_key(struct kw_family_migration *migration, struct kw_arg stored, const char *why) {
    struct kw_str shown = {0};
    kw_cli_keys_format(&shown, stored.data, stored.len, SHOWN_BYTES);
    kw_import_fail(&migration->job, "Cannot migrate because of key '%s': %s", arg_of(&shown).data, why);
    kw_str_deinit(&shown);
    return false;
}

bool kw_family_migration_to_copy(struct kw_import_job *job, unsigned *database KW_UNUSED, struct kw_arg name,
                                 struct kw_str *out) {
    struct kw_family_migration *migration = job->options->ctx;
    enum outcome outcome = rename_key(migration, migration->copying, migration->cleaning, name, out);
    if (outcome != IMPOSSIBLE || kw_import_failed(job)) return outcome == RENAMED;
    migration->impossible = true;
    return fail_key(migration, name,
                    "the new families reject its name, or confuse it with another key. Rename or delete such keys, "
                    "or choose another pattern.");
}

bool kw_family_migration_to_original(struct kw_import_job *job, unsigned *database KW_UNUSED, struct kw_arg name,
                                     struct kw_str *out) {
    const struct kw_family_migration *migration = job->options->ctx;
    return rename_key(migration, migration->cleaning, migration->copying, name, out) == RENAMED;
}

/* ---- Fencing */

/* Each line of CLIENT LIST begins with "id=". */
static bool kill_other_owners(struct kw_family_migration *migration, struct kw_import *node) {
    char error[128] = "no response";
    redisReply *reply = kw_cli_link_command(node->source, "CLIENT LIST TYPE normal");
    const char *list = kw_cli_reply_text(reply), *at = list;
    bool good = list[0] != '\0';
    while (good && (at = strstr(at, " name=" CLIENT_NAME)) != NULL) {
        const char *line = memrchr(list, '\n', (size_t)(at - list));
        at += strlen(" name=" CLIENT_NAME);
        if (strncmp(at, migration->id, strlen(migration->id)) == 0) continue;
        good = kw_cli_link_succeeds(node->source, error, sizeof(error), "CLIENT KILL ID %llu",
                                    strtoull((line != NULL ? line + 1 : list) + strlen("id="), NULL, 10));
    }
    if (!good)
        kw_import_fail(&migration->job, "Cannot check %s for connections of an earlier migration: %s", node->address,
                       kw_cli_reply_error(reply, error));
    freeReplyObject(reply);
    return good;
}

/* A process that names its connections after its successor has killed the others finds that it is no longer the owner.
 */
bool kw_family_migration_fence(struct kw_family_migration *migration) {
    struct kw_import_job *job = &migration->job;
    char error[128];
    for (struct kw_import *node = job->sources; node < job->sources + job->count; node++) {
        if (!kw_cli_link_succeeds(node->target, error, sizeof(error), "CLIENT SETNAME " CLIENT_NAME "%s",
                                  migration->id))
            return kw_import_fail(job, "CLIENT SETNAME failed on node %s: %s", node->address, error);
    }
    bool good = kw_family_migration_check_owner(migration);
    for (unsigned i = 0; good && i < job->count; i++) good = kill_other_owners(migration, &job->sources[i]);
    return good;
}

bool kw_family_migration_await_replicas(struct kw_family_migration *migration, uint64_t deadline_ms) {
    bool confirmed = true;
    for (unsigned i = 0; confirmed && i < migration->job.count; i++) {
        const struct kw_import *node = &migration->job.sources[i];
        uint64_t now_ms = kw_clock_ms();
        if (node->replicas == 0) continue;
        redisReply *reply = kw_cli_link_command(node->target, "WAIT %u %u", node->replicas,
                                                deadline_ms > now_ms ? (unsigned)(deadline_ms - now_ms) : 1U);
        confirmed = kw_cli_reply_int(reply, 0) >= node->replicas;
        freeReplyObject(reply);
    }
    return confirmed;
}

/* ---- Scanning */

struct scan {
    struct kw_family_migration *migration;
    bool copies;  /* look for copies instead of originals */
    bool deletes; /* otherwise, the first key fails the job */
    unsigned long long deleted;
};

static bool is_wanted(const struct scan *scan, struct kw_arg stored) {
    const struct kw_family_migration *migration = scan->migration;
    struct kw_str other = {0};
    enum outcome outcome = scan->copies
                               ? rename_key(migration, migration->cleaning, migration->copying, stored, &other)
                               : rename_key(migration, migration->copying, migration->cleaning, stored, &other);
    kw_str_deinit(&other);
    return outcome == RENAMED;
}

/* Returns false if a key was locked, so that the page must be handled again. */
static bool handle_page(struct scan *scan, struct kw_import *node, const redisReply *names) {
    struct kw_import_job *job = &scan->migration->job;
    unsigned pending = 0;
    bool locked = false;
    KW_CLI_FOREACH (name, names) {
        struct kw_arg stored = {name->str, name->len};
        if (!is_wanted(scan, stored)) continue;
        if (scan->deletes)
            pending += redisAppendCommand(node->target, "UNLINK %b", stored.data, stored.len) == REDIS_OK;
        else
            fail_key(scan->migration, stored,
                     "clients cannot reach it, and the migration would replace it. No changes were made. Run "
                     "`keyway-cli families check`, and delete or rename such keys on the Redis nodes.");
    }
    for (void *reply = NULL; pending > 0; pending--, reply = NULL) {
        const char *error =
            redisGetReply(node->target, &reply) == REDIS_OK ? kw_cli_reply_error(reply, NULL) : node->target->errstr;
        if (error != NULL && kw_module_is_rejection(error))
            locked = true;
        else if (error != NULL)
            kw_import_fail(job, "Cannot delete keys on %s (%s). Run the same command again to resume.", node->address,
                           error);
        scan->deleted += (unsigned long long)kw_cli_reply_int(reply, 0);
        freeReplyObject(reply);
    }
    return !locked;
}

static void scan_node(struct scan *scan, struct kw_import *node) {
    struct kw_import_job *job = &scan->migration->job;
    unsigned share = job->options->share;
    char cursor[24] = "0";
    do {
        uint64_t begun_us = kw_clock_us();
        redisReply *reply = kw_cli_link_command(node->source, "SCAN %s COUNT %d", cursor, KW_IMPORT_PAGE);
        const redisReply *names = kw_cli_list_at(reply, 1);
        if (names == NULL)
            kw_import_fail(job, "Cannot scan the keys on %s (%s). Run the same command again to resume.", node->address,
                           kw_cli_reply_error(reply, "no response"));
        while (!handle_page(scan, node, names) && !kw_import_failed(job) && !kw_cli_screen_interrupted())
            kw_process_pause_ms(LOCKED_PAUSE_MS);
        (void)snprintf(cursor, sizeof(cursor), "%s", kw_cli_reply_text(kw_cli_list_at(reply, 0)));
        freeReplyObject(reply);
        kw_process_pause_ms((unsigned)((kw_clock_us() - begun_us) * (100 - share) / share / 1000));
        if (kw_cli_screen_interrupted()) kw_import_fail(job, "Interrupted. Run the same command again to resume.");
    } while (strcmp(cursor, "0") != 0 && !kw_import_failed(job));
}

/* A slot that migrates during the scan could take keys past it. */
static bool scan_nodes(struct scan *scan) {
    struct kw_import_job *job = &scan->migration->job;
    for (unsigned i = 0; i < job->count && !kw_import_failed(job); i++) scan_node(scan, &job->sources[i]);
    return !kw_import_failed(job) && kw_import_check_slots(job);
}

bool kw_family_migration_check_unused(struct kw_family_migration *migration) {
    return scan_nodes(&(struct scan){.migration = migration, .copies = true});
}

bool kw_family_migration_delete(struct kw_family_migration *migration, bool copies, unsigned long long *deleted) {
    struct scan scan = {.migration = migration, .copies = copies, .deletes = true};
    bool good = scan_nodes(&scan);
    *deleted += scan.deleted;
    return good;
}
