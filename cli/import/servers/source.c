/* Connects to a source, and finds out which commands and databases it has. */
#include "cli/import/servers/source.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/connect/info.h"
#include "cli/connect/link.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/target.h"
#include "cluster/catalog/command.h"
#include "cluster/redis_reply.h"

enum { ACK_MS = 1000 };

/* ---- Connections */

redisContext *kw_import_source_link(struct kw_import_source *source, unsigned database) {
    const struct kw_import_options *options = source->job->options;
    unsigned index = options->all_databases ? database : 0;
    if (index >= KW_DATABASES_MAX) {
        kw_import_job_fail(source->job,
                           "Cannot import database %u of %s, because Keyway has only databases 0 to 15. Import each "
                           "database separately, with --db and --into.",
                           database, source->address);
        return NULL;
    }
    if (source->links[index] == NULL)
        source->links[index] = kw_import_link_open(source->job, source->address, &options->source_login, database);
    return source->links[index];
}

redisReply *kw_import_source_reply(const struct kw_import_key *key) {
    return kw_import_link_reply(key->source->job, key->from, key->source->address);
}

const char *kw_import_source_info(struct kw_import_source *source, const char *section) {
    return kw_redis_reply_string(kw_import_source_ask(source, source->control, "INFO %s", section));
}

/* A server that has the command rejects this call for its arguments. */
static bool has_command(struct kw_import_source *source, const char *name) {
    const redisReply *reply = kw_import_source_ask(source, source->control, "%s", name);
    return kw_redis_reply_is(reply, REDIS_REPLY_ERROR) && strstr(reply->str, "unknown command") == NULL;
}

/* If the source denies COMMAND, each unknown command causes a rescan. */
static void learn_commands(struct kw_import_source *source) {
    const redisReply *reply = kw_import_source_ask(source, source->control, "COMMAND");
    if (reply != NULL) (void)kw_command_registry_learn_reply(reply);
    source->has_field_ttls = has_command(source, "HPEXPIRETIME");
    source->has_xdelex = has_command(source, "XDELEX");
}

/* The key `limiter:42:hour` would arrive as `limiter:{42}:hour`, and its application would miss it. */
static bool has_stored_names(struct kw_import_source *source) {
    if (source->job->topology == NULL || !source->job->options->target_is_proxy) return false;
    return kw_redis_reply_info_number(kw_import_source_info(source, "keyway"), "keyway_families_serial") > 0;
}

bool kw_import_source_open(struct kw_import_source *source) {
    const struct kw_import_options *options = source->job->options;
    source->control = kw_import_source_link(source, options->database);
    if (source->control == NULL) return false;
    const char *info = kw_import_source_info(source, "server");
    kw_redis_reply_info_text(info, "run_id", source->run_id, sizeof(source->run_id));
    source->expires_at = kw_redis_reply_info_number(info, "redis_version") >= 7;
    learn_commands(source);
    if (!has_stored_names(source)) return true;
    kw_import_job_fail(source->job,
                       "%s belongs to a Keyway cluster that has used key families, so its keys may be stored under "
                       "other names. Use `keyway-cli backup` and `keyway-cli restore` instead.",
                       source->address);
    return false;
}

void kw_import_source_disconnect(struct kw_import_source *source) {
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) redisFree(source->links[i]);
    redisFree(source->feed);
    memset((void *)source->links, 0, sizeof(source->links));
    source->control = source->feed = NULL;
}

/* Offset 0 never counts toward a client's WAIT, and keeps FAILOVER from choosing the job as the new primary. */
void kw_import_source_heartbeat(struct kw_import_source *source) {
    if (source->feed == NULL || kw_clock_ms() - source->acked_ms < ACK_MS) return;
    source->acked_ms = kw_clock_ms();
    (void)redisAppendCommand(source->feed, "REPLCONF ACK 0");
    (void)kw_cli_link_flush(source->feed);
}

/* ---- Databases */

/* The reply has a line such as "db3:keys=12,expires=0" for each database that has keys. */
void kw_import_source_read_databases(struct kw_import_source *source) {
    const struct kw_import_options *options = source->job->options;
    const redisReply *reply = kw_import_source_ask(source, source->control, "INFO keyspace");
    const char *line = kw_redis_reply_string(reply);
    source->databases = kw_cli_info_databases(line);
    if (line[0] == '\0')
        kw_import_job_fail(source->job, "Cannot list the databases of %s: %s", source->address,
                           kw_redis_reply_error(reply, "no response"));
    source->highest = 0;
    source->keys = 0;
    while ((line = strstr(line, "\ndb")) != NULL) {
        char *end;
        unsigned database = (unsigned)strtoul(line + strlen("\ndb"), &end, 10);
        line = end;
        if (strncmp(line, ":keys=", strlen(":keys=")) != 0) continue;
        unsigned long long keys = strtoull(line + strlen(":keys="), NULL, 10);
        if (keys == 0) continue;
        if (options->all_databases || database == options->database) source->keys += keys;
        if (database > source->highest) source->highest = database;
    }
}

void kw_import_source_refresh_databases(struct kw_import_source *source) {
    kw_import_source_read_databases(source);
    if (!source->job->options->all_databases || kw_import_source_link(source, source->highest) == NULL) return;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if (source->databases >> database & 1) (void)kw_import_target_link(source->job, database);
    }
}

long long kw_import_source_total_bytes(struct kw_import_job *job) {
    long long bytes = 0;
    for (unsigned i = 0; i < job->count; i++)
        bytes += kw_redis_reply_info_number(kw_import_source_info(&job->sources[i], "memory"), "used_memory_dataset");
    return bytes;
}
