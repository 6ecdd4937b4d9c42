/*
 * Runs the phases for one source: copy every key, remove deleted keys, then compare both sides. Changed keys are copied
 * again throughout. command.c drives all sources.
 */
#include "cli/import/import.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/import/switch.h"
#include "cli/lib/link.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cluster/catalog/command.h"
#include "cluster/topology/lock_module.h"

enum { TIMEOUT_MS = 30000 };

/* ---- Connections */

/* If the source denies COMMAND, the keys of unknown commands are looked up one command at a time. */
static void learn_commands(struct kw_import *import) {
    redisReply *reply = kw_cli_link_command(import->source, "COMMAND");
    if (reply != NULL) (void)kw_command_learn_reply(reply);
    freeReplyObject(reply);
    /* A server that has the command rejects this call for its arguments. */
    reply = kw_cli_link_command(import->source, "HPEXPIRETIME");
    import->has_field_ttls =
        reply != NULL && reply->type == REDIS_REPLY_ERROR && strstr(reply->str, "unknown command") == NULL;
    freeReplyObject(reply);
}

static bool source_open(struct kw_import *import) {
    const struct kw_import_options *options = import->options;
    struct kw_cli_redis_node node;
    enum kw_cli_redis_kind kind;
    char run_id[KW_IMPORT_REPLID + 1] = "";
    if (kw_cli_redis_node_open_at(&node, options->source, &options->login, TIMEOUT_MS) != 0) return false;
    import->source = node.link;
    if (kw_cli_redis_node_kind(&node, &kind) != 0) return false;
    if (kind == KW_CLI_REDIS_KEYWAY) return kw_cli_redis_node_reject_keyway(&node), false;
    if (kind == KW_CLI_REDIS_CLUSTERED && options->source_count == 0) {
        kw_report_error("The source %s is a Redis Cluster node. Pass --cluster to copy that cluster's keys, or run "
                        "`keyway-cli attach %s` to use it without copying.",
                        options->source, options->source);
        return false;
    }
    redisReply *info = kw_cli_link_command(import->source, "INFO server");
    kw_cli_info_text(kw_cli_reply_text(info), "run_id", run_id, sizeof(run_id));
    import->expires_at = kw_cli_info_number(kw_cli_reply_text(info), "redis_version") >= 7;
    freeReplyObject(info);
    if (strcmp(run_id, import->run_id) != 0) import->needs_rescan = true;
    memcpy(import->run_id, run_id, sizeof(run_id));
    learn_commands(import);
    char error[128];
    if (kw_cli_link_succeeds(import->source, error, sizeof(error), "SELECT %u", options->database)) return true;
    kw_report_error("Cannot select database %u on %s: %s", options->database, options->source, error);
    return false;
}

static bool proxy_open(struct kw_import *import, bool fresh) {
    const struct kw_import_options *options = import->options;
    char error[256];
    struct kw_seed *at = NULL;
    int count = kw_seeds_parse(&at, options->proxy, error, sizeof(error));
    if (count == 1)
        import->proxy = kw_cli_link_open_proxy_at(at->host, at->port, NULL, TIMEOUT_MS, error, sizeof(error));
    if (count > 0) kw_free(at);
    bool good =
        import->proxy != NULL && kw_cli_link_succeeds(import->proxy, error, sizeof(error), "SELECT %u", options->into);
    if (!good) kw_report_error("Cannot open database %u on proxy %s: %s", options->into, options->proxy, error);
    if (!good || !fresh) return good;
    long long keys = kw_cli_link_number(import->proxy, "DBSIZE", -1);
    if (keys != 0)
        kw_report_error(
            "Cannot import into database %u because it is not empty (DBSIZE is %lld). Choose an empty database with "
            "--into. To resume an earlier import, run the command in the same directory or pass --state.",
            options->into, keys);
    return keys == 0;
}

bool kw_import_open(struct kw_import *import, bool fresh) {
    if (!source_open(import) || !proxy_open(import, fresh)) return false;
    kw_import_keys_count(import);
    return true;
}

void kw_import_keys_count(struct kw_import *import) {
    import->keys = (unsigned long long)kw_cli_link_number(import->source, "DBSIZE", 0);
}

/* ---- Phases */

static void phase_begin(struct kw_import *import, enum kw_import_phase phase) {
    import->phase = phase;
    import->seen = 0;
    import->has_target_offset = false;
    import->rechecks = import->failed_rechecks = 0;
    (void)snprintf(import->cursor, sizeof(import->cursor), "0");
    kw_import_keys_count(import);
}

static void process_page(struct kw_import *import, struct kw_import_key *const *keys, unsigned count) {
    bool same[KW_IMPORT_PAGE];
    switch (import->phase) {
    case KW_IMPORT_COPY: (void)kw_import_copy(import, keys, count); break;
    case KW_IMPORT_SWEEP: kw_import_sweep(import, keys, count); break;
    case KW_IMPORT_COMPARE:
        kw_import_compare(import, keys, count, same);
        for (unsigned i = 0; i < count; i++) {
            if (same[i]) continue;
            kw_import_requeue(import, keys[i]);
            kw_import_set_add(&import->suspects, keys[i]->name, keys[i]->len);
        }
        break;
    case KW_IMPORT_FOLLOW: break;
    }
    import->seen += count;
}

