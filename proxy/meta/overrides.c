/*
 * Applies cluster-wide settings, and restores a directive's local value when its setting is removed. The database
 * settings are only compared. A mismatch exits the process.
 */
#include "proxy/meta/overrides.h"

#include <string.h>

#include "base/alloc.h"
#include "base/config/config.h"
#include "base/error.h"
#include "base/log.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"

/* Settings that must match the cluster's, because they determine the names of keys or channels on the nodes. */
static const struct compared_setting {
    const char *name, *fallback; /* the default applies if the service has no value */
    const char *topic, *page;
    bool is_applied; /* the service's value replaces the local one, which is then not compared */
} compared[] = {{"databases", "16", "database", "databases", false},
                {"databases-spread", "", "database", "databases", false},
                {"channels-spread", "no", "pub/sub", "pubsub", true}};

enum { ERROR_SHOWN_BYTES = 160, REPORT_BYTES_MAX = 3000 };

/* One row of a reply to KEYWAY SCAN. */
struct stored_setting {
    char *name, *value; /* owned */
    unsigned long long version;
};

struct kw_override {
    LIST_ENTRY(kw_override) entry;
    char *name;        /* owned */
    char *local_value; /* owned; the local value to restore */
    unsigned long long version;
};

static void drop(struct kw_override *item) {
    LIST_REMOVE(item, entry);
    kw_free(item->name);
    kw_free(item->local_value);
    kw_free(item);
}

void kw_overrides_deinit(struct kw_overrides *overrides) {
    while (!LIST_EMPTY(&overrides->settings)) drop(LIST_FIRST(&overrides->settings));
}

static void keep_value(void *ctx, const char *name KW_UNUSED, const char *value) {
    *(char **)ctx = kw_strdup(value);
}

static char *current_value(struct kw_overrides *overrides, const char *name) {
    struct kw_arg pattern = {name, strlen(name)};
    char *value = NULL;
    kw_config_runtime_get(overrides->cfg, &pattern, 1, keep_value, &value);
    return value;
}

/* Compares two values as numbers or as unordered lists of numbers. */
static bool is_same(const char *a, const char *b) {
    unsigned a_mask, b_mask;
    if (strcmp(a, b) == 0) return true;
    return kw_namespace_parse_spread(a, &a_mask) && kw_namespace_parse_spread(b, &b_mask) && a_mask == b_mask;
}

static const struct stored_setting *find_row(const struct stored_setting *rows, const char *name) {
    while (rows->name && strcmp(rows->name, name) != 0) rows++;
    return rows->name ? rows : NULL;
}

/* Runs on the first read only. If proxies stored these settings, a misconfigured one could make the others exit. */
static void check_setting(struct kw_overrides *overrides, const struct stored_setting *rows,
                          const struct compared_setting *setting) {
    const struct stored_setting *row = find_row(rows, setting->name);
    const char *name = setting->name, *value = row ? row->value : setting->fallback;
    if (row && setting->is_applied) return;
    char *local = current_value(overrides, name);
    if (local && !is_same(local, value)) {
        kw_log_and_exit("Exiting: %s setting '%s' is %s on this proxy but %s in the cluster. Set it to the cluster's "
                        "value, or see docs/develop/%s.md to change it on all proxies.",
                        setting->topic, name, local[0] ? local : "\"\"", value[0] ? value : "\"\"", setting->page);
    }
    kw_free(local);
}

static bool is_only_compared(const char *name) {
    bool found = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(compared); i++)
        found |= !compared[i].is_applied && strcmp(name, compared[i].name) == 0;
    return found;
}

static struct kw_override *find(const struct kw_overrides *overrides, const char *name) {
    struct kw_override *item = LIST_FIRST(&overrides->settings);
    while (item && strcmp(item->name, name) != 0) item = LIST_NEXT(item, entry);
    return item;
}

bool kw_overrides_include(const struct kw_overrides *overrides, const char *name) {
    return find(overrides, name) != NULL;
}

