/* Connects to the target on first use, checks its identity, and claims the databases that the job writes to. */
#include "cli/import/servers/target.h"

#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/connect/link.h"
#include "cli/import/servers/identity.h"
#include "cli/import/servers/link.h"
#include "cluster/redis_reply.h"

long long kw_import_target_count_keys(struct kw_import_job *job, unsigned database) {
    const redisReply *reply = kw_import_target_ask(job, job->targets[database], "DBSIZE");
    if (!kw_redis_reply_is(reply, REDIS_REPLY_INTEGER))
        kw_import_job_fail(job, "Cannot check that database %u on %s is empty: %s", database, job->options->target,
                           kw_redis_reply_error(reply, "no response"));
    return kw_redis_reply_int(reply, 0);
}

bool kw_import_target_check_empty(struct kw_import_job *job, unsigned database) {
    const struct kw_import_options *options = job->options;
    long long keys = kw_import_target_count_keys(job, database);
    if (keys == 0) return !kw_import_job_failed(job);
    return kw_import_job_fail(job,
                              "Cannot %s into database %u on %s because it is not empty (DBSIZE is %lld). If you have "
                              "already cut over, those keys are your live data. "
                              "If a stopped %s has left them, add --flush-target to delete them and start over. %s",
                              options->noun, database, options->target, keys, options->noun, options->not_empty_hint);
}

static bool claim(struct kw_import_job *job, unsigned database) {
    KW_ASSERT((job->claimed >> database & 1) == 0);
    if (job->checked_target && !job->options->overwrites && !kw_import_target_check_empty(job, database)) return false;
    job->claimed |= 1U << database;
    return true;
}

/* Each connection is checked, because a load balancer can send it elsewhere than the previous one. */
static redisContext *open_target(struct kw_import_job *job, unsigned database) {
    if (kw_import_job_failed(job)) return NULL;
    redisContext *link = kw_import_link_open(job, job->options->target, &job->options->target_login, database);
    enum kw_import_identity identity = link != NULL ? kw_import_identity_query(job, link) : KW_IMPORT_UNKNOWN_TARGET;
    if (identity == KW_IMPORT_SAME_TARGET) return link;
    redisFree(link);
    job->is_unreachable = identity == KW_IMPORT_UNKNOWN_TARGET;
    kw_import_job_fail(job, "Cannot open database %u on %s: it does not respond to INFO.", database,
                       job->options->target);
    return NULL;
}

/* Notes how the target knows the connection, so that the job can close it there after losing it. */
static redisContext *open_writer(struct kw_import_job *job, unsigned database) {
    struct kw_import_writer *writer = &job->writers[database];
    redisContext *link = open_target(job, database);
    if (link == NULL) return NULL;
    /* Only each key's own writes need an order. If the user may not opt out, the job is slower, but still correct. */
    if (job->options->target_is_proxy) freeReplyObject(kw_cli_link_command(link, "KEYWAY CONSISTENCY PER-SLOT"));
    redisReply *reply = kw_cli_link_command(link, "CLIENT INFO");
    const char *info = kw_redis_reply_string(reply), *address = strstr(info, " addr=");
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

redisContext *kw_import_target_control(struct kw_import_job *job) {
    if (job->control == NULL) job->control = open_target(job, 0);
    return job->control;
}

void kw_import_target_disconnect(struct kw_import_job *job) {
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) {
        redisFree(job->targets[i]);
        job->targets[i] = NULL;
    }
    redisFree(job->control);
    job->control = NULL;
}

redisReply *kw_import_target_reply(const struct kw_import_key *key) {
    return kw_import_link_reply(key->source->job, key->to, key->source->job->options->target);
}
