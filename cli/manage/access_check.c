/* Checks that the metadata nodes can log in to Redis nodes, before `attach`, `create` or `node add` changes anything.
 */
#include "cli/manage/access_check.h"

#include <string.h>

#include "base/alloc.h"
#include "cli/connect/link.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { CHECK_TIMEOUT_MS = 10000, TEXT_SIZE = 512 };

struct check {
    const char *command;
    const struct kw_seed *nodes;
    unsigned count;
    bool *warned;         /* owned; one per Redis node, so that the metadata nodes do not repeat a warning */
    unsigned unreachable; /* from the metadata node that is being checked */
};

static bool skip(long long member, const char *why) {
    kw_report_error("Warning: Cannot check whether metadata node %lld can log in to Redis: %s. Run `keyway-cli status` "
                    "when it is running and up to date.",
                    member, why);
    return true;
}

/* Returns false after reporting a result of KEYWAY CHECK that rules out the change. */
static bool accept_result(struct check *check, long long member, unsigned index, const redisReply *reply) {
    KW_ASSERT(index < check->count);
    const struct kw_seed *node = &check->nodes[index];
    const char *result = kw_redis_reply_map_string(reply, "result"),
               *detail = kw_redis_reply_map_string(reply, "detail");
    check->unreachable += strcmp(result, "unreachable") == 0;
    if (strcmp(result, "rejected") == 0 || check->unreachable == check->count)
        return kw_report_error("Command '%s' failed: metadata node %lld cannot log in to Redis node %s:%u (%s). It "
                               "could not perform a failover, so no changes were made. Check 'cluster-username', "
                               "'cluster-password' and 'tls-cluster' on every metadata node, and the network.",
                               check->command, member, node->host, node->port, detail);
    if (strcmp(result, "unsafe") == 0)
        return kw_report_error(
            "Command '%s' failed: Redis node %s:%u would lose data at its next start, so no changes were made. %s",
            check->command, node->host, node->port, detail);
    if (strcmp(result, "ok") == 0 || check->warned[index]) return true;
    check->warned[index] = true;
    kw_report_error("Warning: Metadata node %lld has limited or no access to Redis node %s:%u: %s", member, node->host,
                    node->port, detail);
    return true;
}

static bool check_member(struct check *check, const redisReply *member, const char *secret) {
    char error[TEXT_SIZE];
    long long id = kw_redis_reply_map_int(member, "id", 0);
    struct kw_cli_login login = {.password = secret, .peer = KW_TLS_META};
    redisContext *link = kw_cli_link_open_at(&login, kw_redis_reply_map_string(member, "address"), CHECK_TIMEOUT_MS,
                                             error, sizeof(error));
    if (link == NULL) return skip(id, error);
    bool passed = true, responds = true;
    check->unreachable = 0;
    for (unsigned i = 0; i < check->count && passed && responds; i++) {
        redisReply *reply = kw_cli_link_command(link, "KEYWAY CHECK %s %u", check->nodes[i].host, check->nodes[i].port);
        responds = reply != NULL && reply->type != REDIS_REPLY_ERROR;
        passed = responds ? accept_result(check, id, i, reply) : skip(id, kw_redis_reply_error(reply, "no response"));
        freeReplyObject(reply);
    }
    redisFree(link);
    return passed;
}

/* Sends KEYWAY CHECK to every metadata node, because each has its own credentials and TLS settings. */
bool kw_cli_access_check(struct kw_cli_meta_link *link, const char *command, const struct kw_seed *nodes,
                         unsigned count) {
    KW_ASSERT(count > 0);
    if (!kw_cli_meta_require_direct(link, command)) return false;
    struct check check = {command, nodes, count, .warned = kw_calloc(count + 1, sizeof(bool))};
    const redisReply *status = kw_cli_meta_query(link, "STATUS", command);
    bool passed = status != NULL;
    KW_REDIS_REPLY_FOREACH (member, kw_redis_reply_map_get(status, "members"))
        passed = passed && check_member(&check, member, link->target.secret);
    kw_free(check.warned);
    return passed;
}