/* Applies one setting. Returns 0, or an error code with the reason in `err`. */
static int apply_setting(struct kw_overrides *overrides, const char *name, const char *value,
                         unsigned long long version, struct kw_config_error *err) {
    struct kw_override *item = find(overrides, name);
    if (item && item->version == version) return 0;
    char *before = item ? NULL : current_value(overrides, name);
    int rc = kw_config_runtime_set(overrides->cfg, name, value, err);
    if (rc) {
        kw_log(KW_LOG_WARNING, "Cannot apply cluster-wide setting '%s' on this proxy: %s", name, err->text);
        kw_free(before);
        return rc;
    }
    kw_log(KW_LOG_NOTICE, "Applied cluster-wide setting '%s' with value '%s'.", name, value);
    if (!item) {
        item = kw_calloc(1, sizeof(*item));
        item->name = kw_strdup(name);
        item->local_value = before;
        LIST_INSERT_HEAD(&overrides->settings, item, entry);
    }
    item->version = version;
    return 0;
}

static void restore_removed(struct kw_overrides *overrides, const struct stored_setting *rows) {
    struct kw_config_error err;
    for (struct kw_override *item = LIST_FIRST(&overrides->settings), *next; item; item = next) {
        next = LIST_NEXT(item, entry);
        if (find_row(rows, item->name)) continue;
        int rc = kw_config_runtime_set(overrides->cfg, item->name, item->local_value, &err);
        kw_log(rc ? KW_LOG_WARNING : KW_LOG_NOTICE, "Cluster-wide setting '%s' was removed. %s%s", item->name,
               rc ? "Cannot restore this proxy's own value: " : "Restored this proxy's own value.", rc ? err.text : "");
        drop(item);
    }
}

static void append_result(struct kw_str *report, const char *name, unsigned long long version, const char *error) {
    if (report->len > REPORT_BYTES_MAX) return;
    if (report->len) kw_str_append(report, ";", 1);
    size_t from = report->len;
    kw_str_printf(report, "%.100s%c%llu", name, error ? '!' : '=', version);
    if (error) kw_str_printf(report, " %.*s", ERROR_SHOWN_BYTES, error);
    for (size_t i = from; i < report->len; i++) {
        if (report->data[i] == ';') report->data[i] = ',';
    }
}

static void apply_all(struct kw_overrides *overrides, const struct stored_setting *rows, struct kw_str *report) {
    for (size_t i = 0; i < KW_ARRAY_LEN(compared) && !overrides->databases_checked; i++)
        check_setting(overrides, rows, &compared[i]);
    overrides->databases_checked = true;
    for (const struct stored_setting *row = rows; row->name; row++) {
        struct kw_config_error err = {""};
        int rc = is_only_compared(row->name) ? 0 : apply_setting(overrides, row->name, row->value, row->version, &err);
        append_result(report, row->name, row->version, rc ? err.text : NULL);
    }
    restore_removed(overrides, rows);
    const struct stored_setting *atomic_mset = find_row(rows, "mset-atomic");
    overrides->has_atomic_mset =
        atomic_mset && kw_arg_is(&(struct kw_arg){atomic_mset->value, strlen(atomic_mset->value)}, "yes");
}

/* The reply is a cursor and a flat list of names, values and versions. */
int kw_overrides_apply(struct kw_overrides *overrides, const char *reply, size_t len, struct kw_str *report) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    if (kw_resp_take_array(&reader) != 2) return KW_EPROTOCOL;
    (void)kw_resp_take_raw(&reader);
    size_t fields = kw_resp_take_array(&reader);
    struct stored_setting *rows = kw_calloc(fields / 3 + 1, sizeof(*rows)); /* the last one has no name */
    for (size_t i = 0; i < fields / 3; i++) {
        struct kw_arg name = kw_resp_take_string(&reader), value = kw_resp_take_string(&reader);
        rows[i] = (struct stored_setting){kw_strndup(name.data, name.len), kw_strndup(value.data, value.len),
                                          (unsigned long long)kw_resp_take_integer(&reader)};
    }
    bool is_valid = !reader.failed && fields % 3 == 0;
    if (is_valid) apply_all(overrides, rows, report);
    for (struct stored_setting *row = rows; row->name; row++) {
        kw_free(row->name);
        kw_free(row->value);
    }
    kw_free(rows);
    return is_valid ? 0 : KW_EPROTOCOL;
}
