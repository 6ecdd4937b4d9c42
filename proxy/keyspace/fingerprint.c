/*
 * Compares and records the keyspace settings. All shards are read before and after the write, so if two proxies start
 * at once with different settings, at least one detects the mismatch.
 */
#include "proxy/keyspace/fingerprint.h"
#include "lua/library/library.h"

#include <hiredis/hiredis.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/topology/control_link.h"
#include "cluster/topology/topology.h"
#include "lua/scripts/embedded.h"
#include "proxy/settings.h"

#define LIBRARY      KW_NAMES_LIBRARY
#define SPREAD_FIELD "keyway_channels_spread:"

struct shard {
    struct kw_fingerprint *check;
    struct kw_control_link *link; /* owned; NULL once closed */
    bool queried;                 /* also set if the shard is down */
};

struct kw_fingerprint {
    struct kw_str code;        /* owned; the library, with the settings in a trailing comment */
    size_t settings_at;        /* their offset in `code` */
    bool writes;               /* the settings are nondefault and not written yet */
    unsigned waiting;          /* pending replies */
    int spread;                /* enum kw_channels_spread; this proxy's, until a shard reports the cluster's */
    kw_fingerprint_fn *agreed; /* NULL once the check has finished */
    void *ctx;
    char *user, *password; /* owned */
    struct kw_control_link_auth auth;
    unsigned count;
    struct shard shards[];
};

static void print_settings(struct kw_str *out, const struct kw_settings *settings) {
    if (settings->databases != KW_DATABASES_MAX) kw_str_printf(out, " databases %lld;", settings->databases);
    if (settings->channels_spread)
        kw_str_printf(out, " channels-spread %s;", settings->channels_spread == KW_CHANNELS_SPREAD_ALL ? "all" : "yes");
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        if (kw_namespace_get(n)->spread) kw_str_printf(out, " databases-spread %u;", n);
    }
    for (const char *line = kw_families_text(kw_namespace_families()); *line;) {
        size_t len = strcspn(line, "\r\n");
        kw_str_printf(out, " family %.*s;", (int)len, line);
        line += len + (line[len] != '\0');
    }
}

static void close_links(struct kw_fingerprint *check) {
    check->agreed = NULL;
    for (unsigned i = 0; i < check->count; i++) {
        if (check->shards[i].link) kw_control_link_close(check->shards[i].link, NULL, NULL);
        check->shards[i].link = NULL;
    }
}

static kw_control_link_reply_fn on_listed, on_loaded;

static void send_command(struct shard *shard, kw_control_link_reply_fn *fn, const char **argv, int argc) {
    shard->check->waiting += kw_control_link_command(shard->link, fn, shard, argc, argv, NULL) == 0;
}

static void query_shard(struct shard *shard) {
    const char *argv[] = {"FUNCTION", "LIST", "LIBRARYNAME", LIBRARY, "WITHCODE"};
    send_command(shard, on_listed, argv, KW_ARRAY_LEN(argv));
}

static void count_reply(struct kw_fingerprint *check) {
    kw_fingerprint_fn *agreed = check->agreed;
    if (!agreed || --check->waiting > 0) return;
    for (unsigned i = 0; check->writes && i < check->count; i++) {
        const char *argv[] = {"FUNCTION", "LOAD", check->code.data};
        send_command(&check->shards[i], on_loaded, argv, KW_ARRAY_LEN(argv));
        query_shard(&check->shards[i]);
    }
    check->writes = false;
    if (check->waiting > 0) return;
    close_links(check);
    agreed(check->ctx, check->spread);
}

static void on_loaded(void *ctx, const redisReply *reply) {
    if (reply && reply->type == REDIS_REPLY_ERROR && !strstr(reply->str, "Library '" LIBRARY "' already exists")) {
        kw_log(KW_LOG_NOTICE, "Cannot record this proxy's key family and database settings on a shard: %.150s",
               reply->str);
    }
    count_reply(((struct shard *)ctx)->check);
}

