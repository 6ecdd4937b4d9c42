/*
 * The connections of a job to its sources and its target. Every database has its own connection, so a pipeline can mix
 * databases without SELECT. A lost connection fails the job. Only reconnect.c clears that error.
 */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"
#include "cli/import/job.h"
#include "cli/lib/process.h"
#include "cli/lib/screen.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 30000, STALL_MS = 1000, RETRY_MS = 20 };

bool kw_import_fail(struct kw_import_job *job, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    if (!kw_import_failed(job)) (void)vsnprintf(job->error, sizeof(job->error), fmt, args);
    va_end(args);
    return false;
}

bool kw_import_fail_request(struct kw_import_job *job, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    if (!kw_import_request_failed(job)) (void)vsnprintf(job->request_error, sizeof(job->request_error), fmt, args);
    va_end(args);
    return false;
}

void kw_import_start_again(struct kw_import_job *job, const char *fmt, ...) {
    va_list args;
    if (job->needs_rescan) return;
    va_start(args, fmt);
    (void)vsnprintf(job->rescan_reason, sizeof(job->rescan_reason), fmt, args);
    va_end(args);
    if (job->options->inspect != NULL)
        kw_import_fail(job, "The comparison stopped because %s. Run the same command again.", job->rescan_reason);
    job->needs_rescan = true;
}

/* ---- The primaries of a source cluster */

struct kw_import *kw_import_find_source(struct kw_import_job *job, const char *address) {
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        if (strcmp(import->address, address) == 0) return import;
    }
    return NULL;
}

/* Each call queries another node, because any of them may be down or outdated. */
static void refresh_topology(struct kw_import_job *job) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    const char *address = job->topology->nodes[job->queries++ % job->topology->node_count].addr;
    struct kw_topology *fresh = kw_cli_topology_fetch(&job->options->source_login, address, STALL_MS, true, error);
    bool is_usable = fresh != NULL && fresh->owned_slots == KW_SLOT_COUNT;
    kw_topology_unref(is_usable ? job->topology : fresh);
    if (is_usable) job->topology = fresh;
}

const struct kw_topo_node *kw_import_find_primary(struct kw_import *import) {
    struct kw_import_job *job = import->job;
    const struct kw_topo_node *found = NULL;
    refresh_topology(job);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        const struct kw_topo_node *owner = &job->topology->nodes[job->topology->owner[slot]];
        if (strcmp(owner->addr, import->address) == 0) return owner;
        if (&job->sources[job->owners[slot]] == import && kw_import_find_source(job, owner->addr) == NULL)
            found = owner;
    }
    return found;
}

/* Returns true if `address` is a source, and one node reports that its shard has another primary. */
static bool is_replaced(struct kw_import_job *job, const char *address) {
    struct kw_import *import = job->topology != NULL ? kw_import_find_source(job, address) : NULL;
    const struct kw_topo_node *primary = import != NULL ? kw_import_find_primary(import) : NULL;
    return primary != NULL && strcmp(primary->addr, address) != 0;
}

/* ---- Connections */

static redisContext *open_database(struct kw_import_job *job, const char *address, const struct kw_cli_login *login,
                                   unsigned database) {
    char error[256];
    if (kw_import_failed(job)) return NULL;
    redisContext *link = kw_cli_link_open_at(login, address, TIMEOUT_MS, error, sizeof(error));
    if (link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "SELECT %u", database)) return link;
    kw_import_fail(job, "Cannot open database %u on %s: %s", database, address, error);
    redisFree(link);
    return NULL;
}

redisContext *kw_import_source_link(struct kw_import *import, unsigned database) {
    const struct kw_import_options *options = import->job->options;
    unsigned index = options->all_databases ? database : 0;
    if (index >= KW_DATABASES_MAX) {
        kw_import_fail(import->job,
                       "Cannot import database %u of %s, because Keyway has only databases 0 to 15. Import each "
                       "database separately, with --db and --into.",
                       database, import->address);
        return NULL;
    }
    if (import->links[index] == NULL)
        import->links[index] = open_database(import->job, import->address, &options->source_login, database);
    return import->links[index];
}