/* Scans one page. The cursor advances only if the entire page succeeds. */
static void scan_page(struct kw_import *import) {
    redisContext *link = import->phase == KW_IMPORT_SWEEP ? import->proxy : import->source;
    redisReply *reply = kw_cli_link_command(link, "SCAN %s COUNT %d", import->cursor, KW_IMPORT_PAGE);
    const redisReply *names = kw_cli_list_at(reply, 1);
    if (names == NULL)
        (void)snprintf(import->error, sizeof(import->error), "Cannot scan the keys on %.100s: %.200s",
                       link == import->proxy ? import->options->proxy : import->options->source,
                       kw_cli_reply_error(reply, "no response"));
    size_t total = kw_cli_list_len(names);
    for (size_t at = 0; at < total && import->error[0] == '\0';) {
        struct kw_import_key *page[KW_IMPORT_PAGE];
        unsigned count = 0;
        for (; at < total && count < KW_IMPORT_PAGE; at++) {
            const redisReply *name = kw_cli_list_at(names, at);
            if (name != NULL && name->type == REDIS_REPLY_STRING && !kw_module_is_record(name->str, name->len))
                page[count++] = kw_import_key_new(name->str, name->len);
        }
        process_page(import, page, count);
        for (unsigned i = 0; i < count; i++) kw_free(page[i]);
    }
    if (import->error[0] == '\0') {
        (void)snprintf(import->cursor, sizeof(import->cursor), "%s", kw_cli_reply_text(kw_cli_list_at(reply, 0)));
        if (strcmp(import->cursor, "0") == 0) phase_begin(import, import->phase + 1);
    }
    freeReplyObject(reply);
}

/* ---- Changes */

void kw_import_changes_copy(struct kw_import *import) {
    struct kw_import_key *page[KW_IMPORT_PAGE];
    if (import->round.first == NULL) {
        struct kw_import_set empty = import->round;
        import->round_has_requeued = import->has_requeued;
        import->has_requeued = false;
        if (!import->round_has_requeued) import->safe_offset = import->round_offset;
        import->round_offset = import->offset;
        import->round = import->changed;
        import->changed = empty;
    }
    unsigned count = kw_import_set_take(&import->round, page);
    if (count > 0) (void)kw_import_copy(import, page, count);
    for (unsigned i = 0; i < count; i++) kw_free(page[i]);
}

bool kw_import_is_in_sync(const struct kw_import *import) {
    return import->feed != NULL && import->phase == KW_IMPORT_FOLLOW && import->round.first == NULL &&
           import->changed.first == NULL;
}

unsigned kw_import_recheck_suspects(struct kw_import *import) {
    struct kw_import_key *page[KW_IMPORT_PAGE];
    bool same[KW_IMPORT_PAGE];
    unsigned different = 0, count = kw_import_set_take(&import->suspects, page);
    if (count > 0) kw_import_compare(import, page, count, same);
    if (count > 0) kw_import_feed_read(import, 0);
    for (unsigned i = 0; i < count; i++) {
        if (!same[i] && !kw_import_set_has(&import->rejected, page[i])) {
            different += !kw_import_set_has(&import->changed, page[i]);
            kw_import_requeue(import, page[i]);
            kw_import_set_add(&import->suspects, page[i]->name, page[i]->len);
        }
        kw_free(page[i]);
    }
    import->rechecks++;
    import->failed_rechecks = different > 0 ? import->failed_rechecks + 1 : 0;
    return different;
}

bool kw_import_is_complete(struct kw_import *import) {
    bool primary;
    if (import->phase != KW_IMPORT_FOLLOW || import->feed == NULL || import->needs_rescan) return false;
    if (!import->has_target_offset)
        import->has_target_offset = kw_import_read_offset(import, &import->target_offset, &primary);
    bool verified = import->suspects.first == NULL || (import->rechecks > 0 && import->failed_rechecks == 0);
    return import->has_target_offset && import->safe_offset >= import->target_offset && verified;
}

void kw_import_step(struct kw_import *import, unsigned idle_ms) {
    kw_import_feed_read(import, kw_import_is_in_sync(import) ? idle_ms : 0);
    if (import->error[0] != '\0') return;
    if (import->needs_rescan) {
        phase_begin(import, KW_IMPORT_COPY);
        kw_import_set_clear(&import->rejected);
    }
    import->needs_rescan = false;
    kw_import_changes_copy(import);
    if (import->phase != KW_IMPORT_FOLLOW && import->error[0] == '\0') scan_page(import);
    if (import->phase == KW_IMPORT_FOLLOW && !import->has_requeued && !import->round_has_requeued &&
        import->suspects.first != NULL)
        (void)kw_import_recheck_suspects(import);
}

/* Saves the state before copying any key, so that a later run accepts the non-empty database. */
bool kw_import_begin(struct kw_import *import) {
    bool good = kw_import_feed_open(import);
    if (!good && import->error[0] == '\0')
        (void)snprintf(import->error, sizeof(import->error),
                       "Cannot replicate from %s. Check that it is reachable and allows PSYNC and REPLCONF.",
                       import->options->source);
    if (good && import->needs_rescan) phase_begin(import, KW_IMPORT_COPY);
    if (good) import->needs_rescan = false;
    if (good) kw_import_state_save(import);
    return import->error[0] == '\0';
}

struct kw_import *kw_import_new(const struct kw_import_options *options) {
    struct kw_import *import = kw_calloc(1, sizeof(*import));
    import->options = options;
    (void)snprintf(import->cursor, sizeof(import->cursor), "0");
    if (options->state != NULL)
        (void)snprintf(import->state, sizeof(import->state), options->source_count > 0 ? "%s-%s" : "%s", options->state,
                       options->source);
    else
        (void)snprintf(import->state, sizeof(import->state), "keyway-import-%s-%u", options->source, options->database);
    return import;
}

void kw_import_free(struct kw_import *import) {
    redisFree(import->source);
    redisFree(import->proxy);
    redisFree(import->feed);
    kw_import_set_clear(&import->changed);
    kw_import_set_clear(&import->round);
    kw_import_set_clear(&import->suspects);
    kw_import_set_clear(&import->rejected);
    kw_free(import);
}
