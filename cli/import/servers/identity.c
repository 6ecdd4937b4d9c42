/*
 * Checks that the target's address still leads to the deployment that the job began with. A DNS name, a load balancer
 * or a proxy can be pointed at another one, whose keys the job would overwrite, and delete in its next rescan.
 *
 * The target is the same if it still has one of the IDs that it has last reported. A cluster has node IDs. A standalone
 * server has a run ID and replication IDs, which a restart may replace. It is then accepted if it has no keys to lose.
 */
#include "cli/import/servers/identity.h"

#include <string.h>

#include "base/args.h"
#include "cli/connect/info.h"
#include "cli/connect/link.h"
#include "cluster/redis_reply.h"

static bool is_id_field(const struct kw_import_job *job, struct kw_arg name) {
    if (job->options->target_is_proxy) return kw_arg_equals(name, "cluster_node_id");
    return kw_arg_equals(name, "run_id") || kw_arg_equals(name, "master_replid") ||
           kw_arg_equals(name, "master_replid2");
}

/* Adds the IDs in the reply to `ids`. Returns true if the job knows one of them. */
static bool read_ids(const struct kw_import_job *job, const char *info, struct kw_args *ids) {
    bool is_known = false;
    for (struct kw_arg rest = kw_arg_of(info); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n'), name = kw_arg_cut(&line, ':'), id = kw_arg_cut(&line, '\r');
        if (!is_id_field(job, name) || id.len == 0) continue;
        if (strspn(id.data, "0") >= id.len) continue; /* an unused replication ID */
        kw_args_add(ids, &id, 1);
        is_known = is_known || kw_args_contain(&job->target_ids, id);
    }
    return is_known;
}

/* Judges a target that has none of the known IDs. */
static enum kw_import_identity judge_stranger(const struct kw_import_job *job, const char *info) {
    if (job->options->target_is_proxy) return KW_IMPORT_OTHER_TARGET;
    if (kw_redis_reply_info_is(info, "loading", "1")) return KW_IMPORT_UNKNOWN_TARGET;
    return kw_cli_info_databases(info) & job->claimed ? KW_IMPORT_OTHER_TARGET : KW_IMPORT_SAME_TARGET;
}

const char *kw_import_identity_command(const struct kw_import_job *job) {
    return job->options->target_is_proxy ? "INFO shards" : "INFO default";
}

enum kw_import_identity kw_import_identity_check(struct kw_import_job *job, const char *info) {
    struct kw_args ids = {0};
    enum kw_import_identity identity = KW_IMPORT_SAME_TARGET;
    if (!read_ids(job, info, &ids) && job->target_ids.argc > 0)
        identity = ids.argc > 0 ? judge_stranger(job, info) : KW_IMPORT_UNKNOWN_TARGET;
    if (identity == KW_IMPORT_SAME_TARGET) {
        kw_args_deinit(&job->target_ids);
        job->target_ids = ids;
        return identity;
    }
    kw_args_deinit(&ids);
    if (identity == KW_IMPORT_UNKNOWN_TARGET) return identity;
    job->error[0] = '\0';
    kw_import_job_fail(
        job,
        "The %s stopped because %s no longer leads to the same %s. Nothing was written there since. Check "
        "the address, and start over.",
        job->options->noun, job->options->target,
        job->options->target_is_proxy ? "cluster" : "server process, and the new one has keys");
    return identity;
}

enum kw_import_identity kw_import_identity_query(struct kw_import_job *job, redisContext *link) {
    redisReply *reply = kw_cli_link_command(link, kw_import_identity_command(job));
    enum kw_import_identity identity = kw_import_identity_check(job, kw_redis_reply_string(reply));
    freeReplyObject(reply);
    return identity;
}