long long kw_import_count_keys(struct kw_import_job *job, unsigned database) {
    const redisReply *reply = kw_import_ask_target(job, job->targets[database], "DBSIZE");
    if (!kw_redis_is(reply, REDIS_REPLY_INTEGER))
        kw_import_fail(job, "Cannot check that database %u on %s is empty: %s", database, job->options->target,
                       kw_redis_error(reply, "no response"));
    return kw_redis_int(reply, 0);
}

bool kw_import_check_empty(struct kw_import_job *job, unsigned database) {
    const struct kw_import_options *options = job->options;
    long long keys = kw_import_count_keys(job, database);
    if (keys == 0) return !kw_import_failed(job);
    return kw_import_fail(job,
                          "Cannot %s into database %u on %s because it is not empty (DBSIZE is %lld). If you have "
                          "already cut over, those keys are your live data. "
                          "If a stopped %s has left them, add --flush-target to delete them and start over. %s",
                          options->noun, database, options->target, keys, options->noun, options->not_empty_hint);
}

static bool claim(struct kw_import_job *job, unsigned database) {
    KW_ASSERT((job->claimed >> database & 1) == 0);
    if (job->checked_target && !job->options->overwrites && !kw_import_check_empty(job, database)) return false;
    job->claimed |= 1U << database;
    return true;
}

/* Each connection is checked, because a load balancer can send it elsewhere than the previous one. */
static redisContext *open_target(struct kw_import_job *job, unsigned database) {
    if (kw_import_failed(job)) return NULL;
    redisContext *link = open_database(job, job->options->target, &job->options->target_login, database);
    enum kw_import_identity identity = link != NULL ? kw_import_identity_query(job, link) : KW_IMPORT_UNKNOWN_TARGET;
    if (identity == KW_IMPORT_SAME_TARGET) return link;
    redisFree(link);
    job->is_unreachable = identity == KW_IMPORT_UNKNOWN_TARGET;
    kw_import_fail(job, "Cannot open database %u on %s: it does not respond to INFO.", database, job->options->target);
    return NULL;
}

/* Notes how the target knows the connection, so that the job can close it there after losing it. */
static redisContext *open_writer(struct kw_import_job *job, unsigned database) {
    struct kw_import_writer *writer = &job->writers[database];
    redisContext *link = open_target(job, database);
    if (link == NULL) return NULL;
    redisReply *reply = kw_cli_link_command(link, "CLIENT INFO");
    const char *info = kw_redis_string(reply), *address = strstr(info, " addr=");
    *writer = (struct kw_import_writer){0};
    if (address != NULL && strncmp(info, "id=", strlen("id=")) == 0) {
        address += strlen(" addr=");
        writer->id = strtoll(info + strlen("id="), NULL, 10);
        (void)snprintf(writer->address, sizeof(writer->address), "%.*s", (int)strcspn(address, " "), address);
    }
    freeReplyObject(reply);
    return link;
}

redisContext *kw_import_target_link(struct kw_import_job *job, unsigned database) {
    KW_ASSERT(database < KW_DATABASES_MAX);
    redisContext **link = &job->targets[database];
    if (*link == NULL) *link = open_writer(job, database);
    return *link != NULL && (job->claimed >> database & 1 || claim(job, database)) ? *link : NULL;
}

redisContext *kw_import_control_link(struct kw_import_job *job) {
    if (job->control == NULL) job->control = open_target(job, 0);
    return job->control;
}

void kw_import_disconnect_target(struct kw_import_job *job) {
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) {
        redisFree(job->targets[i]);
        job->targets[i] = NULL;
    }
    redisFree(job->control);
    job->control = NULL;
}

/* ---- Replies */

bool kw_import_wait(struct kw_import_job *job, redisContext *link, const char *address) {
    struct pollfd poller = {.fd = link->fd, .events = POLLIN};
    uint64_t begun_ms = kw_clock_ms();
    while (poll(&poller, 1, STALL_MS) <= 0) {
        unsigned long long waited_ms = kw_clock_ms() - begun_ms;
        if (waited_ms < STALL_MS) continue;
        kw_cli_link_wake(link);
        kw_import_show_status(job, "Waiting for %s, which has not responded for %llus.", address, waited_ms / 1000);
        if (waited_ms < TIMEOUT_MS && !kw_cli_screen_interrupted() && !is_replaced(job, address)) continue;
        link->err = REDIS_ERR_OTHER; /* a late reply must not be taken for that of another command */
        return kw_import_fail(job, "%s has not responded for %llus.", address, waited_ms / 1000);
    }
    return true;
}

