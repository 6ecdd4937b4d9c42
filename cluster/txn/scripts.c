/* Computes the digests of the embedded scripts once. */
#include "cluster/txn/scripts.h"

#include <pthread.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/namespace.h"
#include "lua/scripts/embedded.h"

static struct kw_txn_script hop_script, read_script;
static struct kw_str database_prefixes;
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

static void set_text(struct kw_txn_script *script, const char *text) {
    kw_str_append_text(&script->text, text);
    kw_sha1_hex(text, script->text.len, script->sha1);
}

static void initialize(void) {
    set_text(&hop_script, kw_lua_txn_hop);
    set_text(&read_script, kw_lua_txn_read);
    kw_str_append(&database_prefixes, "", 0);
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) {
        kw_str_append(&database_prefixes, kw_namespace_get(database)->tag, kw_namespace_get(database)->tag_len);
    }
}

const struct kw_txn_script *kw_txn_hop_script(void) {
    pthread_once(&once, initialize);
    return &hop_script;
}

const struct kw_txn_script *kw_txn_read_script(void) {
    pthread_once(&once, initialize);
    return &read_script;
}

const char *kw_txn_database_prefixes(void) {
    pthread_once(&once, initialize);
    return database_prefixes.data;
}

struct kw_arg kw_txn_runtime(void) {
    const struct kw_str *text = &kw_txn_hop_script()->text;
    size_t first_line = strcspn(text->data, "\n");
    return (struct kw_arg){text->data + first_line, text->len - first_line};
}
