/*
 * Cuts over in four steps: pause writes with CLIENT PAUSE WRITE, copy and verify everything up to the source's offset,
 * set an unreachable 'min-replicas-to-write' so that all writes fail, and unpause.
 *
 * If copying takes longer than WAIT_MS, the pause ends and the import continues. The next attempt has less to copy.
 */
#include "cli/import/switch.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"

enum { WAIT_MS = 3000, PAUSE_MS = 2 * WAIT_MS, STEP_MS = 5, TRIES = 3, IMPOSSIBLE_REPLICAS = 1000000 };

bool kw_import_read_offset(struct kw_import *import, unsigned long long *offset, bool *primary) {
    redisReply *reply = kw_cli_link_command(import->source, "INFO replication");
    const char *info = kw_cli_reply_text(reply);
    bool good = info[0] != '\0';
    *offset = (unsigned long long)kw_cli_info_number(info, "master_repl_offset");
    *primary = kw_cli_info_is(info, "role", "master");
    freeReplyObject(reply);
    return good;
}

/* Fails the cutover because a key still differs after it was copied with writes paused. Returns false. */
static bool fail_mismatch(struct kw_import *import) {
    char shown[KW_IMPORT_SHOWN];
    (void)snprintf(import->error, sizeof(import->error),
                   "Cannot cut over: key %s still differs between the source and the cluster after being copied again. "
                   "The source still accepts writes.",
                   kw_import_key_format(import->suspects.first, shown));
    return false;
}

/* Copies every change before `offset`. */
static bool copy_until(struct kw_import *import, unsigned long long offset, uint64_t deadline_ms) {
    unsigned tries = 0;
    while (import->error[0] == '\0' && kw_clock_ms() < deadline_ms && !import->needs_rescan) {
        if (import->offset >= offset && kw_import_is_in_sync(import)) {
            if (import->suspects.first == NULL) return import->rejected.first == NULL;
            if (kw_import_recheck_suspects(import) > 0 && ++tries > TRIES) return fail_mismatch(import);
            continue;
        }
        kw_import_feed_read(import, import->offset < offset ? STEP_MS : 0);
        kw_import_changes_copy(import);
    }
    return false;
}

static void min_replicas_set(struct kw_import *import, long long number) {
    char error[128];
    if (kw_cli_link_succeeds(import->source, error, sizeof(error), "CONFIG SET min-replicas-to-write %lld", number))
        return;
    (void)snprintf(import->error, sizeof(import->error),
                   "Cannot set 'min-replicas-to-write' on %s (%.100s). To cut over manually, stop the clients that "
                   "write to it, then run the import with --no-follow instead of --switch.",
                   import->options->source, error);
}

/* Also sets 'min-replicas-max-lag', because a value of 0 disables the replica check. */
static bool reject_writes(struct kw_import *import) {
    char error[128];
    redisReply *reply = kw_cli_link_command(import->source, "CONFIG GET min-replicas-to-write");
    import->min_replicas = strtoll(kw_cli_reply_text(kw_cli_list_at(reply, 1)), NULL, 10);
    freeReplyObject(reply);
    (void)kw_cli_link_succeeds(import->source, error, sizeof(error), "CONFIG SET min-replicas-max-lag 10");
    min_replicas_set(import, IMPOSSIBLE_REPLICAS);
    return import->error[0] == '\0';
}

/* Copies every change up to the source's current offset. */
static bool catch_up(struct kw_import *import) {
    bool primary;
    unsigned long long offset;
    if (!kw_import_read_offset(import, &offset, &primary)) return false;
    if (!primary)
        (void)snprintf(import->error, sizeof(import->error),
                       "Cannot cut over: %s is a replica. Import from its primary instead.", import->options->source);
    return primary && copy_until(import, offset, kw_clock_ms() + WAIT_MS);
}

/* Catches up twice, because a large value can outlast the pause and let writes in before they are rejected. */
bool kw_import_switch(struct kw_import *import) {
    char error[128];
    uint64_t begun_ms = kw_clock_ms();
    if (!kw_cli_link_succeeds(import->source, error, sizeof(error), "CLIENT PAUSE %d WRITE", PAUSE_MS)) {
        (void)snprintf(import->error, sizeof(import->error),
                       "Cannot pause writes on %s (%.128s). To cut over manually, stop the clients that write to it, "
                       "then run the import with --no-follow instead of --switch.",
                       import->options->source, error);
        return false;
    }
    bool read_only = catch_up(import) && reject_writes(import);
    bool good = read_only && catch_up(import);
    if (read_only && !good) min_replicas_set(import, import->min_replicas);
    (void)kw_cli_link_succeeds(import->source, error, sizeof(error), "CLIENT UNPAUSE");
    import->paused_ms = kw_clock_ms() - begun_ms;
    return good;
}

void kw_import_switch_rollback(struct kw_import *import) {
    min_replicas_set(import, import->min_replicas);
}

void kw_import_switch_report(const struct kw_import *import) {
    const char *source = import->options->source, *colon = strrchr(source, ':');
    (void)printf(
        "%s is now read-only: writes to all of its databases fail with NOREPLICAS. Writes were paused for %llums.\n"
        "To undo this, run: redis-cli -h %.*s -p %s CONFIG SET min-replicas-to-write %lld\n",
        source, (unsigned long long)import->paused_ms, (int)(colon - source), source, colon + 1, import->min_replicas);
}
