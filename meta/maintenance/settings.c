/*
 * Applies the settings that clients have changed with CONFIG SET to a Redis node that has restarted or joined.
 *
 * Repeating them would overwrite values that an operator has set on the
 * node since, so the leader keeps a progress record for each node in the node-config table:
 *
 *     node:<node ID>  ->  <run ID> <1 if the managed settings are applied, otherwise 0> [<version> ...]
 *
 * The versions identify the stored settings that this process has not accepted yet. A new leader continues from the
 * record if the run ID still matches. Otherwise, the node has restarted or joined, and it gets all stored settings.
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/table.h"
#include "cluster/nodes/node_config.h"
#include "meta/maintenance/internal.h"
#include "meta/state/state.h"
#include "raft/node.h"

enum { SAVE_RETRY_MS = 1000, PROGRESS_KEY_SIZE = sizeof(KW_NODE_PROGRESS_PREFIX) + KW_TOPO_ID_LEN };

static const struct kw_pages_table *stored_settings(const struct kw_maintenance *maint) {
    return kw_meta_state_table(kw_raft_node_state(maint->options.raft_node), KW_META_NODE_CONFIG);
}

/* Sets `key` to that of the node's record, and looks it up. */
static bool find_progress(const struct kw_maintenance *maint, const char *id, char *key,
                          struct kw_pages_table_item *item) {
    int len = snprintf(key, PROGRESS_KEY_SIZE, KW_NODE_PROGRESS_PREFIX "%s", id);
    return kw_pages_table_get(stored_settings(maint), key, (size_t)len, item);
}

/* Appends what follows the run ID in the node's record. Returns false if there is no record for its current process. */
static bool read_progress(const struct kw_maintenance *maint, const struct kw_probe *probe, struct kw_str *out) {
    char key[PROGRESS_KEY_SIZE];
    struct kw_pages_table_item item;
    size_t run_id_len = strlen(probe->info.run_id);
    if (run_id_len == 0 || !find_progress(maint, probe->id, key, &item)) return false;
    if (item.value_len <= run_id_len || memcmp(item.value, probe->info.run_id, run_id_len) != 0) return false;
    kw_str_append(out, (const char *)item.value + run_id_len, item.value_len - run_id_len);
    return true;
}

static void add_due(struct kw_maintained_process *process, uint64_t version, bool sent) {
    process->due = kw_realloc(process->due, (process->due_count + 1) * sizeof(*process->due));
    process->due[process->due_count++] = (struct kw_due_setting){.version = version, .sent = sent};
}

void kw_maintenance_settings_load_progress(struct kw_maintained_node *node, const struct kw_probe *probe) {
    struct kw_maintained_process *process = &node->process;
    struct kw_str text = {0};
    char *rest;
    if (!read_progress(node->maint, probe, &text)) return;
    process->configured = strtoull(text.data, &rest, 10) != 0;
    process->stored_version = kw_pages_table_newest(stored_settings(node->maint));
    for (uint64_t version; (version = strtoull(rest, &rest, 10)) != 0;) add_due(process, version, false);
    kw_str_deinit(&text);
}

void kw_maintenance_settings_save_progress(struct kw_maintained_node *node) {
    const struct kw_maintained_process *process = &node->process;
    char key[PROGRESS_KEY_SIZE];
    struct kw_str value = {0};
    struct kw_pages_table_item item;
    bool attempted = process->stored_applied || process->stored_version > 0;
    if (!attempted || node->finish || kw_clock_ms() < node->save_retry_ms) return;
    kw_str_printf(&value, "%s %d", process->run_id, process->configured);
    for (size_t i = 0; i < process->due_count; i++) {
        kw_str_printf(&value, " %llu", (unsigned long long)process->due[i].version);
    }
    if (!find_progress(node->maint, node->id, key, &item) ||
        !kw_arg_same((struct kw_arg){item.value, item.value_len}, (struct kw_arg){value.data, value.len})) {
        struct kw_meta_record record =
            kw_meta_record_set(KW_META_NODE_CONFIG, key, value.data, value.len, KW_EXPECT_ANY);
        node->save_retry_ms = kw_clock_ms() + SAVE_RETRY_MS;
        (void)kw_raft_node_requests_submit(node->maint->options.raft_node, &record, NULL, NULL);
    }
    kw_str_deinit(&value);
}

