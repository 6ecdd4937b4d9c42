/*
 * KEYWAY CONFIG: cluster-wide settings, which every proxy applies. Only a proxy
 * knows which values are valid: the service stores what a proxy has checked,
 * and shows which proxies have applied it, from what they said at their last
 * registration.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/glob.h"
#include "raft/commands/features.h"
#include "raft/state/bytes.h"

/* ---- who has it */

/*
 * What a proxy reported of a setting, in "name=version;name!version why;...": = applied, ! refused. Empty: nothing
 * about this version.
 */
static struct kw_arg said_of(const struct kw_ptable_item *proxy, const struct kw_ptable_item *setting, bool *applied) {
    const char *at = proxy->value, *end = at + proxy->value_len;
    for (int i = 0; i < 4; i++) kw_api_word(&at, end); /* address, version, workers, map */
    while (at < end && *at == ' ') at++;
    while (at < end) {
        const char *stop = memchr(at, ';', (size_t)(end - at));
        struct kw_arg item = {at, (size_t)((stop ? stop : end) - at)};
        at = stop ? stop + 1 : end;
        if (item.len <= setting->key_len || memcmp(item.data, setting->key, setting->key_len) != 0) continue;
        const char *rest = item.data + setting->key_len;
        if ((*rest != '=' && *rest != '!') || kw_digits(rest + 1, item.data + item.len) != setting->version) continue;
        *applied = *rest == '=';
        return item;
    }
    return (struct kw_arg){"", 0};
}

/* The addresses of the proxies that have the setting, or those that do not, each with the reason. */
static void tell_proxies(struct kw_api_call *call, const struct kw_ptable_item *setting, bool that_have_it) {
    const struct kw_ptable *proxies = kw_api_table(call->api, KW_META_PROXIES);
    struct kw_ptable_item proxy;
    struct kw_api_list list = {0};
    struct kw_str line = {0};
    for (uint64_t cursor = 0; kw_ptable_next(proxies, &cursor, &proxy);) {
        struct kw_arg address = kw_api_proxy_address(&proxy);
        bool applied = false;
        struct kw_arg said = said_of(&proxy, setting, &applied);
        if (applied != that_have_it) continue;
        const char *why = said.len ? memchr(said.data, ' ', said.len) : NULL;
        kw_str_clear(&line);
        kw_str_append(&line, address.data, address.len);
        if (why) {
            kw_str_printf(&line, ":%.*s", (int)(said.data + said.len - why), why);
        } else if (!applied) {
            kw_str_append_text(&line, ": no response yet");
        }
        kw_api_list_add(&list, line.data, line.len);
    }
    kw_api_list_write(&list, call->out);
    kw_str_deinit(&line);
}

static void describe(struct kw_api_call *call, const struct kw_ptable_item *setting) {
    kw_str_resp_map(call->out, call->resp, 4);
    kw_api_pair_bulk(call->out, "value", setting->value, setting->value_len);
    kw_str_resp_named_int(call->out, "version", (long long)setting->version);
    kw_str_resp_text(call->out, "applied");
    tell_proxies(call, setting, true);
    kw_str_resp_text(call->out, "missing");
    tell_proxies(call, setting, false);
}

/* ---- GET: sorted by name, each name once */

static bool matches_any(const struct kw_api_call *call, const struct kw_ptable_item *item) {
    for (size_t i = 0; i < call->arg_count; i++) {
        if (kw_glob_match(call->args[i].data, call->args[i].len, item->key, item->key_len, false)) return true;
    }
    return false;
}

static int by_key(const void *a, const void *b) {
    const struct kw_ptable_item *one = a, *two = b;
    return kw_bytes_compare(one->key, one->key_len, two->key, two->key_len);
}

static bool is_literal(const struct kw_arg *pattern) {
    for (size_t i = 0; i < pattern->len; i++) {
        if (strchr("*?[\\", pattern->data[i])) return false; /* a NUL, too: the long way serves it as well */
    }
    return true;
}

