/*
 * `keyway-cli families set --migrate`, `del --migrate` and `cancel`. A migration reserves the new stored names, copies
 * the keys to them while clients use the originals (cli/import/import.h), switches all proxies during a short pause,
 * and deletes the originals. The active list (migration.h) shows where a later run must continue.
 */
#include "cli/families/migration.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/random.h"
#include "cli/families/families.h"
#include "cli/import/switch.h"
#include "cli/lib/link.h"
#include "cli/lib/process.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/keyspace/family_change.h"

#define RESERVED_SUFFIX ":migrating"

enum {
    GIVE_UP_MS = 120000, /* long enough for a proxy to expire */
    RETRY_MS = 250,      /* after an attempt that paused no client */
    REPLICAS_MS = 1000,
    LOCKS_POLL_MS = 2,
    READS_GRACE_MS = 1000, /* for reads that were sent with an old name before the switch */
    WHY_SIZE = 256,
};

/* ---- Switching lists */

/* Adds the family with `tag reserved` in `families` through the proxy. Returns the reply, or NULL. */
static redisReply *set_reserved(const struct kw_family_migration *migration, const struct kw_families *families) {
    return kw_cli_link_command(migration->cli->proxy, "KEYWAY FAMILY SET %s %s tag reserved",
                               kw_families_reserved(families), kw_families_reserved_pattern(families));
}

/* Any change that a proxy coordinates revokes the leases, so this requests one that changes nothing. */
static void revoke_expired(struct kw_family_migration *migration) {
    /* The expired proxy may be the one that this process has used. */
    if (!kw_cli_open_proxy(migration->cli)) {
        kw_import_fail(&migration->job, "The migration needs a running proxy. Run the same command again to resume.");
    } else if (kw_family_migration_check_owner(migration) && kw_families_reserved(migration->active) != NULL) {
        redisReply *reply = set_reserved(migration, migration->active);
        const char *error = kw_cli_reply_error(reply, reply == NULL ? "no response from the proxy" : NULL);
        if (error != NULL) kw_report_progress("The expired proxy's lease was not revoked: %s", error);
        freeReplyObject(reply);
    }
}

/* Runs during the pause. Returns why the copies are not ready to be used, or NULL. */
static const char *finish_copies(struct kw_family_migration *migration, uint64_t deadline_ms) {
    uint64_t held_ms = kw_clock_ms();
    /* A transaction that began before the pause may still write. Later ones belong to other databases. */
    while (kw_import_has_locks(&migration->job, kw_clock_ms() - held_ms)) {
        if (kw_clock_ms() >= deadline_ms) return "a cross-slot transaction is in progress";
        kw_process_pause_ms(LOCKS_POLL_MS);
    }
    if (!kw_import_catch_up(&migration->job, deadline_ms)) return "too much was left to copy";
    return kw_family_migration_await_replicas(migration, deadline_ms) ? NULL : "a replica is lagging";
}

/* Pauses the clients and activates `next`. Returns why that failed, or NULL. */
static const char *pause_and_commit(struct kw_family_migration *migration, struct kw_cli_barrier *barrier,
                                    const struct kw_families *next) {
    bool uses_copies = next == migration->cleaning;
    if (uses_copies && !kw_family_migration_await_replicas(migration, kw_clock_ms() + REPLICAS_MS))
        return "a replica is lagging";
    if (!kw_cli_barrier_watch(barrier)) return barrier->error;
    uint64_t begun_ms = kw_clock_ms(), deadline_ms = begun_ms + KW_IMPORT_SWITCH_MS;
    migration->options.retry_ms = KW_IMPORT_SWITCH_RETRY_MS;
    if (!kw_cli_barrier_hold(barrier, deadline_ms)) return barrier->error;
    const char *why = uses_copies ? finish_copies(migration, deadline_ms) : NULL;
    if (why != NULL) return why;
    if (!kw_family_migration_commit(migration, barrier, next)) return "the metadata service ended the pause";
    migration->job.paused_ms = kw_clock_ms() - begun_ms;
    return NULL;
}

