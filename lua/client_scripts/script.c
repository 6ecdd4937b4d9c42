/*
 * A worker's scripts and functions. The cache has three hash tables and a least-recently-used list. Scripts refer to
 * each other by digest, so any can be dropped.
 */
#include "lua/client_scripts/script.h"

#include <string.h>

#include "base/alloc.h"
#include "cluster/catalog/command.h"
#include "cluster/discovery/size_limits.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/shebang.h"
#include "lua/client_scripts/unused_code.h"
#include "lua/registry/script_registry.h"
#include "lua/scripts/embedded.h"

enum { SCRIPTS_MAX = 4096, BYTES_MAX = 32 * 1024 * 1024, VARIANTS_MAX = 1024 };

struct variant {
    struct kw_table_node node;
    char sha1[KW_SHA1_HEX];
    char recipe[];
};

/* ---- Scripts */

static void forget_variants(struct kw_script *script) {
    for (struct kw_table_node *node = kw_table_next(&script->variants, NULL), *next; node; node = next) {
        next = kw_table_next(&script->variants, node);
        kw_free(KW_CONTAINER_OF(node, struct variant, node));
    }
    kw_table_deinit(&script->variants);
}

/* Frees what was derived from the text. */
static void forget_facts(struct kw_script *script) {
    if (script->command_count) kw_script_facts_deinit(&script->facts);
    script->command_count = 0;
    forget_variants(script);
}

struct kw_script *kw_script_retain(struct kw_script *script) {
    if (script) script->references++;
    return script;
}

void kw_script_release(struct kw_script *script) {
    KW_ASSERT(!script || script->references > 0);
    if (!script || --script->references > 0) return;
    forget_facts(script);
    kw_str_deinit(&script->runtime.text);
    kw_free((char *)script->text.data);
    kw_free(script->function);
    kw_free(script);
}

/*
 * The parser cannot follow the keys through define() in lua/library/base.lua. But every built-in function uses only its
 * declared keys, and all except one name each command in a literal.
 */
static void trust_built_in(struct kw_script *function) {
    const unsigned open = (KW_SCRIPT_ANY_CALL & ~KW_SCRIPT_USE_AFTER_DELETE) & ~KW_SCRIPT_API;
    if (strcmp(function->function, "kw_fenced") == 0) return;
    function->facts.flags &= ~open;
    memset(function->facts.queue_effects, KW_QUEUE_FEEDS | KW_QUEUE_DEPENDS | KW_QUEUE_REMOVES,
           KW_SCRIPT_POSITIONS_MAX);
}

/* The facts change when the proxy learns commands from a node. */
const struct kw_script_facts *kw_script_get_facts(struct kw_script *script) {
    unsigned command_count = kw_command_count();
    if (KW_LIKELY(script->command_count == command_count)) return &script->facts;
    KW_ASSERT(script->text.data);
    forget_facts(script);
    kw_script_facts_init(&script->facts, script->text, script->is_function);
    if (script->is_built_in) trust_built_in(script);
    script->command_count = command_count;
    return &script->facts;
}

/* ---- The cache */

struct kw_script_cache *kw_script_cache_new(struct kw_script_registry *registry) {
    struct kw_script_cache *cache = kw_calloc(1, sizeof(*cache));
    cache->registry = registry;
    TAILQ_INIT(&cache->all);
    return cache;
}

static void drop_oldest(struct kw_script_cache *cache) {
    struct kw_script *script = TAILQ_FIRST(&cache->all);
    TAILQ_REMOVE(&cache->all, script, link);
    kw_table_remove(script->is_function ? &cache->function_names : &cache->digests, &script->by_name);
    if (script->text.data && !script->is_function) kw_table_remove(&cache->texts, &script->by_text);
    KW_ASSERT(cache->bytes >= script->bytes);
    cache->bytes -= script->bytes;
    kw_script_release(script);
}