static void handle_config_get(struct kw_api_call *call) {
    const struct kw_ptable *table = kw_api_table(call->api, KW_META_CONFIG);
    size_t room = kw_ptable_count(table), count = 0;
    struct kw_ptable_item *items = kw_calloc(room + 1, sizeof(*items));
    if (call->arg_count == 1 && is_literal(&call->args[0])) {
        count = kw_ptable_get(table, call->args[0].data, call->args[0].len, &items[0]);
    } else {
        uint64_t cursor = 0;
        while (count < room && kw_ptable_next(table, &cursor, &items[count])) count += matches_any(call, &items[count]);
    }
    if (count) qsort(items, count, sizeof(*items), by_key);
    kw_str_resp_map(call->out, call->resp, count);
    for (size_t i = 0; i < count; i++) {
        kw_str_resp_bulk(call->out, items[i].key, items[i].key_len);
        describe(call, &items[i]);
    }
    kw_free(items);
}

/* ---- SET, DEL */

/* Writes the error that names a proxy which could check the setting. */
static void say_ask_a_proxy(struct kw_api_call *call) {
    const struct kw_ptable *proxies = kw_api_table(call->api, KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0;
    if (!kw_ptable_next(proxies, &cursor, &item)) {
        kw_str_resp_error(
            call->out,
            "ERR no proxy is registered to validate the setting. Start a proxy and send KEYWAY CONFIG SET to it");
        return;
    }
    struct kw_arg address = kw_api_proxy_address(&item);
    kw_str_resp_error(call->out,
                      "ERR settings are validated by the proxies. Send KEYWAY CONFIG SET to a proxy, such as %.*s",
                      (int)address.len, address.data);
}

/* SET name value CHECKED: a proxy adds the last word after it has checked the value. */
static void handle_config_set(struct kw_api_call *call) {
    const struct kw_arg *name = &call->args[0], *value = &call->args[1];
    bool checked;
    if (!kw_api_parse_flag(call, 2, "checked", &checked)) return;
    if (!checked) {
        say_ask_a_proxy(call);
    } else if (kw_api_setting_is_public(call->out, name) && kw_api_table_fits(call->out, KW_META_CONFIG, name, value)) {
        struct kw_record record = kw_api_record(KW_META_CONFIG, *name, value, KW_EXPECT_ANY);
        kw_api_submit(call, &record, kw_api_answer_ok);
    }
}

/* One record a key, in one entry as a rule; the answer is how many there were, or the first failure. */
static void on_key_deleted(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    if (code && !pending->code) pending->code = code;
    if (!code) pending->count += result->code == 0;
    kw_api_batch_release(pending);
}

static void handle_config_del(struct kw_api_call *call) {
    for (size_t i = 0; i < call->arg_count; i++) {
        if (!kw_api_table_fits(call->out, KW_META_CONFIG, &call->args[i], NULL)) return;
    }
    struct kw_api_pending *pending = kw_api_later(call);
    pending->waiting = (unsigned)call->arg_count + 1; /* one more until all are submitted */
    for (size_t i = 0; i < call->arg_count; i++) {
        struct kw_record record = kw_api_record(KW_META_CONFIG, call->args[i], NULL, KW_EXPECT_ANY);
        kw_api_request_id(record.request_id, call, (unsigned)i);
        kw_api_submit_for(pending, &record, on_key_deleted);
    }
    kw_api_batch_release(pending);
}

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"keyway|config", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|config|del", -4, KW_API_WRITE, 0, handle_config_del, 0, "<key> [<key> ...]", "Delete cluster-wide settings."},
    {"keyway|config|get", -4, KW_API_READ, 0, handle_config_get, 0, "<pattern> [<pattern> ...]", "Return cluster-wide settings and the proxies that have applied them."},
    {"keyway|config|set", -5, KW_API_WRITE, 0, handle_config_set, 0, "<key> <value>", "Change a setting on all proxies. Send this command to a proxy, which validates the value."},
};
/* clang-format on */
const struct kw_api_feature kw_cluster_config_feature = {rows, KW_ARRAY_LEN(rows), 0, {0}};