void kw_maintenance_settings_sweep_progress(struct kw_maintenance *maint) {
    const size_t prefix_len = strlen(KW_NODE_PROGRESS_PREFIX);
    struct kw_pages_table_item item;
    if (kw_clock_ms() < maint->sweep_ms) return;
    maint->sweep_ms = kw_clock_ms() + SAVE_RETRY_MS;
    for (uint64_t cursor = 0; kw_pages_table_next(stored_settings(maint), &cursor, &item);) {
        struct kw_arg key = {item.key, item.key_len};
        if (!kw_node_config_is_progress_key(key.data, key.len)) continue;
        if (kw_table_find(&maint->nodes, key.data + prefix_len, key.len - prefix_len)) continue;
        struct kw_meta_record record = kw_meta_record_write(KW_META_NODE_CONFIG, key, NULL, item.version);
        (void)kw_raft_node_requests_submit(maint->options.raft_node, &record, NULL, NULL);
    }
}

bool kw_maintenance_settings_are_applied(const struct kw_maintenance *maint, const struct kw_probe *probe) {
    const struct kw_maintained_node *node = kw_maintenance_find_node(maint, probe->id);
    struct kw_str text = {0};
    if (node && strcmp(node->process.run_id, probe->info.run_id) == 0) return node->process.configured;
    bool configured = read_progress(maint, probe, &text) && strtoull(text.data, NULL, 10) != 0;
    kw_str_deinit(&text);
    return configured;
}

static void finish_stored(struct kw_maintained_node *node) {
    struct kw_maintained_process *process = &node->process;
    process->stored_applied =
        kw_maintenance_record_outcome(node, KW_PROBLEM_STORED_SETTINGS, &process->stored_retry_ms);
}

/* Replies arrive in order, so this one is for the first setting that is still outstanding. */
static void on_stored_reply(void *ctx, const redisReply *reply) {
    struct kw_maintained_node *node = ctx;
    struct kw_maintained_process *process = &node->process;
    bool accepted = kw_maintenance_check_reply(node, reply);
    for (size_t i = 0; i < process->due_count; i++) {
        if (!process->due[i].sent) continue;
        process->due[i].sent = false;
        if (accepted)
            memmove(&process->due[i], &process->due[i + 1], (--process->due_count - i) * sizeof(*process->due));
        break;
    }
    kw_maintenance_after_reply(node);
}

/*
 * A primary that restarts without 'appendonly' has not loaded its AOF. Enabling it would overwrite that file, which may
 * be the only copy of the data. So this setting waits until the node is a replica that has its primary's data.
 */
static bool may_enable_aof(const struct kw_probe *probe) {
    return kw_node_info_is_replica(&probe->info) && strcmp(probe->info.link, "up") == 0;
}

static bool is_due(const struct kw_maintained_process *process, const struct kw_pages_table_item *item) {
    bool due = item->version > process->stored_version;
    for (size_t i = 0; !due && i < process->due_count; i++) due = process->due[i].version == item->version;
    return due && kw_node_config_is_storable(&(struct kw_arg){item->key, item->key_len});
}

static void apply_stored_setting(struct kw_maintained_node *node, const struct kw_probe *probe,
                                 const struct kw_pages_table_item *item) {
    const char *argv[] = {"CONFIG", "SET", item->key, item->value_len ? item->value : ""};
    const size_t lens[] = {strlen(argv[0]), strlen(argv[1]), item->key_len, item->value_len};
    unsigned pending = node->pending;
    if (kw_arg_is(&(struct kw_arg){item->key, item->key_len}, "appendonly") && !may_enable_aof(probe)) {
        node->process.aof_deferred = true;
    } else {
        kw_maintenance_send_command(node, on_stored_reply, KW_ARRAY_LEN(argv), argv, lens);
    }
    add_due(&node->process, item->version, node->pending > pending);
}

/* Rebuilds the list of due settings, which drops those that were changed or deleted in the meantime. */
void kw_maintenance_settings_begin(struct kw_maintained_node *node, const struct kw_probe *probe) {
    const struct kw_pages_table *table = stored_settings(node->maint);
    struct kw_maintained_process *process = &node->process, before = *process;
    struct kw_pages_table_item item;
    kw_maintenance_begin_step(node, finish_stored);
    process->due = NULL;
    process->due_count = 0;
    process->aof_deferred = false;
    process->stored_version = kw_pages_table_newest(table);
    for (uint64_t cursor = 0; kw_pages_table_next(table, &cursor, &item);) {
        if (is_due(&before, &item)) apply_stored_setting(node, probe, &item);
    }
    kw_free(before.due);
    kw_maintenance_complete_command(node);
}

/* The proxy applies a change to the running nodes itself. Repeating it here could undo the client's next change. */
bool kw_maintenance_settings_are_due(const struct kw_maintained_node *node, const struct kw_probe *probe,
                                     uint64_t now_ms) {
    const struct kw_maintained_process *process = &node->process;
    if (now_ms < process->stored_retry_ms) return false;
    if (!process->stored_applied || (process->aof_deferred && may_enable_aof(probe))) return true;
    return now_ms < node->catch_up_until_ms &&
           kw_pages_table_newest(stored_settings(node->maint)) > process->stored_version;
}