void kw_script_cache_free(struct kw_script_cache *cache) {
    while (!TAILQ_EMPTY(&cache->all)) drop_oldest(cache);
    kw_table_deinit(&cache->digests);
    kw_table_deinit(&cache->texts);
    kw_table_deinit(&cache->function_names);
    kw_functions_free(cache->functions);
    kw_free(cache);
}

void kw_script_cache_trim(struct kw_script_cache *cache) {
    while (cache->digests.count + cache->function_names.count > SCRIPTS_MAX || cache->bytes > BYTES_MAX)
        drop_oldest(cache);
}

void kw_script_cache_set_functions(struct kw_script_cache *cache, struct kw_functions *functions) {
    if (kw_functions_equal(cache->functions, functions)) {
        kw_functions_free(functions);
        return;
    }
    kw_functions_free(cache->functions);
    cache->functions = functions;
    cache->functions_version++;
}

static void add_bytes(struct kw_script_cache *cache, struct kw_script *script, size_t added, size_t removed) {
    KW_ASSERT(removed <= script->bytes);
    script->bytes += added - removed;
    cache->bytes += added - removed;
}

/* Copies the text, whose data may be NULL. Only a function's text can change. */
static void set_text(struct kw_script_cache *cache, struct kw_script *script, struct kw_arg text) {
    KW_ASSERT(script->is_function || (!script->text.data && text.data));
    forget_facts(script);
    add_bytes(cache, script, text.len, script->text.len);
    kw_free((char *)script->text.data);
    script->text =
        (struct kw_arg){text.data ? memcpy(kw_calloc(1, text.len + 1), text.data, text.len) : NULL, text.len};
    if (!script->is_function) kw_table_add(&cache->texts, &script->by_text, script->text.data, text.len);
}

static struct kw_script *touch(struct kw_script_cache *cache, struct kw_script *script) {
    TAILQ_REMOVE(&cache->all, script, link);
    TAILQ_INSERT_TAIL(&cache->all, script, link);
    return script;
}

static struct kw_script *find_name(const struct kw_table *table, const char *name, size_t len) {
    struct kw_table_node *node = kw_table_find(table, name, len);
    return node ? KW_CONTAINER_OF(node, struct kw_script, by_name) : NULL;
}

static struct kw_script *find_text(const struct kw_script_cache *cache, struct kw_arg text) {
    struct kw_table_node *node = kw_table_find(&cache->texts, text.data, text.len);
    return node ? KW_CONTAINER_OF(node, struct kw_script, by_text) : NULL;
}

static struct kw_script *find_or_add(struct kw_script_cache *cache, struct kw_table *table, struct kw_arg name) {
    struct kw_script *script = find_name(table, name.data, name.len);
    if (script) return touch(cache, script);
    script = kw_script_retain(kw_calloc(1, sizeof(*script) + name.len + 1));
    script->is_function = table == &cache->function_names;
    kw_table_add(table, &script->by_name, memcpy(script->name, name.data, name.len), name.len);
    TAILQ_INSERT_TAIL(&cache->all, script, link);
    add_bytes(cache, script, sizeof(*script) + name.len, 0);
    return script;
}

struct kw_script *kw_script_of_digest(struct kw_script_cache *cache, struct kw_arg sha1) {
    char lower[KW_SHA1_HEX];
    if (!sha1.data || sha1.len != KW_SHA1_HEX) return NULL;
    struct kw_script *script = find_name(&cache->digests, sha1.data, KW_SHA1_HEX);
    if (KW_LIKELY(script != NULL)) return touch(cache, script);
    kw_sha1_to_lower(sha1.data, lower);
    return find_or_add(cache, &cache->digests, (struct kw_arg){lower, KW_SHA1_HEX});
}

/*
 * The built-in functions share no state, so each is analyzed without the others. A user who may run its commands then
 * needs no preamble, whatever the others call. Only kw_help depends on their definitions.
 */
