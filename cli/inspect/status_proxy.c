/*
 * The status of a cluster according to one proxy, for deployments without a metadata service and for its outages. It
 * comes from INFO, so it lists each shard's primary but only the number of its replicas.
 */
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cli/inspect/status.h"
#include "cli/lib/cluster.h"
#include "cli/lib/json.h"
#include "cli/lib/link.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/lib/text.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

enum { TIMEOUT_MS = 10000 }; /* INFO waits for unresponsive shards */

static void check_shards(struct kw_cli_status *status) {
    struct kw_cli_info_shard shard;
    long long served = 0, assigned = 0;
    for (const char *at = status->proxy_info->str; kw_cli_info_next_shard(&at, &shard);) {
        assigned += shard.slots;
        if (strcmp(shard.state, "ok") == 0)
            served += shard.slots;
        else
            kw_str_printf(&status->reasons, "The shard of primary %s is DOWN (%s): %u of %d slots are unavailable.\n",
                          shard.primary, shard.state, shard.slots, KW_SLOT_COUNT);
    }
    if (assigned < KW_SLOT_COUNT)
        kw_str_printf(&status->reasons, "%lld of %d slots are unassigned, so their keys are unavailable.\n",
                      KW_SLOT_COUNT - assigned, KW_SLOT_COUNT);
    status->proxy_unavailable_slots = KW_SLOT_COUNT - served;
}

void kw_cli_status_read_proxy(struct kw_cli_status *status, const struct kw_cli_target *target) {
    char error[256];
    redisContext *proxy = kw_cli_link_open_any_proxy(target->proxies, target->proxy_count, TIMEOUT_MS,
                                                     status->proxy_address, error, sizeof(error));
    redisReply *info = kw_cli_link_command(proxy, "INFO keyway metadata");
    redisFree(proxy);
    if (strstr(kw_redis_string(info), "\nproxy_id:") == NULL || info->type == REDIS_REPLY_ERROR) {
        freeReplyObject(info);
        return;
    }
    status->proxy_info = info;
    status->reached = true;
    check_shards(status);
    if (kw_redis_info_is(info->str, "meta_configured", "1"))
        kw_str_printf(&status->reasons,
                      "Cannot get the status from the metadata service. If it is down, automatic failover and locks "
                      "are unavailable. Last error: %s\n",
                      status->error);
}

void kw_cli_status_proxy_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out) {
    const char *info = status->proxy_info->str;
    char version[32], link[16];
    struct kw_cli_info_shard shard;
    struct kw_cli_table table = {.titles = {"#", "PRIMARY", "STATE", ">REPLICAS", ">SLOTS"}};
    kw_str_printf(out, "\nproxy     %s, version %s\n", status->proxy_address,
                  kw_redis_info_text(info, "keyway_version", version, sizeof(version)));
    if (kw_redis_info_is(info, "meta_configured", "1"))
        kw_str_printf(out, "metadata  the proxy's connection is %s\n",
                      kw_redis_info_text(info, "meta_link", link, sizeof(link)));
    else
        kw_str_append_text(out, "metadata  not configured\n");
    long long shards = kw_redis_info_number(info, "shards");
    kw_str_printf(out, "cluster   %lld shard%s, %lld of %d slots available\n\nSHARDS\n", shards, KW_CLI_PLURAL(shards),
                  KW_SLOT_COUNT - status->proxy_unavailable_slots, KW_SLOT_COUNT);
    while (kw_cli_info_next_shard(&info, &shard)) {
        kw_cli_table_number(&table, shard.id);
        kw_cli_table_text(&table, shard.primary);
        kw_cli_table_text(&table, shard.state);
        kw_cli_table_number(&table, shard.replicas);
        kw_cli_table_number(&table, shard.slots);
    }
    kw_cli_table_print(&table, width, out);
}

json_t *kw_cli_status_proxy_json(const struct kw_cli_status *status, json_t *object) {
    struct kw_cli_info_shard shard;
    json_t *shards = json_array();
    for (const char *at = status->proxy_info->str; kw_cli_info_next_shard(&at, &shard);) {
        json_array_append_new(shards, json_pack("{si so si si si}", "shard", shard.id, "address",
                                                kw_json_text(shard.primary), "slot_count", shard.slots, "replica_count",
                                                shard.replicas, "down", strcmp(shard.state, "ok") != 0));
    }
    return kw_cli_json_add(object, "{sI s[] sn so so}", "unavailable_slots", status->proxy_unavailable_slots,
                           "warnings", "metadata", "proxy", kw_json_text(status->proxy_address), "shards", shards);
}
