/*
 * Applies cluster-wide settings. See live.h. The value that a directive had before is kept, and restored when the
 * cluster-wide setting is removed.
 */
#include "proxy/meta/live.h"

#include <string.h>
#include <sys/queue.h>
#include <unistd.h>

#include <hiredis/hiredis.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/config/config.h"
#include "base/error.h"
#include "base/log.h"
#include "cluster/keyspace/namespace.h"
#include "raft/state/emulation/emulation.h"

/* Settings that are compared with those of the whole: they decide which names keys have at the nodes. */
static const struct {
    const char *name, *unsaid; /* the default, where the service has none */
} compared[] = {{"databases", "16"}, {"databases-spread", ""}};

enum { WHY_SHOWN = 160, REPORT_BYTES_MAX = 3000 };

struct setting {
    LIST_ENTRY(setting) entry;
    char *name;   /* own */
    char *before; /* own */
    unsigned long long version;
    bool seen;
};

struct kw_live {
    struct kw_config *cfg;
    bool prefix_seen;              /* the service has a lock-prefix */
    bool databases_judged;         /* they are those of the whole */
    LIST_HEAD(, setting) settings; /* own; the cluster-wide settings that are applied */
};

struct kw_live *kw_live_new(struct kw_config *cfg) {
    struct kw_live *live = kw_calloc(1, sizeof(*live));
    live->cfg = cfg;
    return live;
}

static void drop(struct setting *one) {
    LIST_REMOVE(one, entry);
    kw_free(one->name);
    kw_free(one->before);
    kw_free(one);
}

void kw_live_free(struct kw_live *live) {
    while (!LIST_EMPTY(&live->settings)) drop(LIST_FIRST(&live->settings));
    kw_free(live);
}

static void keep_value(void *ctx, const char *name KW_UNUSED, const char *value) {
    *(char **)ctx = kw_strdup(value);
}

static char *value_now(struct kw_live *live, const char *name) {
    struct kw_arg pattern = {name, strlen(name)};
    char *value = NULL;
    kw_config_get(live->cfg, &pattern, 1, keep_value, &value);
    return value;
}

/*
 * The prefix of lock libraries is compared, not applied: where two proxies had two of them, one lock would have two
 * holders. So a proxy whose own differs ends.
 */
static void judge_prefix(struct kw_live *live, const char *value) {
    char *own = value_now(live, KW_RECIPE_PREFIX_SETTING);
    live->prefix_seen = true;
    if (own && strcmp(own, value) != 0) {
        kw_log(KW_LOG_WARNING,
               "Exiting: 'lock-prefix' is '%s' on this proxy but '%s' in the cluster. Set it to the cluster's value, "
               "or see docs/develop/locks.md to change it on all proxies.",
               own, value);
        _exit(1);
    }
    kw_free(own);
}

/* Both settings are numbers, or lists of them in any order. */
static bool is_same(const char *a, const char *b) {
    unsigned one, other;
    if (strcmp(a, b) == 0) return true;
    return kw_space_parse_spread(a, &one) && kw_space_parse_spread(b, &other) && one == other;
}

static void judge(struct kw_live *live, const redisReply *items, const char *name, const char *value) {
    for (size_t i = 0; i < items->elements; i += 3) {
        if (strcmp(items->element[i]->str, name) == 0) value = items->element[i + 1]->str;
    }
    char *own = value_now(live, name);
    if (own && !is_same(own, value)) {
        kw_log(KW_LOG_WARNING,
               "Exiting: database setting '%s' is %s on this proxy but %s in the cluster. Set it to the cluster's "
               "value, or see docs/develop/databases.md to change it on all proxies.",
               name, own[0] ? own : "\"\"", value[0] ? value : "\"\"");
        _exit(1);
    }
    kw_free(own);
}

/*
 * The databases are compared once, when the settings of the whole are first read. No proxy writes them there, or a new
 * one with others could end all the rest.
 */
static void judge_databases(struct kw_live *live, const redisReply *items) {
    for (size_t i = 0; i < KW_ARRAY_LEN(compared) && !live->databases_judged; i++) {
        judge(live, items, compared[i].name, compared[i].unsaid);
    }
    live->databases_judged = true;
}

static bool is_compared(const char *name) {
    bool found = strcmp(name, KW_RECIPE_PREFIX_SETTING) == 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(compared); i++) found |= strcmp(name, compared[i].name) == 0;
    return found;
}

static struct setting *find(const struct kw_live *live, const char *name) {
    struct setting *one = LIST_FIRST(&live->settings);
    while (one && strcmp(one->name, name) != 0) one = LIST_NEXT(one, entry);
    return one;
}