static void extract_built_in(struct kw_arg code, struct kw_arg function, struct kw_str *out) {
    size_t body = kw_shebang_skip(code.data, code.len);
    kw_str_append(out, code.data, body);
    kw_unused_code_strip((struct kw_arg){code.data + body, code.len - body}, function,
                         kw_arg_is(&function, "kw_help") ? NULL : "define", out);
}

struct kw_script *kw_script_of_function(struct kw_script_cache *cache, struct kw_arg name) {
    struct kw_script *script = find_or_add(cache, &cache->function_names, name);
    if (script->version == cache->functions_version) return script;
    struct kw_arg code = kw_functions_code(cache->functions, &name);
    struct kw_str part = {0};
    bool is_built_in = code.data && kw_arg_equals(code, kw_lua_library);
    if (is_built_in) {
        extract_built_in(code, name, &part);
        code = (struct kw_arg){part.data, part.len};
    }
    if (!code.data || is_built_in != script->is_built_in || !kw_arg_same(code, script->text))
        set_text(cache, script, code);
    kw_free(script->function);
    script->function = code.data ? kw_strndup(kw_functions_name(cache->functions, &name).data, name.len) : NULL;
    script->function_flags = kw_functions_flags(cache, &name);
    script->is_built_in = is_built_in;
    kw_str_deinit(&part);
    script->version = cache->functions_version;
    return script;
}

struct kw_script *kw_script_of_text(struct kw_script_cache *cache, struct kw_arg text) {
    struct kw_script *script = find_text(cache, text);
    if (KW_LIKELY(script != NULL)) return touch(cache, script);
    char sha1[KW_SHA1_HEX + 1];
    kw_digest_sha1_hex(text.data, text.len, sha1);
    script = find_or_add(cache, &cache->digests, (struct kw_arg){sha1, KW_SHA1_HEX});
    (void)kw_script_is_loaded(cache, script);
    if (!script->text.data) set_text(cache, script, text);
    script->version = 0; /* the next kw_script_load() finds out whether it is shared */
    return script;
}

/* ---- The registry */

static KW_NOINLINE bool find_in_registry(struct kw_script_cache *cache, struct kw_script *script, uint64_t changes) {
    KW_ASSERT(!script->is_function);
    struct kw_str text = {0};
    bool is_loaded = kw_script_registry_touch(cache->registry, script->name);
    if (is_loaded && !script->text.data) {
        is_loaded = kw_script_registry_find(cache->registry, script->name, KW_SHA1_HEX,
                                            kw_script_registry_sequence(cache->registry), &text);
        if (is_loaded) set_text(cache, script, (struct kw_arg){text.len ? text.data : "", text.len});
    }
    kw_str_deinit(&text);
    if (is_loaded) script->version = changes;
    return is_loaded;
}

bool kw_script_is_loaded(struct kw_script_cache *cache, struct kw_script *script) {
    if (script->is_function) return script->text.data != NULL;
    uint64_t changes = kw_script_registry_changes(cache->registry);
    return KW_LIKELY(script->version == changes) || find_in_registry(cache, script, changes);
}

bool kw_script_load(struct kw_script_cache *cache, struct kw_script *script) {
    char sha1[KW_SHA1_HEX + 1];
    uint64_t changes = kw_script_registry_changes(cache->registry);
    KW_ASSERT(script->text.data && !script->is_function);
    if (KW_LIKELY(script->version == changes)) return false;
    script->version = changes;
    return kw_script_registry_add(cache->registry, script->text.data, script->text.len, sha1);
}

/* ---- Variants */

unsigned kw_script_client_flags(struct kw_script *script) {
    return script->has_client_flags ? script->client_flags : kw_script_get_facts(script)->flags;
}

const struct kw_script_refusal *kw_script_client_refusal(struct kw_script *script) {
    return script->has_client_flags ? &script->client_refusal : &kw_script_get_facts(script)->refusal;
}