static const char *settings_in(const struct kw_fingerprint *check, const char *code) {
    return strlen(code) > check->settings_at ? code + check->settings_at + 1 : "defaults";
}

/* Returns how much of `settings` to log: at most 300 bytes, without the final semicolon. */
static int shown_len(const char *settings) {
    size_t len = strnlen(settings, 300);
    return (int)(len > 0 && settings[len - 1] == ';' ? len - 1 : len);
}

static void on_listed(void *ctx, const redisReply *reply) {
    struct kw_fingerprint *check = ((struct shard *)ctx)->check;
    const redisReply *library = reply && reply->elements == 1 ? reply->element[0] : NULL;
    const char *code = library && library->elements ? library->element[library->elements - 1]->str : NULL;
    if (code && strcmp(code, check->code.data) != 0) {
        const char *local = settings_in(check, check->code.data), *recorded = settings_in(check, code);
        kw_log(KW_LOG_WARNING,
               "Exiting: this proxy's key family and database settings differ from those recorded on the shards, so "
               "clients would see different keys. This proxy has [%.*s] and the shards have [%.*s]. Correct the "
               "configuration, or see docs/develop/families.md to change the recorded settings.",
               shown_len(local), local, shown_len(recorded), recorded);
        _exit(1);
    }
    count_reply(check);
}

static void on_info(void *ctx, const redisReply *reply) {
    struct kw_fingerprint *check = ((struct shard *)ctx)->check;
    const char *text = reply && reply->str ? reply->str : "";
    if (strcasestr(text, SPREAD_FIELD "no")) check->spread = KW_CHANNELS_SPREAD_NO;
    if (strcasestr(text, SPREAD_FIELD "yes")) check->spread = KW_CHANNELS_SPREAD_YES;
    if (strcasestr(text, SPREAD_FIELD "all")) check->spread = KW_CHANNELS_SPREAD_ALL;
    count_reply(check);
}

static void on_up(void *ctx) {
    struct shard *shard = ctx;
    const char *info[] = {"INFO", "keyway"};
    if (shard->queried) return;
    shard->queried = true;
    send_command(shard, on_info, info, KW_ARRAY_LEN(info));
    query_shard(shard);
    count_reply(shard->check);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *reason KW_UNUSED, bool was_up KW_UNUSED) {
    on_up(ctx); /* the query fails immediately */
}

struct kw_fingerprint *kw_fingerprint_check(uv_loop_t *loop, const struct kw_topology *topology,
                                            const struct kw_settings *settings, kw_fingerprint_fn *agreed, void *ctx) {
    struct kw_fingerprint *check = kw_calloc(1, sizeof(*check) + topology->node_count * sizeof(check->shards[0]));
    check->agreed = agreed;
    check->spread = settings->channels_spread;
    check->ctx = ctx;
    check->auth.user = check->user = kw_strdup(settings->cluster_username);
    check->auth.password = check->password = kw_strdup(settings->cluster_password);
    kw_lua_append_state_library(&check->code, LIBRARY, LIBRARY);
    kw_str_append_text(&check->code, "\n--");
    check->settings_at = check->code.len;
    print_settings(&check->code, settings);
    check->writes = check->code.len > check->settings_at;
    for (unsigned i = 0; i < topology->node_count; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        if (node->slot_count == 0) continue;
        struct shard *shard = &check->shards[check->count++];
        struct kw_control_link_options options = {.host = node->host,
                                                  .port = node->port,
                                                  .auth = &check->auth,
                                                  .on_up = on_up,
                                                  .on_down = on_down,
                                                  .ctx = shard};
        *shard = (struct shard){.check = check, .link = kw_control_link_new(loop, &options)};
    }
    check->waiting = check->count;
    return check;
}

void kw_fingerprint_free(struct kw_fingerprint *check) {
    if (!check) return;
    close_links(check);
    kw_str_deinit(&check->code);
    kw_free(check->user);
    kw_free(check->password);
    kw_free(check);
}
