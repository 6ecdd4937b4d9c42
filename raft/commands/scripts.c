/*
 * KEYWAY SCRIPTS: the texts of clients' scripts, by which a proxy serves a script that another one has seen. They are
 * records of the table `scripts`, by their SHA-1; proxies write them with PUT.
 *
 * A flush is one record. Texts that are older than it do not count any more, and are deleted little by little. It is
 * answered when every proxy has said that it has forgotten its own copies, or after FLUSH_MS.
 *
 * Proxies say now and then which scripts are used. When there are too many, the leader deletes those that it has not
 * heard of for longest. A new leader has heard nothing yet, and goes by age.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/table.h"
#include "raft/api/api_internal.h"

enum {
    SHA1_HEX = 40,
    FLUSH_MS = 1000,
    TEXTS_MAX = 2000,
    BYTES_MAX = 16 * 1024 * 1024, /* of all texts */
    DELETES_A_TICK = 256,
};

static const char flush_key[] = "flushed";

/* When a script was last said to be in use. */
struct use {
    struct kw_table_node node;
    uint64_t at_ms;
    char sha1[SHA1_HEX];
};

/* A flush that is not answered yet. */
struct kw_api_flush {
    struct kw_api_flush *next;
    struct kw_api_pending *pending;
    uint64_t version, due_ms;
};

static const struct kw_ptable *table_of(const struct kw_api *api) {
    return kw_meta_state_table(kw_api_state(api), KW_META_SCRIPTS);
}

uint64_t kw_api_scripts_flushed(const struct kw_api *api) {
    struct kw_ptable_item item;
    return kw_ptable_get(table_of(api), flush_key, sizeof(flush_key) - 1, &item) ? item.version : 0;
}

static bool is_digest(const char *key, size_t len) {
    for (size_t i = 0; i < len; i++) {
        if (!(key[i] >= '0' && key[i] <= '9') && !(key[i] >= 'a' && key[i] <= 'f')) return false;
    }
    return len == SHA1_HEX;
}

static bool find_text(const struct kw_api *api, const struct kw_arg *sha1, struct kw_ptable_item *item) {
    return is_digest(sha1->data, sha1->len) && kw_ptable_get(table_of(api), sha1->data, sha1->len, item) &&
           item->version > kw_api_scripts_flushed(api);
}

/* ---- GET */

static void on_ordered(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    struct kw_ptable_item item;
    (void)result;
    if (pending->session && code) {
        kw_api_outcome(pending->api, &pending->reply, code);
    } else if (pending->session && find_text(pending->api, &pending->argv[0], &item)) {
        kw_str_resp_bulk(&pending->reply, item.value, item.value_len);
    } else {
        kw_str_resp_null(&pending->reply, pending->resp);
    }
    kw_api_pending_done(pending);
}

/*
 * GET sha1. Another proxy may have sent the text a moment ago. An empty record stands behind that in the log, so the
 * text is there when it is applied.
 */
void kw_api_scripts_get(struct kw_api_call *call) {
    struct kw_record nothing = {.type = KW_RECORD_NOP};
    call->pending = kw_api_pending_new(call->session, call->args, 1);
    kw_api_submit_more(call->pending, &nothing, on_ordered);
}

/* ---- FLUSH */

/* Answers the flushes that all proxies know of, or that took too long. */
static void settle(struct kw_api *api, bool all) {
    struct kw_api_flush **at = &api->flushes;
    while (*at) {
        struct kw_api_flush *one = *at;
        if (!all && uv_now(api->loop) < one->due_ms && !kw_api_proxies_have_flushed(api, one->version)) {
            at = &one->next;
            continue;
        }
        *at = one->next;
        kw_str_resp_simple(&one->pending->reply, "OK");
        kw_api_pending_done(one->pending);
        kw_free(one);
    }
}

static void on_flushed(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    struct kw_api *api = pending->api;
    if (code || !pending->session) {
        if (pending->session) kw_api_outcome(api, &pending->reply, code);
        kw_api_pending_done(pending);
        return;
    }
    struct kw_api_flush *one = kw_calloc(1, sizeof(*one));
    one->pending = pending;
    one->version = result->version;
    one->due_ms = uv_now(api->loop) + FLUSH_MS;
    one->next = api->flushes;
    api->flushes = one;
    if (api->raft_node) settle(api, false);
}

void kw_api_scripts_flush(struct kw_api_call *call) {
    struct kw_record record = {
        .type = KW_RECORD_PUT,
        .table = KW_META_SCRIPTS,
        .expect = KW_EXPECT_ANY,
        .key = flush_key,
        .key_len = sizeof(flush_key) - 1,
        .value = "",
    };
    kw_api_submit_more(kw_api_later(call), &record, on_flushed);
}