static struct kw_script *add_variant(struct kw_script_cache *cache, struct kw_script *script, struct kw_arg recipe,
                                     struct kw_arg text) {
    struct kw_script *result = kw_script_of_text(cache, text);
    if (result != script && !script->is_function) memcpy(result->origin, script->name, KW_SHA1_HEX);
    if (result != script && script->text.data) {
        result->client_flags = kw_script_client_flags(script);
        result->client_refusal = *kw_script_client_refusal(script);
        result->has_client_flags = true;
    }
    if (kw_table_find(&script->variants, recipe.data, recipe.len)) return result;
    if (script->variants.count == VARIANTS_MAX) forget_variants(script);
    struct variant *variant = kw_malloc(sizeof(*variant) + recipe.len);
    memcpy(variant->sha1, result->name, KW_SHA1_HEX);
    kw_table_add(&script->variants, &variant->node, memcpy(variant->recipe, recipe.data, recipe.len), recipe.len);
    return result;
}

struct kw_script *kw_script_variant(struct kw_script_cache *cache, struct kw_script *script, struct kw_arg recipe,
                                    kw_script_emit_fn *emit, const void *context) {
    struct kw_table_node *node = kw_table_find(&script->variants, recipe.data, recipe.len);
    struct kw_script *result =
        node ? find_name(&cache->digests, KW_CONTAINER_OF(node, struct variant, node)->sha1, KW_SHA1_HEX) : NULL;
    if (!result || !result->text.data) {
        struct kw_str text = {0};
        kw_str_append(&text, "", 0);
        emit(script, context, &text);
        result = add_variant(cache, script, recipe, (struct kw_arg){text.data, text.len});
        kw_str_deinit(&text);
    }
    (void)kw_script_load(cache, result);
    return touch(cache, result);
}

/* Fills in lua/scripts/txn/embedded.lua, and appends the rest of the hop script. */
void kw_script_append_runtime(struct kw_script *script, struct kw_str *out) {
    struct kw_arg text = script->text;
    size_t body = kw_shebang_skip(text.data, text.len);
    unsigned flags = kw_script_get_facts(script)->flags;
    bool needs_all_guards = flags & (KW_SCRIPT_RANDOM | KW_SCRIPT_MEASURES | KW_SCRIPT_COROUTINES | KW_SCRIPT_GLOBALS);
    bool needs_own_api = flags & (KW_SCRIPT_CATCHES | KW_SCRIPT_SETS_MODE);
    const char *rest = kw_lua_embedded_append_until(out, kw_lua_txn_embedded, "PROXY_CODE()");
    kw_str_append_text(out, body ? "\n" : " ");
    kw_str_append(out, text.data + body, text.len - body);
    kw_str_append_text(out, "\n");
    rest = kw_lua_embedded_append_until(out, rest, "PROXY_SHA1");
    kw_lua_append_string(out, script->name, KW_SHA1_HEX);
    rest = kw_lua_embedded_append_until(out, rest, "PROXY_GUARDS");
    kw_str_append_text(out, needs_all_guards ? "2" : needs_own_api ? "1" : "0");
    rest = kw_lua_embedded_append_until(out, rest, "PROXY_SOURCE");
    kw_lua_append_string(out, text.data, text.len);
    kw_str_append_text(out, rest);
    kw_str_append_text(out, strchr(kw_lua_txn_hop, '\n')); /* its first line defines EMBEDDED, as this text has */
}

