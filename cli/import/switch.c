/*
 * Happy path: CLIENT PAUSE WRITE; the source's offset now is the last one that counts; read the stream up to there,
 * copy what it names, compare the keys that were in doubt; set min-replicas-to-write to a number that no Redis has, so
 * that every write is refused; end the pause.
 *
 * What can fail: it takes longer than clients should wait. Then the pause ends, and all goes on as before: the next try
 * has less to do.
 */
#include "cli/import/switch.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"

enum { WAIT_MS = 3000, PAUSE_MS = 2 * WAIT_MS, STEP_MS = 5, TRIES = 3, MORE_THAN_ANY = 1000000 };

bool kw_import_offset_ask(struct kw_import *import, unsigned long long *offset, bool *primary) {
    redisReply *reply = kw_cli_link_command(import->source, "INFO replication");
    const char *info = kw_cli_reply_text(reply);
    bool good = info[0] != '\0';
    *offset = (unsigned long long)kw_cli_info_number(info, "master_repl_offset");
    *primary = kw_cli_info_is(info, "role", "master");
    freeReplyObject(reply);
    return good;
}

/* Nobody writes at the source, and the key was copied again. */
static bool differs(struct kw_import *import) {
    char shown[KW_IMPORT_SHOWN];
    (void)snprintf(import->trouble, sizeof(import->trouble),
                   "Cannot cut over: key %s still differs between the source and the cluster after being copied again. "
                   "The source still accepts writes.",
                   kw_import_key_show(import->suspects.first, shown));
    return false;
}

/* Copies all that was written before `offset`. */
static bool rest_copy(struct kw_import *import, unsigned long long offset, uint64_t deadline_ms) {
    unsigned tries = 0;
    while (import->trouble[0] == '\0' && kw_clock_ms() < deadline_ms && !import->again) {
        if (import->offset >= offset && kw_import_is_level(import)) {
            if (import->suspects.first == NULL) return import->rejected.first == NULL;
            if (kw_import_suspects_look(import) > 0 && ++tries > TRIES) return differs(import);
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
    (void)snprintf(import->trouble, sizeof(import->trouble),
                   "Cannot set 'min-replicas-to-write' on %s (%.100s). To cut over manually, stop the clients that "
                   "write to it, then run the import with --no-follow instead of --switch.",
                   import->options->source, error);
}

/* With a lag of 0 Redis does not count its replicas at all. */
static bool writes_refuse(struct kw_import *import) {
    char error[128];
    redisReply *reply = kw_cli_link_command(import->source, "CONFIG GET min-replicas-to-write");
    import->min_replicas = strtoll(kw_cli_reply_text(kw_cli_list_at(reply, 1)), NULL, 10);
    freeReplyObject(reply);
    (void)kw_cli_link_succeeds(import->source, error, sizeof(error), "CONFIG SET min-replicas-max-lag 10");
    min_replicas_set(import, MORE_THAN_ANY);
    return import->trouble[0] == '\0';
}

/* All up to where the source is now. */
static bool all_copy(struct kw_import *import) {
    bool primary;
    unsigned long long offset;
    if (!kw_import_offset_ask(import, &offset, &primary)) return false;
    if (!primary)
        (void)snprintf(import->trouble, sizeof(import->trouble),
                       "Cannot cut over: %s is a replica. Import from its primary instead.", import->options->source);
    return primary && rest_copy(import, offset, kw_clock_ms() + WAIT_MS);
}

/* The pause may have ended before writes were refused, if a large value was under way: so it is looked once more. */
bool kw_import_switch(struct kw_import *import) {
    char error[128];
    uint64_t begun_ms = kw_clock_ms();
    if (!kw_cli_link_succeeds(import->source, error, sizeof(error), "CLIENT PAUSE %d WRITE", PAUSE_MS)) {
        (void)snprintf(import->trouble, sizeof(import->trouble),
                       "Cannot pause writes on %s (%.128s). To cut over manually, stop the clients that write to it, "
                       "then run the import with --no-follow instead of --switch.",
                       import->options->source, error);
        return false;
    }
    bool refuses = all_copy(import) && writes_refuse(import);
    bool good = refuses && all_copy(import);
    if (refuses && !good) min_replicas_set(import, import->min_replicas);
    (void)kw_cli_link_succeeds(import->source, error, sizeof(error), "CLIENT UNPAUSE");
    import->waited_ms = kw_clock_ms() - begun_ms;
    return good;
}

void kw_import_switch_back(struct kw_import *import) {
    min_replicas_set(import, import->min_replicas);
}

void kw_import_switch_tell(const struct kw_import *import) {
    const char *source = import->options->source, *colon = strrchr(source, ':');
    (void)printf(
        "%s is now read-only: writes to all of its databases fail with NOREPLICAS. Writes were paused for %llums.\n"
        "To undo this, run: redis-cli -h %.*s -p %s CONFIG SET min-replicas-to-write %lld\n",
        source, (unsigned long long)import->waited_ms, (int)(colon - source), source, colon + 1, import->min_replicas);
}
