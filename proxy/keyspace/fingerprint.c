/*
 * Compares and records the keyspace settings. All shards are read before and after the write, so if two proxies start
 * at once with different settings, at least one detects the mismatch.
 */
#include "proxy/keyspace/fingerprint.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/spread_check.h"
#include "cluster/nodes/primaries.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/topology.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"
#include "proxy/settings/settings.h"

#define LIBRARY KW_NAMES_LIBRARY

enum { SHARD_TIMEOUT_MS = 5000 };

struct kw_fingerprint {
    struct kw_primaries *round; /* owned */
    struct kw_str code;         /* owned; the library, with the settings in a trailing comment */
    size_t settings_at;         /* their offset in `code` */
    bool writes;                /* the settings are nondefault and not written yet */
    bool has_reply;             /* from any primary */
    unsigned newly_spread;      /* bit mask of the distributed databases that may still have keys in one slot */
    unsigned formerly_spread;   /* bit mask of the others, which may still have distributed keys */
    struct kw_spread_check spread;
    kw_fingerprint_fn *done;
    void *ctx;
};

static void print_settings(struct kw_str *out, const struct kw_settings *settings) {
    if (settings->databases != KW_DATABASES_MAX) kw_str_printf(out, " databases %lld;", settings->databases);
    if (settings->channels_spread)
        kw_str_printf(out, " channels-spread %s;", kw_settings_spread_names[settings->channels_spread]);
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        if (kw_namespace_get(n)->spread) kw_str_printf(out, " databases-spread %u;", n);
    }
    for (const char *line = kw_families_text(kw_namespace_families()); *line;) {
        size_t len = strcspn(line, "\r\n");
        kw_str_printf(out, " family %.*s;", (int)len, line);
        line += len + (line[len] != '\0');
    }
}

static void on_loaded(void *ctx KW_UNUSED, const redisReply *reply) {
    if (kw_redis_reply_is(reply, REDIS_REPLY_ERROR) && !strstr(reply->str, "Library '" LIBRARY "' already exists")) {
        kw_log(KW_LOG_NOTICE, "Cannot record this proxy's key family and database settings on a shard: %.150s",
               reply->str);
    }
}

static const char *settings_in(const struct kw_fingerprint *check, const char *code) {
    return strlen(code) > check->settings_at ? code + check->settings_at + 1 : "defaults";
}

/* Returns how much of `settings` to log: at most 300 bytes, without the final semicolon. */
static int shown_len(const char *settings) {
    size_t len = strnlen(settings, 300);
    return (int)(len > 0 && settings[len - 1] == ';' ? len - 1 : len);
}

/* Any other error is final. For example, a cluster that denies FUNCTION cannot have recorded settings. */
static bool is_unavailable(const redisReply *reply) {
    return !reply || kw_redis_reply_error_has(reply, KW_NODE_ERROR_STALLED);
}

static void on_listed(void *ctx, const redisReply *reply) {
    struct kw_fingerprint *check = ctx;
    check->has_reply |= !is_unavailable(reply);
    const redisReply *library = reply && reply->elements == 1 ? reply->element[0] : NULL;
    const char *code = library && library->elements ? library->element[library->elements - 1]->str : NULL;
    if (code && strcmp(code, check->code.data) != 0) {
        const char *local = settings_in(check, check->code.data), *recorded = settings_in(check, code);
        kw_log_and_exit(
            "Exiting: this proxy's key family and database settings differ from those recorded on the shards, so "
            "clients would see different keys. This proxy has [%.*s] and the shards have [%.*s]. Correct the "
            "configuration, or see docs/develop/families.md to change the recorded settings.",
            shown_len(local), local, shown_len(recorded), recorded);
    }
    if (code) check->newly_spread = check->formerly_spread = 0;
}