static bool try_switch(struct kw_family_migration *migration, const struct kw_families *next) {
    struct kw_cli_barrier barrier = {.meta = migration->meta, .lines = kw_families_text(next)};
    if (!kw_family_migration_check_owner(migration)) return false;
    migration->options.retry_ms = RETRY_MS;
    const char *why = pause_and_commit(migration, &barrier, next);
    kw_cli_barrier_release(&barrier);
    if (why == NULL) {
        migration->postponed_ms = 0;
        return true;
    }
    if (migration->postponed_ms == 0) migration->postponed_ms = kw_clock_ms();
    if (kw_clock_ms() - migration->postponed_ms >= GIVE_UP_MS)
        kw_import_fail(&migration->job, "Cannot switch the proxies, because %s. Run the same command again to resume.",
                       why);
    if (kw_import_failed(&migration->job)) return false;
    kw_report_progress("The switch was postponed, because %s.", why);
    if (barrier.has_expired) revoke_expired(migration);
    return false;
}

static bool cut_over(struct kw_import_job *job) {
    struct kw_family_migration *migration = job->options->ctx;
    return try_switch(migration, migration->cleaning);
}

/* A proxy acknowledges a phase only after it has applied earlier changes. Until then, it would reject the next one. */
static void await_applied(const struct kw_family_migration *migration, const struct kw_families *last) {
    struct kw_cli_barrier barrier = {.meta = migration->meta, .lines = kw_families_text(last)};
    (void)kw_cli_barrier_watch(&barrier);
    kw_cli_barrier_release(&barrier);
}

/* Deletes the hidden keys, which are the copies or the originals, and ends the migration. */
static bool clean_up(struct kw_family_migration *migration, bool copies, unsigned long long *deleted) {
    struct kw_import_job *job = &migration->job;
    if (migration->copying != NULL && !kw_family_migration_delete(migration, copies, deleted)) return false;
    (void)kw_family_migration_await_replicas(migration, kw_clock_ms() + REPLICAS_MS);
    const struct kw_families *last = copies ? migration->before : migration->after;
    while (!try_switch(migration, last) && !kw_import_failed(job)) {
        kw_cli_screen_wait(migration->options.retry_ms);
        if (kw_cli_screen_interrupted()) kw_import_fail(job, "Interrupted. Run the same command again to resume.");
    }
    if (!kw_import_failed(job)) await_applied(migration, last);
    return !kw_import_failed(job);
}

/* ---- Planning */

static struct kw_families *edit(const struct kw_families *families, char *const *words, size_t count, char *why) {
    struct kw_arg *args = kw_calloc(count + 1, sizeof(*args));
    for (size_t i = 0; i < count; i++) args[i] = (struct kw_arg){words[i], strlen(words[i])};
    struct kw_families *edited = kw_families_edit(families, args, count, why, WHY_SIZE);
    kw_free(args);
    return edited;
}

/* Returns the pattern to reserve: that of the family in `preferred` if it adds a tag, or else in `other`, or NULL. */
static const char *pattern_to_reserve(const char *name, const struct kw_families *preferred,
                                      const struct kw_families *other) {
    const char *pattern = kw_families_tag_pattern(preferred, name);
    return pattern != NULL ? pattern : kw_families_tag_pattern(other, name);
}

static struct kw_families *reserve(const struct kw_families *families, const char *name, const char *pattern) {
    char why[WHY_SIZE];
    struct kw_str reserved = {0};
    kw_str_printf(&reserved, "%s" RESERVED_SUFFIX, name);
    const struct kw_arg args[] = {
        {reserved.data, reserved.len}, {pattern, strlen(pattern)}, {"tag", 3}, {"reserved", 8}};
    struct kw_families *longer = kw_families_edit(families, args, KW_ARRAY_LEN(args), why, sizeof(why));
    KW_ASSERT(longer != NULL); /* the pattern comes from a valid family */
    kw_str_deinit(&reserved);
    return longer;
}

