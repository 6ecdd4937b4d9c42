/*
 * A proxy acknowledges the first phase of a family change only after it has applied the active families, so this starts
 * a change and cancels it. Expired proxies are handled as in docs/decisions/0013-families.md. A proxy normally does
 * that, but none may be running during a restore.
 */
#include "cli/backup/proxies.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/families/barrier.h"
#include "cli/lib/link.h"
#include "cli/lib/process.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/family.h"
#include "cluster/topology/lease.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"

/* Stores an epoch (proxy/meta/family_epoch.h) above that of every primary. */
static bool advance_epoch(struct kw_backup_shards *shards) {
    char error[200];
    struct kw_str code = {0};
    unsigned long long epoch = kw_clock_wall_us();
    bool good = kw_backup_broadcast(shards, "FUNCTION LIST LIBRARYNAME " KW_EPOCH_LIBRARY " WITHCODE");
    for (size_t i = 0; good && i < shards->count; i++) {
        const char *last_word = strrchr(kw_cli_map_text(kw_cli_list_at(shards->at[i].reply, 0), "library_code"), ' ');
        unsigned long long stored = last_word != NULL ? strtoull(last_word, NULL, 10) : 0;
        if (stored >= epoch) epoch = stored + 1;
    }
    kw_lua_append_state_library(&code, KW_EPOCH_LIBRARY, KW_EPOCH_LIBRARY);
    kw_str_printf(&code, "\n-- %llu", epoch);
    for (size_t i = 0; good && i < shards->count; i++) {
        const struct kw_cli_redis_node *node = &shards->at[i].node;
        good = kw_cli_link_succeeds(node->link, error, sizeof(error), "FUNCTION LOAD REPLACE %s", code.data);
        if (!good) kw_report_error("Cannot revoke the lease of an expired proxy on node %s: %s", node->name, error);
    }
    kw_str_deinit(&code);
    return good;
}

/* The record gets a new version whenever another proxy expires. */
static bool revoke_expired(struct kw_backup_shards *shards) {
    static const char expiring[] = "a proxy has just expired";
    struct kw_cli_meta_link *meta = shards->cli->meta;
    char version[KW_CLI_VERSION_SIZE];
    redisReply *reply = kw_cli_meta_call(meta, KW_CLI_META_LEADER, "VERSION", "families", KW_FAMILIES_EXPIRED, NULL);
    long long number = kw_cli_reply_int(reply, 0);
    freeReplyObject(reply);
    if (number <= 0) return kw_backup_postpone(shards, expiring);
    if (!advance_epoch(shards)) return false;
    kw_report_progress("Waiting for the lease of an expired proxy to end.");
    kw_process_pause_ms(KW_FAMILY_LEASE_MS + KW_FAMILY_LEASE_SLACK_MS);
    (void)snprintf(version, sizeof(version), "%lld", number);
    reply =
        kw_cli_meta_call(meta, KW_CLI_META_WRITE, "DELETE", "families", KW_FAMILIES_EXPIRED, "EXPECT", version, NULL);
    if (reply == NULL) return kw_backup_postpone(shards, expiring);
    freeReplyObject(reply);
    return true;
}

static bool attempt(struct kw_backup_shards *shards, void *ctx) {
    struct kw_cli_barrier *barrier = ctx;
    bool confirmed = kw_cli_barrier_watch(barrier);
    kw_cli_barrier_release(barrier);
    if (!confirmed) return kw_backup_postpone(shards, barrier->error);
    return !barrier->has_expired || revoke_expired(shards);
}

bool kw_backup_await_proxies(struct kw_backup_shards *shards, const char *families) {
    struct kw_cli_barrier barrier = {.meta = shards->cli->meta, .lines = families, .ignores_expired = true};
    bool good = kw_backup_retry(shards, attempt, &barrier);
    shards->obstacle = NULL; /* it may point into the barrier */
    return good;
}
