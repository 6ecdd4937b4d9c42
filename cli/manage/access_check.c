/* See access_check.h. Each metadata node has its own credentials and TLS settings, so each is sent KEYWAY CHECK. */
#include "cli/manage/access_check.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/manage/meta.h"

enum { TIMEOUT_MS = 10000, TEXT_SIZE = 512 };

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

static void warn(const struct check *check, long long member, unsigned index, const char *detail) {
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
        (void)snprintf(result, sizeof(result), "%s", kw_cli_map_text(reply, "result"));
        (void)snprintf(detail, sizeof(detail), "%s", error ? reply->str : kw_cli_map_text(reply, "detail"));
        freeReplyObject(reply);
        if (error) return skip(member, detail);
        unreachable += strcmp(result, "unreachable") == 0;
        if (strcmp(result, "rejected") == 0 || unreachable == check->count) return fail(check, member, node, detail);
        if (strcmp(result, "ok") != 0) warn(check, member, i, detail);
    }
    return true;
}

static bool check_member(const struct check *check, const redisReply *member, const char *secret) {
    char error[TEXT_SIZE];
    struct kw_seed *address = NULL;
    long long id = kw_cli_map_int(member, "id", 0);
    if (kw_seeds_parse(&address, kw_cli_map_text(member, "address"), error, sizeof(error)) < 0) return skip(id, error);
    redisContext *link =
        kw_cli_link_open_at(KW_TLS_META, address->host, address->port, NULL, secret, TIMEOUT_MS, error, sizeof(error));
    kw_free(address);
    if (link == NULL) return skip(id, error);
    bool passed = check_nodes(check, id, link);
    redisFree(link);
    return passed;
}

bool kw_cli_access_check(const struct kw_cli_meta_target *target, const char *command, const struct kw_seed *nodes,
                         unsigned count) {
    struct check check = {command, nodes, count, kw_calloc(count + 1, sizeof(bool))};
    struct kw_cli_meta_link *link = kw_cli_meta_link_new(target);
    redisReply *status = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "STATUS", NULL);
    bool passed = status != NULL;
    if (!passed) (void)kw_cli_meta_failed(link, target, command);
    const redisReply *members = kw_cli_map_get(status, "members");
    for (size_t i = 0; passed && i < kw_cli_list_len(members); i++) {
        passed = check_member(&check, kw_cli_list_at(members, i), target->secret);
    }
    if (status != NULL) freeReplyObject(status);
    kw_cli_meta_link_free(link);
    kw_free(check.warned);
    return passed;
}