/* Checks the requested change against a migration in progress, or derives the lists for a new one if keys may move. */
static bool plan(struct kw_family_migration *migration, const struct kw_cli_context *cli) {
    char why[WHY_SIZE];
    const char *name = cli->args[0], *reserved = kw_families_reserved(migration->active);
    const struct kw_families *before = migration->before != NULL ? migration->before : migration->active;
    struct kw_families *after = edit(before, cli->args, cli->arg_count, why);
    if (after == NULL) return kw_import_fail(&migration->job, "Cannot change the key families: %s.", why);
    if (reserved != NULL && (migration->after == NULL || !kw_families_equal(after, migration->after))) {
        kw_import_fail(
            &migration->job,
            "Another migration is in progress ('%s' in `keyway-cli families list`). Run its command again to "
            "finish it, or run `keyway-cli families cancel`.",
            reserved);
    } else if (reserved == NULL && !kw_families_same_mapping(before, after) &&
               pattern_to_reserve(name, after, before)) {
        migration->before = kw_families_without_reserved(before);
        migration->copying = reserve(before, name, pattern_to_reserve(name, after, before));
        migration->cleaning = reserve(after, name, pattern_to_reserve(name, before, after));
        migration->after = kw_families_without_reserved(after);
    }
    kw_families_free(after);
    return !kw_import_failed(&migration->job);
}

/* ---- Running */

/* The proxy rejects this change if a client has a key with one of the new stored names. */
static bool begin(struct kw_family_migration *migration) {
    static const char conflict[] = "key '";
    redisReply *reply = set_reserved(migration, migration->copying);
    const char *error = kw_cli_reply_error(reply, reply == NULL ? "no response from the proxy" : NULL);
    const char *key = error != NULL ? strstr(error, conflict) : NULL;
    if (key != NULL)
        kw_import_fail(&migration->job,
                       "Cannot migrate, because the application uses key '%.*s', which already has the family's hash "
                       "tag. No changes were made. Rename or delete such keys first.",
                       (int)strcspn(key + strlen(conflict), "'"), key + strlen(conflict));
    else if (error != NULL)
        kw_import_fail(&migration->job, "Cannot start the migration: %s", error);
    freeReplyObject(reply);
    if (!kw_import_failed(&migration->job) && kw_family_migration_check_owner(migration) &&
        !kw_families_equal(migration->active, migration->copying))
        kw_import_fail(&migration->job, "The key families were changed concurrently. Run `keyway-cli families cancel`, "
                                        "then try again.");
    if (kw_import_failed(&migration->job)) kw_family_migration_forget(migration);
    return !kw_import_failed(&migration->job);
}

static int copy_and_switch(struct kw_family_migration *migration) {
    struct kw_import_job *job = &migration->job;
    unsigned long long deleted = 0;
    kw_import_job_run(job);
    for (unsigned i = 0; i < job->count; i++) { /* the nodes would buffer their streams */
        redisFree(job->sources[i].feed);
        job->sources[i].feed = NULL;
    }
    if (job->switched) {
        kw_report_progress("All proxies use the new names. Commands on database 0 were paused for %llums.",
                           (unsigned long long)job->paused_ms);
        kw_cli_screen_wait(READS_GRACE_MS);
        return KW_EXIT_OK;
    }
    if (!kw_import_job_report_errors(job)) kw_report_error("Interrupted. Run the same command again to resume.");
    job->error[0] = '\0';
    if (migration->impossible && clean_up(migration, true, &deleted))
        kw_report_error("The migration was canceled, and the key families are unchanged.");
    else
        kw_report_error("The migration is incomplete, but clients can use all keys. To abandon it, run `keyway-cli "
                        "families cancel`.");
    return KW_EXIT_FAILED;
}

static int finish(struct kw_family_migration *migration) {
    unsigned long long deleted = 0;
    if (!clean_up(migration, false, &deleted)) return KW_EXIT_FAILED;
    kw_report_progress("Deleted %llu key%s under the old stored names. The migration is complete.", deleted,
                       KW_CLI_PLURAL(deleted));
    return KW_EXIT_OK;
}