char *kw_live_unsaid(struct kw_live *live, const char *name) {
    bool shared = find(live, name) || (live->prefix_seen && strcmp(name, KW_RECIPE_PREFIX_SETTING) == 0);
    char *own = shared ? NULL : value_now(live, name);
    if (own && own[0]) return own;
    kw_free(own);
    return NULL;
}

/* Applies one setting. Returns 0, or an error code with the reason in `err`. */
static int take(struct kw_live *live, const char *name, const char *value, unsigned long long version,
                struct kw_config_error *err) {
    struct setting *one = find(live, name);
    if (one) one->seen = true;
    if (one && one->version == version) return 0;
    char *before = one ? NULL : value_now(live, name);
    int rc = kw_config_set(live->cfg, name, value, err);
    if (rc) {
        kw_log(KW_LOG_WARNING, "Cannot apply cluster-wide setting '%s' on this proxy: %s", name, err->text);
        kw_free(before);
        return rc;
    }
    kw_log(KW_LOG_NOTICE, "Applied cluster-wide setting '%s' with value '%s'.", name, value);
    if (!one) {
        one = kw_calloc(1, sizeof(*one));
        one->name = kw_strdup(name);
        one->before = before;
        one->seen = true;
        LIST_INSERT_HEAD(&live->settings, one, entry);
    }
    one->version = version;
    return 0;
}

static void give_back_removed(struct kw_live *live) {
    struct kw_config_error err;
    for (struct setting *one = LIST_FIRST(&live->settings), *next; one; one = next) {
        next = LIST_NEXT(one, entry);
        if (one->seen) continue;
        int rc = kw_config_set(live->cfg, one->name, one->before, &err);
        kw_log(rc ? KW_LOG_WARNING : KW_LOG_NOTICE, "Cluster-wide setting '%s' was removed. %s%s", one->name,
               rc ? "Cannot restore this proxy's own value: " : "Restored this proxy's own value.", rc ? err.text : "");
        drop(one);
    }
}

static void tell(struct kw_str *report, const char *name, unsigned long long version, const char *why) {
    if (report->len > REPORT_BYTES_MAX) return;
    if (report->len) kw_str_append(report, ";", 1);
    size_t from = report->len;
    kw_str_printf(report, "%.100s%c%llu", name, why ? '!' : '=', version);
    if (why) kw_str_printf(report, " %.*s", WHY_SHOWN, why);
    for (size_t i = from; i < report->len; i++) {
        if (report->data[i] == ';') report->data[i] = ',';
    }
}

static bool is_scan(const redisReply *reply) {
    if (!reply || reply->type != REDIS_REPLY_ARRAY || reply->elements != 2) return false;
    const redisReply *items = reply->element[1];
    if (items->type != REDIS_REPLY_ARRAY || items->elements % 3) return false;
    for (size_t i = 0; i < items->elements; i++) {
        if (items->element[i]->type != (i % 3 == 2 ? REDIS_REPLY_INTEGER : REDIS_REPLY_STRING)) return false;
    }
    return true;
}

static void take_all(struct kw_live *live, const redisReply *items, struct kw_str *report) {
    for (struct setting *one = LIST_FIRST(&live->settings); one; one = LIST_NEXT(one, entry)) one->seen = false;
    live->prefix_seen = false;
    judge_databases(live, items);
    for (size_t i = 0; i < items->elements; i += 3) {
        const char *name = items->element[i]->str, *value = items->element[i + 1]->str;
        unsigned long long version = (unsigned long long)items->element[i + 2]->integer;
        struct kw_config_error err = {""};
        if (strcmp(name, KW_RECIPE_PREFIX_SETTING) == 0) judge_prefix(live, value);
        int rc = is_compared(name) ? 0 : take(live, name, value, version, &err);
        tell(report, name, version, rc ? err.text : NULL);
    }
    give_back_removed(live);
}

redisReply *kw_live_parse_scan(const char *reply, size_t len) {
    redisReader *reader = redisReaderCreate();
    void *parsed = NULL;
    if (!reader) return NULL;
    if (redisReaderFeed(reader, reply, len) == REDIS_OK) (void)redisReaderGetReply(reader, &parsed);
    redisReaderFree(reader);
    if (is_scan(parsed)) return parsed;
    if (parsed) freeReplyObject(parsed);
    return NULL;
}

int kw_live_take(struct kw_live *live, const char *reply, size_t len, struct kw_str *report) {
    redisReply *page = kw_live_parse_scan(reply, len);
    if (!page) return KW_EPROTOCOL;
    take_all(live, page->element[1], report);
    freeReplyObject(page);
    return 0;
}
