/* Checks that every node has the right Redis settings, and that every primary accepts writes and can run scripts. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/doctor/doctor.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/node_config.h"
#include "lua/rewrite/probe.h"

static void check_setting(struct kw_cli_doctor *doctor, const char *name, const char *stored) {
    struct kw_cli_node_pool *pool = doctor->pool;
    struct kw_str detail = {0};
    redisReply **replies = kw_cli_node_pool_broadcast(pool, "CONFIG GET %s", name);
    for (unsigned i = 0; i < pool->count; i++) {
        const redisReply *reply = replies[i];
        if (reply == NULL) continue;
        const char *actual = kw_redis_string(kw_redis_at(reply, 1));
        if (kw_redis_len(reply) != 2) {
            kw_cli_doctor_add_skipped(doctor, "'%s' on %s, because the node does not report it.", name,
                                      pool->nodes[i].topo->addr);
        } else if (!kw_node_config_matches(name, stored, actual)) {
            kw_str_clear(&detail);
            kw_str_printf(&detail, "%s is '%s' instead of '%s'", name, actual, stored);
            kw_cli_doctor_add_node(doctor, KW_FAULT_SETTING_DRIFT, i, detail.data, "CONFIG SET %s '%s'", name, stored);
        }
    }
    kw_cli_node_pool_free_replies(pool, replies);
    kw_str_deinit(&detail);
}

void kw_cli_doctor_check_settings(struct kw_cli_doctor *doctor) {
    if (doctor->pool->meta == NULL) return;
    redisReply *stored = kw_cli_meta_call(doctor->pool->meta, KW_CLI_META_ANY, "NODECONFIG", "LIST", NULL);
    if (stored == NULL) {
        kw_cli_doctor_add_skipped(doctor, "Stored Redis settings, because the metadata service did not return them.");
        return;
    }
    for (size_t i = 0; i + 1 < kw_redis_len(stored); i += 2) {
        check_setting(doctor, kw_redis_string(stored->element[i]), kw_redis_string(stored->element[i + 1]));
    }
    freeReplyObject(stored);
}

static redisReply *send_probe(struct kw_cli_pool_node *node, int argc, const char **argv) {
    if (node->link != NULL) (void)redisAppendCommandArgv(node->link, argc, argv, NULL);
    return kw_cli_pool_node_reply(node);
}

/* Appends the error if one of the proxies' users may not write. Without registered proxies, tries the default name. */
static void check_users(const struct kw_cli_doctor *doctor, struct kw_cli_pool_node *node, unsigned slot,
                        struct kw_str *error) {
    const char *user = doctor->users.len > 0 ? doctor->users.data : "keyway-client";
    const char *end = user + (doctor->users.len > 0 ? doctor->users.len : 1);
    for (; user < end && error->len == 0; user += strlen(user) + 1) {
        struct kw_script_probe probe;
        kw_script_probe_init(&probe, slot, user);
        redisReply *reply = send_probe(node, KW_USER_PROBE_ARGS, probe.user_argv);
        if (kw_redis_is(reply, REDIS_REPLY_STRING)) kw_str_printf(error, KW_USER_PROBE_DENIED "%s", user, reply->str);
        freeReplyObject(reply);
    }
}

static void check_writes(struct kw_cli_doctor *doctor, struct kw_cli_pool_node *node, unsigned slot) {
    struct kw_script_probe probe;
    struct kw_str error = {0}, text = {0};
    kw_script_probe_init(&probe, slot, NULL);
    redisReply *reply = send_probe(node, KW_WRITE_PROBE_ARGS, probe.write_argv);
    const char *failure = reply == NULL ? KW_WRITE_PROBE_TIMEOUT : kw_redis_error(reply, "");
    if (kw_write_probe_explain(failure) != NULL)
        kw_str_append_text(&error, failure);
    else if (strncmp(failure, "NOPERM", 6) == 0)
        kw_cli_doctor_add_skipped(doctor, "Writes on %s, because SETRANGE is denied on that node.", node->topo->addr);
    const char *info = kw_cli_doctor_info(doctor, (unsigned)(node - doctor->pool->nodes));
    if (error.len == 0 && info != NULL && strstr(info, "keyway_lease_unsaved:1") != NULL)
        kw_str_append_text(&error, KW_WRITE_PROBE_UNSAVED);
    check_users(doctor, node, slot, &error);
    if (error.len > 0) {
        kw_str_printf(&text, "%s rejects writes (%s). %s", node->topo->addr, error.data,
                      kw_write_probe_explain(error.data));
        kw_cli_doctor_add(doctor, KW_FAULT_WRITES, text.data, NULL, NULL);
    }
    freeReplyObject(reply);
    kw_str_deinit(&error);
    kw_str_deinit(&text);
}

static void check_scripts(struct kw_cli_doctor *doctor, struct kw_cli_pool_node *node, unsigned slot) {
    struct kw_script_probe probe;
    kw_script_probe_init(&probe, slot, NULL);
    redisReply *reply = send_probe(node, KW_SCRIPT_PROBE_ARGS, probe.argv);
    if (reply == NULL) return;
    if (reply->type == REDIS_REPLY_ERROR && !kw_script_probe_is_inconclusive(reply->str))
        kw_cli_doctor_add(doctor, KW_FAULT_SCRIPTS, node->topo->addr, reply->str, "keyway-cli failover %s",
                          node->topo->addr);
    freeReplyObject(reply);
}

void kw_cli_doctor_probe_primaries(struct kw_cli_doctor *doctor) {
    struct kw_cli_node_pool *pool = doctor->pool;
    bool *checked = kw_calloc(pool->count + 1, sizeof(*checked));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int owner = pool->topology->owner[slot];
        if (owner < 0 || checked[owner] || pool->nodes[owner].link == NULL) continue;
        checked[owner] = true;
        check_writes(doctor, &pool->nodes[owner], slot);
        check_scripts(doctor, &pool->nodes[owner], slot);
    }
    kw_free(checked);
}