static int migrate(struct kw_family_migration *migration, struct kw_cli_context *cli) {
    if (!plan(migration, cli)) return KW_EXIT_FAILED;
    if (migration->copying == NULL) return KW_EXIT_OK;
    bool resumes = kw_families_reserved(migration->active) != NULL;
    if (!kw_import_check_slots(&migration->job)) return KW_EXIT_FAILED;
    /* Only an existing family can hide a key from the proxy's own check. */
    if (!resumes && kw_families_count(migration->before) > 0 && !kw_family_migration_check_unused(migration))
        return KW_EXIT_FAILED;
    if (!kw_family_migration_take_over(migration) || !kw_family_migration_fence(migration)) return KW_EXIT_FAILED;
    if (!resumes && !begin(migration)) return KW_EXIT_FAILED;
    kw_cli_screen_catch_signals();
    if (kw_families_equal(migration->active, migration->copying) && copy_and_switch(migration) != KW_EXIT_OK)
        return KW_EXIT_FAILED;
    return finish(migration);
}

static int cancel(struct kw_family_migration *migration, struct kw_cli_context *cli KW_UNUSED) {
    unsigned long long deleted = 0;
    if (kw_families_reserved(migration->active) == NULL) {
        /* A process that died before it reserved the names has left its record. */
        if (strcmp(migration->record_version, "ABSENT") != 0 && kw_family_migration_take_over(migration))
            kw_family_migration_forget(migration);
        kw_report_progress("No migration is in progress.");
        return KW_EXIT_OK;
    }
    if (migration->before == NULL) migration->before = kw_families_without_reserved(migration->active);
    if (!kw_family_migration_take_over(migration) || !kw_family_migration_fence(migration)) return KW_EXIT_FAILED;
    kw_cli_screen_catch_signals();
    if (migration->cleaning != NULL && kw_families_equal(migration->active, migration->cleaning)) {
        kw_report_progress("The proxies already use the new names, so the migration is finished instead of canceled.");
        return finish(migration);
    }
    if (!clean_up(migration, true, &deleted)) return KW_EXIT_FAILED;
    kw_report_progress("Canceled the migration, and deleted %llu copied key%s.", deleted, KW_CLI_PLURAL(deleted));
    return KW_EXIT_OK;
}

static bool open_cluster(struct kw_family_migration *migration, struct kw_cli_context *cli) {
    if (!kw_cli_naming_read(&migration->naming, cli->proxy) || !kw_cli_login_complete(&cli->login) ||
        !kw_cli_node_pool_open(&cli->pool, &cli->meta_options, &cli->login, NULL, false, cli->command))
        return false;
    migration->meta = cli->pool.meta;
    migration->options.source_login = cli->login;
    if (migration->meta != NULL)
        return kw_cli_meta_require_direct(migration->meta, cli->command) &&
               kw_import_job_open(&migration->job, &migration->options, cli->pool.topology, NULL);
    kw_report_error("Migrating a key family requires the metadata service. See docs/deploy/metadata-service.md.");
    return false;
}

static int run(struct kw_cli_context *cli, unsigned share,
               int (*action)(struct kw_family_migration *migration, struct kw_cli_context *cli), bool *migrated) {
    struct kw_family_migration migration = {.cli = cli,
                                            .options = {.noun = "migration",
                                                        .to_target = kw_family_migration_to_copy,
                                                        .to_source = kw_family_migration_to_original,
                                                        .cut_over = cut_over,
                                                        .share = share,
                                                        .ctx = &migration}};
    int code = KW_EXIT_FAILED;
    kw_random_hex(migration.id, sizeof(migration.id));
    if (open_cluster(&migration, cli)) {
        if (kw_family_migration_read(&migration, true)) code = action(&migration, cli);
        if (kw_import_failed(&migration.job)) kw_report_error("%s", migration.job.error);
    }
    *migrated = migration.copying != NULL;
    struct kw_families *lists[] = {migration.active, migration.before, migration.copying, migration.cleaning,
                                   migration.after};
    for (size_t i = 0; i < KW_ARRAY_LEN(lists); i++) kw_families_free(lists[i]);
    kw_import_job_close(&migration.job);
    kw_cli_naming_deinit(&migration.naming);
    return code;
}

int kw_cli_families_migrate(struct kw_cli_context *cli, unsigned share, bool *migrated) {
    return run(cli, share, migrate, migrated);
}

int kw_cli_families_cancel(struct kw_cli_context *cli, unsigned share) {
    bool migrated;
    return run(cli, share, cancel, &migrated);
}