redisReply *kw_import_reply(struct kw_import_job *job, redisContext *link, const char *address) {
    void *reply = NULL;
    (void)kw_cli_link_flush(link);
    while (link->err == 0 && redisGetReplyFromReader(link, &reply) == REDIS_OK && reply == NULL &&
           kw_import_wait(job, link, address))
        (void)redisBufferRead(link);
    if (reply == NULL) kw_import_fail(job, "Lost the connection to %s (%s).", address, link->errstr);
    return reply;
}

redisReply *kw_import_source_reply(const struct kw_import_key *key) {
    return kw_import_reply(key->source->job, key->from, key->source->address);
}

redisReply *kw_import_target_reply(const struct kw_import_key *key) {
    return kw_import_reply(key->source->job, key->to, key->source->job->options->target);
}

const redisReply *kw_import_ask(struct kw_import_job *job, redisContext *link, const char *address, const char *format,
                                ...) {
    for (uint64_t deadline_ms = kw_clock_ms() + TIMEOUT_MS; link != NULL; kw_process_pause_ms(RETRY_MS)) {
        va_list args;
        va_start(args, format);
        (void)redisvAppendCommand(link, format, args);
        va_end(args);
        freeReplyObject(job->reply);
        job->reply = kw_import_reply(job, link, address);
        const char *error = kw_redis_error(job->reply, "");
        bool is_rejected = kw_module_is_rejection(error) || strstr(error, KW_NO_PRIMARY) != NULL;
        if (!is_rejected || kw_clock_ms() >= deadline_ms || kw_cli_screen_interrupted()) return job->reply;
        kw_import_show_status(job, "Waiting for %s, because %s.", address,
                              strstr(error, "no lease") != NULL ? "a primary has no lease"
                                                                : "keys are locked or unavailable");
    }
    return NULL;
}

const char *kw_import_source_info(struct kw_import *import, const char *section) {
    return kw_redis_string(kw_import_ask_source(import, import->source, "INFO %s", section));
}

redisReply *kw_import_keep(struct kw_import_job *job, const redisReply *reply) {
    KW_ASSERT(reply == NULL || reply == job->reply);
    if (reply != NULL) job->reply = NULL;
    return (redisReply *)reply;
}

/* ---- Databases */

unsigned kw_import_parse_databases(const char *info) {
    unsigned databases = 0;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        char line[24];
        (void)snprintf(line, sizeof(line), "\ndb%u:keys=", database);
        if (strstr(info, line) != NULL) databases |= 1U << database;
    }
    return databases;
}

/* The reply has a line such as "db3:keys=12,expires=0" for each database that has keys. */
void kw_import_read_databases(struct kw_import *import) {
    const struct kw_import_options *options = import->job->options;
    const redisReply *reply = kw_import_ask_source(import, import->source, "INFO keyspace");
    const char *line = kw_redis_string(reply);
    import->databases = kw_import_parse_databases(line);
    if (line[0] == '\0')
        kw_import_fail(import->job, "Cannot list the databases of %s: %s", import->address,
                       kw_redis_error(reply, "no response"));
    import->highest = 0;
    import->keys = 0;
    while ((line = strstr(line, "\ndb")) != NULL) {
        char *end;
        unsigned database = (unsigned)strtoul(line + strlen("\ndb"), &end, 10);
        line = end;
        if (strncmp(line, ":keys=", strlen(":keys=")) != 0) continue;
        unsigned long long keys = strtoull(line + strlen(":keys="), NULL, 10);
        if (keys == 0) continue;
        if (options->all_databases || database == options->database) import->keys += keys;
        if (database > import->highest) import->highest = database;
    }
}

void kw_import_refresh_databases(struct kw_import *import) {
    kw_import_read_databases(import);
    if (!import->job->options->all_databases || kw_import_source_link(import, import->highest) == NULL) return;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if (import->databases >> database & 1) (void)kw_import_target_link(import->job, database);
    }
}
