/*
 * Settings. CONFIG manages those of this process, and KEYWAY CONFIG the cluster-wide ones, which every proxy applies.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/glob.h"
#include "meta/api/address.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"
#include "raft/pages/bytes.h"

static void add_pair(void *pairs, const char *name, const char *value) {
    kw_api_list_add(pairs, name, strlen(name));
    kw_api_list_add(pairs, value, strlen(value));
}

static void handle_config_get(struct kw_api_call *call) {
    struct kw_api_list pairs = {0};
    if (kw_config_runtime_get(call->api->options.cfg, call->args, call->arg_count, add_pair, &pairs)) {
        kw_str_resp_error(call->out, "ERR out of memory");
        kw_str_deinit(&pairs.items);
    } else {
        kw_api_list_write_map(&pairs, call->out, call->resp);
    }
}

static void handle_config_set(struct kw_api_call *call) {
    struct kw_config_error err;
    if (call->arg_count % 2) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'config|set' command");
    } else if (kw_config_runtime_set_many(call->api->options.cfg, call->args, call->arg_count, &err)) {
        kw_str_resp_error(call->out, "ERR %s", err.text);
    } else {
        kw_str_resp_simple(call->out, "OK");
    }
}

static void handle_config_rewrite(struct kw_api_call *call) {
    struct kw_config_error err;
    if (!kw_config_path(call->api->options.cfg)) {
        kw_str_resp_error(call->out, "ERR The server is running without a config file");
    } else if (kw_config_rewrite(call->api->options.cfg, NULL, &err)) {
        kw_str_resp_error(call->out, "ERR Rewriting config file: %s", err.text);
    } else {
        kw_str_resp_simple(call->out, "OK");
    }
}

/* Resets the longest loop iteration statistic. */
static void handle_config_resetstat(struct kw_api_call *call) {
    kw_raft_node_loop_stats_reset(call->api->raft_node);
    kw_str_resp_simple(call->out, "OK");
}

/*
 * ---- cluster-wide settings
 * Only a proxy can validate a value. The service stores validated values and reports which proxies had applied them as
 * of their last registration.
 */

/*
 * Returns a proxy's report on this version of a setting, or an empty string. Reports have the form
 * "name=version;name!version reason;...", where = means applied and ! means rejected.
 */
static struct kw_arg find_report(const struct kw_pages_table_item *proxy, const struct kw_pages_table_item *setting,
                                 bool *applied) {
    struct kw_arg items = {proxy->value, proxy->value_len};
    for (int i = 0; i < 4; i++) (void)kw_arg_cut(&items, ' '); /* address, version, workers, map */
    while (items.len > 0) {
        struct kw_arg item = kw_arg_cut(&items, ';');
        if (item.len <= setting->key_len || memcmp(item.data, setting->key, setting->key_len) != 0) continue;
        const char *rest = item.data + setting->key_len;
        if ((*rest != '=' && *rest != '!') || kw_arg_digits(rest + 1, item.data + item.len) != setting->version)
            continue;
        *applied = *rest == '=';
        return item;
    }
    return (struct kw_arg){"", 0};
}

/* Writes the addresses of the proxies that have applied the setting, or of those that have not, with the reason. */
static void write_proxies(struct kw_api_call *call, const struct kw_pages_table_item *setting, bool want_applied) {
    const struct kw_pages_table *proxies = kw_api_table(call->api, KW_META_PROXIES);
    struct kw_pages_table_item proxy;
    struct kw_api_list list = {0};
    for (uint64_t cursor = 0; kw_pages_table_next(proxies, &cursor, &proxy);) {
        struct kw_arg address = kw_api_address_of_proxy(&proxy);
        bool applied = false;
        struct kw_arg report = find_report(&proxy, setting, &applied);
        if (applied != want_applied) continue;
        (void)kw_arg_cut(&report, ' '); /* leaves the reason */
        if (report.len == 0 && !applied) report = kw_arg_of("no response yet");
        kw_api_list_printf(&list, "%.*s%s%.*s", (int)address.len, address.data, report.len ? ": " : "", (int)report.len,
                           report.data);
    }
    kw_api_list_write(&list, call->out);
}

static void describe(struct kw_api_call *call, const struct kw_pages_table_item *setting) {
    kw_str_resp_map(call->out, call->resp, 4);
    kw_api_reply_pair_bulk(call->out, "value", setting->value, setting->value_len);
    kw_str_resp_named_int(call->out, "version", (long long)setting->version);
    kw_str_resp_text(call->out, "applied");
    write_proxies(call, setting, true);
    kw_str_resp_text(call->out, "missing");
    write_proxies(call, setting, false);
}

/* ---- KEYWAY CONFIG GET: sorted by name, each name once */