struct kw_txn_script *kw_script_runtime(struct kw_script_cache *cache, struct kw_script *script) {
    uint64_t changes = kw_script_registry_changes(cache->registry);
    if (script->profile.untagged.runs + script->profile.tagged.runs < 2) return NULL; /* many are called only once */
    if (kw_script_get_facts(script)->flags & KW_SCRIPT_UNPARSED) return NULL;
    struct kw_txn_script *runtime = &script->runtime;
    if (!runtime->text.len) {
        kw_script_append_runtime(script, &runtime->text);
        add_bytes(cache, script, runtime->text.len, 0);
    }
    if (runtime->text.len > kw_size_limits_safe_argument()) return NULL; /* it has the script's text twice */
    if (script->runtime_version != changes)
        (void)kw_script_registry_add(cache->registry, runtime->text.data, runtime->text.len, runtime->sha1);
    script->runtime_version = changes;
    for (; script; script = script->origin[0] ? find_name(&cache->digests, script->origin, KW_SHA1_HEX) : NULL)
        memcpy(script->hop_digest, runtime->sha1, KW_SHA1_HEX);
    return runtime;
}

/* Returns the script with this text or digest, or NULL if it is not cached. */
static const struct kw_script *find_variant(const struct kw_script_cache *cache, struct kw_arg variant,
                                            bool is_digest) {
    return is_digest ? find_name(&cache->digests, variant.data, variant.len) : find_text(cache, variant);
}

/* A variant is longer than its origin, so there are no cycles. */
struct kw_arg kw_script_original(const struct kw_script_cache *cache, struct kw_arg variant, bool is_digest) {
    const struct kw_script *script = find_variant(cache, variant, is_digest);
    while (script && script->origin[0] && (script = find_name(&cache->digests, script->origin, KW_SHA1_HEX))) {
        if (is_digest || script->text.data) variant = is_digest ? kw_arg_of(script->name) : script->text;
    }
    return variant;
}

/* Returns the name of the function that a variant runs, borrowed, or NULL. */
static const char *function_of(const struct kw_script_cache *cache, struct kw_arg variant, bool is_digest) {
    const struct kw_script *script = find_variant(cache, kw_script_original(cache, variant, is_digest), is_digest);
    return script ? script->function : NULL;
}

const char *kw_script_client_name(const struct kw_script_cache *cache, const char *digest) {
    const char *function = function_of(cache, kw_arg_of(digest), true);
    return function ? function : kw_script_original(cache, kw_arg_of(digest), true).data;
}

/* Moves the text before `mark` from `*rest` to `out`, and skips the mark. Returns false if there is none. */
static bool copy_until(struct kw_arg *rest, const char *mark, struct kw_str *out) {
    const char *at = memmem(rest->data, rest->len, mark, strlen(mark));
    if (!at) return false;
    size_t len = (size_t)(at - rest->data);
    kw_str_append(out, rest->data, len);
    *rest = (struct kw_arg){at + strlen(mark), rest->len - len - strlen(mark)};
    return true;
}

/* The message is "ERR user_script:3: TEXT script: DIGEST, on @user_script:3.", or has no position before the text. */
void kw_script_restore_error(const struct kw_script_cache *cache, struct kw_arg sent, struct kw_arg error,
                             struct kw_str *out) {
    struct kw_str text = {0};
    const char *function = NULL;
    while (copy_until(&error, " script: ", &text)) {
        size_t len = error.len > KW_SHA1_HEX && error.data[KW_SHA1_HEX] == ',' ? KW_SHA1_HEX : 0;
        struct kw_arg digest = len ? (struct kw_arg){error.data, len} : sent;
        function = digest.data ? function_of(cache, digest, digest.len == KW_SHA1_HEX) : NULL;
        kw_str_append_text(&text, " script: ");
        if (len) digest = function ? kw_arg_of(function) : kw_script_original(cache, digest, true);
        if (len) kw_str_append(&text, digest.data, digest.len);
        error = (struct kw_arg){error.data + len, error.len - len};
    }
    kw_str_append(&text, error.data, error.len);
    error = (struct kw_arg){text.data, text.len};
    while (function && copy_until(&error, "user_script:", out)) kw_str_append_text(out, "user_function:");
    kw_str_append(out, error.data, error.len);
    kw_str_deinit(&text);
}