void kw_api_scripts_acknowledged(struct kw_api *api) {
    settle(api, false);
}

/* ---- USED */

static void note_use(struct kw_api *api, const struct kw_arg *sha1) {
    struct kw_table_node *node = kw_table_find(&api->script_uses, sha1->data, sha1->len);
    struct use *use = node ? KW_CONTAINER_OF(node, struct use, node) : NULL;
    if (!use) {
        use = kw_calloc(1, sizeof(*use));
        memcpy(use->sha1, sha1->data, SHA1_HEX);
        kw_table_add(&api->script_uses, &use->node, use->sha1, SHA1_HEX);
    }
    use->at_ms = uv_now(api->loop);
}

/* USED sha1 [sha1 ...]: answers those of which it does not have the text. */
void kw_api_scripts_used(struct kw_api_call *call) {
    struct kw_ptable_item item;
    struct kw_str missing = {0};
    size_t count = 0;
    if (kw_raft_node_role(call->api->raft_node) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
        return;
    }
    for (size_t i = 0; i < call->arg_count; i++) {
        if (find_text(call->api, &call->args[i], &item)) {
            note_use(call->api, &call->args[i]);
        } else {
            kw_str_resp_bulk(&missing, call->args[i].data, call->args[i].len);
            count++;
        }
    }
    kw_str_resp_array(call->out, count);
    if (count) kw_str_append(call->out, missing.data, missing.len);
    kw_str_deinit(&missing);
}

/* ---- those that leave */

struct text {
    uint64_t used_ms; /* 0: not since this node leads */
    uint64_t version;
    size_t bytes;
    char sha1[SHA1_HEX];
};

static void forget_use(struct kw_api *api, const char *sha1) {
    struct kw_table_node *node = kw_table_find(&api->script_uses, sha1, SHA1_HEX);
    if (!node) return;
    kw_table_remove(&api->script_uses, node);
    kw_free(KW_CONTAINER_OF(node, struct use, node));
}

static void delete_text(struct kw_api *api, const struct text *text) {
    struct kw_record record = {
        .type = KW_RECORD_DELETE,
        .table = KW_META_SCRIPTS,
        .expect = text->version,
        .key = text->sha1,
        .key_len = SHA1_HEX,
    };
    forget_use(api, text->sha1);
    kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
}

static int by_use(const void *a, const void *b) {
    const struct text *one = a, *two = b;
    if (one->used_ms != two->used_ms) return one->used_ms < two->used_ms ? -1 : 1;
    return (one->version > two->version) - (one->version < two->version);
}

/* All texts, in the order in which they leave. */
static struct text *list_texts(struct kw_api *api, size_t *count) {
    const struct kw_ptable *table = table_of(api);
    struct text *texts = kw_calloc(kw_ptable_count(table) + 1, sizeof(*texts));
    struct kw_ptable_item item;
    uint64_t cursor = 0, flushed = kw_api_scripts_flushed(api);
    while (kw_ptable_next(table, &cursor, &item)) {
        if (!is_digest(item.key, item.key_len)) continue;
        struct kw_table_node *node = kw_table_find(&api->script_uses, item.key, item.key_len);
        bool counts = node && item.version > flushed;
        struct text *text = &texts[(*count)++];
        text->used_ms = counts ? KW_CONTAINER_OF(node, struct use, node)->at_ms : 0;
        text->version = item.version;
        text->bytes = item.value_len;
        memcpy(text->sha1, item.key, SHA1_HEX);
    }
    qsort(texts, *count, sizeof(*texts), by_use);
    return texts;
}

void kw_api_scripts_tick(struct kw_api *api) {
    settle(api, false);
    uint64_t newest = kw_ptable_newest(table_of(api));
    if (!api->leading || newest == api->scripts_judged) return;
    size_t count = 0, bytes = 0, at = 0;
    struct text *texts = list_texts(api, &count);
    uint64_t flushed = kw_api_scripts_flushed(api);
    for (size_t i = 0; i < count; i++) bytes += texts[i].bytes;
    while (at < count && at < DELETES_A_TICK &&
           (texts[at].version < flushed || count - at > TEXTS_MAX || bytes > BYTES_MAX)) {
        bytes -= texts[at].bytes;
        delete_text(api, &texts[at++]);
    }
    if (at < DELETES_A_TICK) api->scripts_judged = newest;
    kw_free(texts);
}

void kw_api_scripts_deinit(struct kw_api *api) {
    settle(api, true);
    struct kw_table_node *node;
    while ((node = kw_table_next(&api->script_uses, NULL))) {
        forget_use(api, KW_CONTAINER_OF(node, struct use, node)->sha1);
    }
    kw_table_deinit(&api->script_uses);
}
