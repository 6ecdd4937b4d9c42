/* Each proxy reports the version of the record that it enforces, and KEYWAY PROXIES lists it. */
#include "cli/backup/restore_notice.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/clock.h"
#include "base/random.h"
#include "cli/connect/link.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"

enum { ROUND_TRIPS_MS = 500, REOPEN_MS = 3000, REOPEN_POLL_MS = 20 };

/* Returns the record's new version, or 0. */
static long long write_record(struct kw_cli_context *cli, const char *id) {
    const redisReply *reply =
        kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "PUT", "families", KW_RESTORE_KEY, id, NULL);
    return kw_cli_command_meta_succeeded(cli, reply) ? kw_redis_reply_int(reply, 0) : 0;
}

bool kw_restore_notice_record(struct kw_cli_context *cli, const char *id) {
    return write_record(cli, id) != 0;
}

bool kw_restore_notice_mark(struct kw_backup_shards *shards, bool may_be_full) {
    char function[64], error[200];
    struct kw_str code = {0};
    bool good = true;
    /* Function names are global, and no library of the backup can have taken a random one. */
    (void)snprintf(function, sizeof(function), KW_RESTORE_LIBRARY "_%016" PRIx64, kw_random_u64());
    kw_lua_embedded_append_state_library(&code, KW_RESTORE_LIBRARY, function);
    for (const struct kw_backup_shard *shard = shards->at; good && shard < shards->at + shards->count; shard++) {
        if (kw_cli_link_succeeds(shard->node.link, error, sizeof(error), "FUNCTION LOAD REPLACE %s", code.data) ||
            (may_be_full && kw_starts_with(error, strlen(error), "OOM ")))
            continue;
        good = kw_backup_shards_accept(shards, error) &&
               kw_report_error("Cannot mark the restore on node %s: %s", shard->node.name, error);
    }
    kw_str_deinit(&code);
    return good;
}

static bool mark(struct kw_backup_shards *shards, void *ctx KW_UNUSED) {
    return kw_restore_notice_mark(shards, true);
}

struct proxy_wait {
    long long version;
    char obstacle[256];
};

/* The service forgets a proxy that is gone. It also forgets one that is cut off from it. */
static bool have_proxies_stopped(struct kw_backup_shards *shards, void *ctx) {
    struct proxy_wait *wait = ctx;
    const redisReply *proxies = kw_cli_meta_query(shards->cli->meta, "PROXIES", shards->cli->command);
    KW_REDIS_REPLY_FOREACH (proxy, proxies) {
        if (kw_redis_reply_map_int(proxy, "restore_version", 0) >= wait->version) continue;
        (void)snprintf(wait->obstacle, sizeof(wait->obstacle), "proxy %.80s (version %.20s) may still serve the data",
                       kw_redis_reply_map_string(proxy, "address"), kw_redis_reply_map_string(proxy, "version"));
        return kw_backup_shards_postpone(shards, wait->obstacle);
    }
    return proxies != NULL;
}

/* A proxy that confirms this version and then loses the service finds the marker, because the marker is older. */
bool kw_restore_notice_post(struct kw_backup_shards *shards, const char *id) {
    KW_ASSERT(shards->count > 0);
    if (!kw_backup_shards_retry(shards, mark, NULL)) return false;
    struct proxy_wait wait = {.version = write_record(shards->cli, id)};
    if (wait.version == 0) return false;
    /* The service does not list a proxy that has long been cut off from it, so that one cannot confirm anything. */
    kw_process_pause_ms(KW_RESTORE_POLL_MS + KW_RESTORE_GRACE_MS + ROUND_TRIPS_MS);
    return kw_backup_shards_retry(shards, have_proxies_stopped, &wait);
}

static bool unmark(struct kw_backup_shards *shards, void *ctx KW_UNUSED) {
    if (!kw_backup_shards_ask(shards, "FUNCTION DELETE " KW_RESTORE_LIBRARY)) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        if (shard->reply->type != REDIS_REPLY_ERROR || strstr(shard->reply->str, "Library not found")) continue;
        return kw_report_error("Cannot unmark the restore on node %s: %s", shard->node.name, shard->reply->str);
    }
    return true;
}

static bool is_any_proxy_closed(struct kw_cli_context *cli) {
    const redisReply *proxies = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "PROXIES", NULL);
    KW_REDIS_REPLY_FOREACH (proxy, proxies)
        if (kw_redis_reply_map_int(proxy, "restore_version", 0) != 0) return true;
    return false;
}

bool kw_restore_notice_withdraw(struct kw_backup_shards *shards) {
    struct kw_cli_context *cli = shards->cli;
    if (!kw_backup_shards_retry(shards, unmark, NULL) ||
        !kw_cli_command_meta_succeeded(
            cli, kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "DELETE", "families", KW_RESTORE_KEY, NULL)))
        return false;
    for (uint64_t deadline_ms = kw_clock_ms() + REOPEN_MS; is_any_proxy_closed(cli) && kw_clock_ms() < deadline_ms;)
        kw_process_pause_ms(REOPEN_POLL_MS);
    return true;
}
