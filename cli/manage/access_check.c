/* Checks that the metadata nodes can log in to Redis nodes, before `attach`, `create` or `node add` changes anything.
 */
#include "cli/manage/access_check.h"

#include <stdio.h>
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
    bool *warned; /* owned; one per Redis node, so that the metadata nodes do not repeat a warning */
};

static bool fail(const struct check *check, long long member, const struct kw_seed *node, const char *why) {
    kw_report_error("Command '%s' failed: metadata node %lld cannot log in to Redis node %s:%u (%s). It could not "
                    "perform a failover, so no changes were made. Check 'cluster-username', 'cluster-password' and "
                    "'tls-cluster' on every metadata node, and the network.",
                    check->command, member, node->host, node->port, why);
    return false;
}

static bool fail_unsafe(const struct check *check, const struct kw_seed *node, const char *risk) {
    kw_report_error("Command '%s' failed: Redis node %s:%u would lose data at its next start, so no changes were made. "
                    "%s",
                    check->command, node->host, node->port, risk);
    return false;
}

static void warn(const struct check *check, long long member, unsigned index, const char *detail) {
    KW_ASSERT(index < check->count);
    if (check->warned[index]) return;
    check->warned[index] = true;
    kw_report_error("Warning: Metadata node %lld has limited or no access to Redis node %s:%u: %s", member,
                    check->nodes[index].host, check->nodes[index].port, detail);
}

static bool skip(long long member, const char *why) {
    kw_report_error("Warning: Cannot check whether metadata node %lld can log in to Redis: %s. Run `keyway-cli status` "
                    "when it is running and up to date.",
                    member, why);
    return true;
}

static bool check_nodes(const struct check *check, long long member, redisContext *link) {
    char result[16], detail[TEXT_SIZE];
    unsigned unreachable = 0;
    for (unsigned i = 0; i < check->count; i++) {
        const struct kw_seed *node = &check->nodes[i];
        redisReply *reply = kw_cli_link_command(link, "KEYWAY CHECK %s %u", node->host, node->port);
        if (reply == NULL) return skip(member, "no response");
        bool error = reply->type == REDIS_REPLY_ERROR;
        (void)snprintf(result, sizeof(result), "%s", kw_redis_map_string(reply, "result"));
        (void)snprintf(detail, sizeof(detail), "%s", error ? reply->str : kw_redis_map_string(reply, "detail"));
        freeReplyObject(reply);
        if (error) return skip(member, detail);
        unreachable += strcmp(result, "unreachable") == 0;
        if (strcmp(result, "rejected") == 0 || unreachable == check->count) return fail(check, member, node, detail);
        if (strcmp(result, "unsafe") == 0) return fail_unsafe(check, node, detail);
        if (strcmp(result, "ok") != 0) warn(check, member, i, detail);
    }
    return true;
}

static bool check_member(const struct check *check, const redisReply *member, const char *secret) {
    char error[TEXT_SIZE];
    long long id = kw_redis_map_int(member, "id", 0);
    struct kw_cli_login login = {.password = secret, .peer = KW_TLS_META};
    redisContext *link =
        kw_cli_link_open_at(&login, kw_redis_map_string(member, "address"), CHECK_TIMEOUT_MS, error, sizeof(error));
    if (link == NULL) return skip(id, error);
    bool passed = check_nodes(check, id, link);
    redisFree(link);
    return passed;
}

/* Sends KEYWAY CHECK to every metadata node, because each has its own credentials and TLS settings. */
bool kw_cli_access_check(struct kw_cli_meta_link *link, const char *command, const struct kw_seed *nodes,
                         unsigned count) {
    KW_ASSERT(count > 0);
    if (!kw_cli_meta_require_direct(link, command)) return false;
    struct check check = {command, nodes, count, kw_calloc(count + 1, sizeof(bool))};
    const redisReply *status = kw_cli_meta_query(link, "STATUS", command);
    bool passed = status != NULL;
    KW_REDIS_FOREACH (member, kw_redis_map_get(status, "members"))
        passed = passed && check_member(&check, member, link->target.secret);
    kw_free(check.warned);
    return passed;
}