static bool matches_any(const struct kw_api_call *call, const struct kw_pages_table_item *item) {
    for (size_t i = 0; i < call->arg_count; i++) {
        if (kw_glob_match(call->args[i].data, call->args[i].len, item->key, item->key_len, false)) return true;
    }
    return false;
}

static bool is_literal(const struct kw_arg *pattern) {
    for (size_t i = 0; i < pattern->len; i++) {
        if (strchr("*?[\\", pattern->data[i])) return false; /* also for NUL, which the glob path handles */
    }
    return true;
}

static void handle_cluster_config_get(struct kw_api_call *call) {
    const struct kw_pages_table *table = kw_api_table(call->api, KW_META_CONFIG);
    size_t capacity = kw_pages_table_count(table), count = 0;
    struct kw_pages_table_item *items = kw_calloc(capacity + 1, sizeof(*items));
    if (call->arg_count == 1 && is_literal(&call->args[0])) {
        count = kw_pages_table_get(table, call->args[0].data, call->args[0].len, &items[0]);
    } else {
        uint64_t cursor = 0;
        while (count < capacity && kw_pages_table_next(table, &cursor, &items[count]))
            count += matches_any(call, &items[count]);
    }
    if (count) qsort(items, count, sizeof(*items), kw_pages_table_compare_items);
    kw_str_resp_map(call->out, call->resp, count);
    for (size_t i = 0; i < count; i++) {
        kw_str_resp_bulk(call->out, items[i].key, items[i].key_len);
        describe(call, &items[i]);
    }
    kw_free(items);
}

/* ---- KEYWAY CONFIG SET, DEL */

/* Writes an error that refers the client to a proxy, which can validate the setting. */
static void reply_use_proxy(struct kw_api_call *call) {
    const struct kw_pages_table *proxies = kw_api_table(call->api, KW_META_PROXIES);
    struct kw_pages_table_item item;
    uint64_t cursor = 0;
    if (!kw_pages_table_next(proxies, &cursor, &item)) {
        kw_str_resp_error(
            call->out,
            "ERR no proxy is registered to validate the setting. Start a proxy and send KEYWAY CONFIG SET to it");
        return;
    }
    struct kw_arg address = kw_api_address_of_proxy(&item);
    kw_str_resp_error(call->out,
                      "ERR settings are validated by the proxies. Send KEYWAY CONFIG SET to a proxy, such as %.*s",
                      (int)address.len, address.data);
}

/* SET name value CHECKED. A proxy appends CHECKED after validating the value. */
static void handle_cluster_config_set(struct kw_api_call *call) {
    const struct kw_arg *name = &call->args[0], *value = &call->args[1];
    bool checked;
    if (!kw_api_args_parse_flag(call, 2, "checked", &checked)) return;
    if (!checked) {
        reply_use_proxy(call);
    } else if (kw_api_args_check_cluster_setting(call->out, name) &&
               kw_api_args_fit_table(call->out, KW_META_CONFIG, name, value)) {
        struct kw_meta_record record = kw_meta_record_write(KW_META_CONFIG, *name, value, KW_EXPECT_ANY);
        kw_api_call_submit(call, &record, kw_api_reply_ok);
    }
}

static void handle_cluster_config_del(struct kw_api_call *call) {
    for (size_t i = 0; i < call->arg_count; i++) {
        if (!kw_api_args_fit_table(call->out, KW_META_CONFIG, &call->args[i], NULL)) return;
    }
    struct kw_api_pending *pending = kw_api_call_batch_begin(call);
    for (size_t i = 0; i < call->arg_count; i++) {
        struct kw_meta_record record = kw_meta_record_write(KW_META_CONFIG, call->args[i], NULL, KW_EXPECT_ANY);
        kw_api_call_batch_add(call, &record, (unsigned)i);
    }
    kw_api_call_batch_release(pending);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"config", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"config|get", -3, KW_API_LOCAL, 0, handle_config_get, 0, NULL, NULL},
    {"config|resetstat", 2, KW_API_LOCAL, 0, handle_config_resetstat, 0, NULL, NULL},
    {"config|rewrite", 2, KW_API_LOCAL, 0, handle_config_rewrite, 0, NULL, NULL},
    {"config|set", -4, KW_API_LOCAL, 0, handle_config_set, 0, NULL, NULL},
    {"keyway|config", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|config|del", -4, KW_API_WRITE, 0, handle_cluster_config_del, 0, "<key> [<key> ...]", "Delete cluster-wide settings."},
    {"keyway|config|get", -4, KW_API_READ, 0, handle_cluster_config_get, 0, "<pattern> [<pattern> ...]", "Return cluster-wide settings and the proxies that have applied them."},
    {"keyway|config|set", -5, KW_API_WRITE, 0, handle_cluster_config_set, 0, "<key> <value>", "Change a setting on all proxies. Send this command to a proxy, which validates the value."},
};
/* clang-format on */
const struct kw_api_feature kw_config_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