static void on_sampled(void *ctx, const redisReply *reply) {
    const struct kw_fingerprint *check = ctx;
    unsigned database = kw_spread_check_find_database(&check->spread, reply);
    if (!database) return;
    if (kw_namespace_get(database)->spread) {
        kw_log_and_exit(
            "Exiting: database %u is new in 'databases-spread', but has keys, which would become inaccessible. Restore "
            "the previous value, and empty the database before you add it.",
            database);
    } else {
        kw_log_and_exit("Exiting: database %u is no longer in 'databases-spread', but has keys, which would become "
                        "inaccessible. Restore the previous value, and empty the database before you remove it.",
                        database);
    }
}

/* Default settings are never recorded, so this can run at every start. It therefore reads only one page of a scan. */
static void send_next_sample(struct kw_fingerprint *check) {
    struct kw_primaries_command command = {.on_reply = on_sampled};
    if (check->newly_spread) {
        kw_spread_check_init_added(&check->spread, &check->newly_spread);
    } else {
        kw_spread_check_init_removed(&check->spread, check->formerly_spread);
        check->formerly_spread = 0;
    }
    for (int i = 0; i < check->spread.argc; i++) command.argv[i] = check->spread.argv[i];
    kw_primaries_send(check->round, &command, 1);
}

/* Only a metadata leader enables the lease, and detaching the cluster disables it. */
static void on_info(void *ctx KW_UNUSED, const redisReply *reply) {
    char lease[16];
    kw_redis_reply_info_text(kw_redis_reply_string(reply), "keyway_lease", lease, sizeof(lease));
    if (lease[0] == '\0' || strcmp(lease, "off") == 0) return;
    kw_log_and_exit(
        "Exiting: the cluster is attached to a metadata service, but this proxy has no 'meta-nodes'. Its clients "
        "could see other keys and messages than those of the other proxies. Set 'meta-nodes' and 'meta-secret', "
        "even if the service is down. If it is permanently gone, run `keyway-cli detach --nodes`.");
}

/* Sends `first` to every shard, and then reads its settings. */
static void compare_after(struct kw_fingerprint *check, struct kw_primaries_command first) {
    const struct kw_primaries_command commands[] = {
        first, {on_listed, {"FUNCTION", "LIST", "LIBRARYNAME", LIBRARY, "WITHCODE"}}};
    kw_primaries_send(check->round, commands, KW_ARRAY_LEN(commands));
}

static void on_compared(void *ctx) {
    struct kw_fingerprint *check = ctx;
    if ((check->newly_spread || check->formerly_spread) && check->has_reply) {
        send_next_sample(check);
        return;
    }
    if (check->writes && check->has_reply) {
        check->writes = false;
        compare_after(check, (struct kw_primaries_command){on_loaded, {"FUNCTION", "LOAD", check->code.data}});
        return;
    }
    check->done(check->ctx, check->has_reply);
}

struct kw_fingerprint *kw_fingerprint_check(uv_loop_t *loop, const struct kw_topology *topology,
                                            const struct kw_settings *settings, kw_fingerprint_fn *done, void *ctx) {
    KW_ASSERT(done && topology->primary_count > 0);
    const struct kw_control_link_auth auth = {settings->cluster_username, settings->cluster_password, 0};
    struct kw_fingerprint *check = kw_calloc(1, sizeof(*check));
    check->done = done;
    check->ctx = ctx;
    (void)kw_namespace_parse_spread(settings->databases_spread, &check->newly_spread); /* it has been validated */
    unsigned numbered = (1U << settings->databases) - 2;
    check->formerly_spread = numbered & ~check->newly_spread;
    kw_lua_embedded_append_state_library(&check->code, LIBRARY, LIBRARY);
    kw_str_append_text(&check->code, "\n--");
    check->settings_at = check->code.len;
    print_settings(&check->code, settings);
    check->writes = check->code.len > check->settings_at;
    check->round = kw_primaries_new(loop, topology, &auth, SHARD_TIMEOUT_MS, on_compared, check);
    compare_after(check, (struct kw_primaries_command){on_info, {"INFO", "keyway"}});
    return check;
}

void kw_fingerprint_free(struct kw_fingerprint *check) {
    if (!check) return;
    kw_primaries_free(check->round);
    kw_str_deinit(&check->code);
    kw_free(check);
}
