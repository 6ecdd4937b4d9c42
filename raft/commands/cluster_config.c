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
#include "base/error.h"
#include "base/glob.h"
#include "base/secret.h"
#include "raft/api/api_internal.h"

bool kw_api_is_secret_setting(struct kw_api_call *call, const struct kw_api_table *table, const struct kw_arg *name) {
    if (table->table != KW_META_CONFIG || !kw_secret_name(name->data, name->len)) return false;
    kw_str_resp_error(call->out,
                      "ERR '%.*s' is a secret and cannot be stored as a cluster-wide setting. Set it on each proxy",
                      kw_api_shown(name), name->data);
    return true;
}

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
    const struct kw_ptable *proxies = kw_meta_state_table(kw_api_state(call->api), KW_META_PROXIES);
    struct kw_ptable_item proxy;
    struct kw_str list = {0}, line = {0};
    size_t count = 0;
    for (uint64_t cursor = 0; kw_ptable_next(proxies, &cursor, &proxy);) {
        const char *at = proxy.value;
        struct kw_arg address = kw_api_word(&at, at + proxy.value_len);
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
        kw_str_resp_bulk(&list, line.data, line.len);
        count++;
    }
    kw_str_resp_array(call->out, count);
    if (list.len) kw_str_append(call->out, list.data, list.len);
    kw_str_deinit(&list);
    kw_str_deinit(&line);
}

static void describe(struct kw_api_call *call, const struct kw_ptable_item *setting) {
    kw_str_resp_map(call->out, call->resp, 4);
    kw_api_pair_bulk(call->out, "value", setting->value, setting->value_len);
    kw_api_pair_int(call->out, "version", (long long)setting->version);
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
    size_t least = one->key_len < two->key_len ? one->key_len : two->key_len;
    int cmp = memcmp(one->key, two->key, least);
    return cmp ? cmp : (one->key_len > two->key_len) - (one->key_len < two->key_len);
}

static bool is_literal(const struct kw_arg *pattern) {
    for (size_t i = 0; i < pattern->len; i++) {
        if (strchr("*?[\\", pattern->data[i])) return false; /* a NUL, too: the long way serves it as well */
    }
    return true;
}

void kw_api_table_config_get(struct kw_api_call *call) {
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(call->api), KW_META_CONFIG);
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

static bool config_table(struct kw_api_call *call, struct kw_api_table *table) {
    static const struct kw_arg name = {"config", 6};
    return kw_api_table_find(call->out, &name, table);
}

/* Writes the error that names a proxy which could check the setting. */
static void say_ask_a_proxy(struct kw_api_call *call) {
    const struct kw_ptable *proxies = kw_meta_state_table(kw_api_state(call->api), KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0;
    if (!kw_ptable_next(proxies, &cursor, &item)) {
        kw_str_resp_error(
            call->out,
            "ERR no proxy is registered to validate the setting. Start a proxy and send KEYWAY CONFIG SET to it");
        return;
    }
    const char *at = item.value;
    struct kw_arg address = kw_api_word(&at, at + item.value_len);
    kw_str_resp_error(call->out,
                      "ERR settings are validated by the proxies. Send KEYWAY CONFIG SET to a proxy, such as %.*s",
                      (int)address.len, address.data);
}

/* SET name value CHECKED: a proxy adds the last word after it has checked the value. */
void kw_api_table_config_set(struct kw_api_call *call) {
    struct kw_api_table table;
    if (call->arg_count > 3 || (call->arg_count == 3 && !kw_arg_is(&call->args[2], "checked"))) {
        kw_api_syntax(call);
        return;
    }
    if (call->arg_count == 2) {
        say_ask_a_proxy(call);
        return;
    }
    if (!config_table(call, &table) || kw_api_is_secret_setting(call, &table, &call->args[0]) ||
        !kw_api_table_fits(call->out, &table, &call->args[0], &call->args[1]))
        return;
    struct kw_record record = kw_api_record(KW_RECORD_PUT, &table, &call->args[0], &call->args[1], KW_EXPECT_ANY);
    kw_api_submit(call, &record, kw_api_answer_ok);
}

/* One record a key, in one entry as a rule; the answer is how many there were, or the first failure. */
static void on_key_deleted(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    if (code && !pending->code) pending->code = code;
    if (!code) pending->count += result->code == 0;
    if (--pending->waiting > 0) return;
    if (pending->session && pending->code) {
        kw_api_outcome(pending->api, &pending->reply, pending->code);
    } else {
        kw_str_resp_int(&pending->reply, pending->count);
    }
    kw_api_pending_done(pending);
}

void kw_api_table_config_del(struct kw_api_call *call) {
    struct kw_api_table table;
    if (!config_table(call, &table)) return;
    for (size_t i = 0; i < call->arg_count; i++) {
        if (!kw_api_table_fits(call->out, &table, &call->args[i], NULL)) return;
    }
    struct kw_api_pending *pending = kw_api_later(call);
    pending->waiting = 1; /* until all are submitted */
    for (size_t i = 0; i < call->arg_count; i++) {
        struct kw_record record = kw_api_record(KW_RECORD_DELETE, &table, &call->args[i], NULL, KW_EXPECT_ANY);
        kw_api_request_id(record.request_id, call, (unsigned)i);
        kw_api_submit_more(pending, &record, on_key_deleted);
    }
    static const struct kw_meta_result nothing = {.code = KW_EUNKNOWN};
    on_key_deleted(pending, 0, &nothing);
}
