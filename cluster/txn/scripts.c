/* Builds the hop script once, by inserting the slot tags and database prefixes into the embedded Lua. */
#include "cluster/txn/scripts.h"

#include <pthread.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "lua/scripts/embedded.h"

enum { TAG_TABLE_SLOTS = 128 };

static struct kw_txn_script hop_script;
static pthread_once_t once = PTHREAD_ONCE_INIT;

struct kw_txn_script *kw_txn_script_new(void) {
    return kw_txn_script_retain(kw_calloc(1, sizeof(struct kw_txn_script)));
}

struct kw_txn_script *kw_txn_script_retain(struct kw_txn_script *script) {
    if (script) script->references++;
    return script;
}

void kw_txn_script_release(struct kw_txn_script *script) {
    if (!script || --script->references > 0) return;
    kw_str_deinit(&script->text);
    kw_free(script);
}

/* Fills in the values of lua/scripts/txn/constants.lua. */
static void build_script(void) {
    struct kw_str *out = &hop_script.text;
    const char *rest = kw_lua_append_until(out, kw_lua_txn_hops, "PROXY_SLOT_TAGS");
    for (unsigned i = 0; i < 2 * TAG_TABLE_SLOTS; i++) {
        unsigned slot = i < TAG_TABLE_SLOTS ? i : (i - TAG_TABLE_SLOTS) * TAG_TABLE_SLOTS;
        kw_str_append(out, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
    }
    rest = kw_lua_append_until(out, rest, "PROXY_DATABASE_PREFIXES");
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) {
        kw_str_append(out, kw_namespace_get(database)->tag, kw_namespace_get(database)->tag_len);
    }
    kw_str_append_text(out, rest);
    kw_sha1_hex(out->data, out->len, hop_script.sha1);
}

const struct kw_txn_script *kw_txn_hop_script(void) {
    pthread_once(&once, build_script);
    return &hop_script;
}

struct kw_arg kw_txn_runtime(void) {
    const struct kw_str *text = &kw_txn_hop_script()->text;
    size_t first_line = strcspn(text->data, "\n");
    return (struct kw_arg){text->data + first_line, text->len - first_line};
}
