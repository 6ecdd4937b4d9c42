/*
 * The registry is a hash table and a least-recently-used list, behind a lock. EVAL sends its script with every call, so
 * recent scripts are recognized by a cheap hash, which avoids computing their SHA-1 again.
 */
#include "lua/registry/script_registry.h"

#include <stdatomic.h>
#include <sys/queue.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "base/table.h"

enum {
    RECENT = 1024,
    LATER_MAX = 1 << 24,
    BYTES_MAX = 64 * 1024 * 1024,   /* total for all scripts */
    BYTES_KEPT = BYTES_MAX / 8 * 7, /* eviction target; batching makes evictions infrequent */
};

struct script {
    struct kw_table_node node;
    TAILQ_ENTRY(script) link;
    char sha1[KW_SHA1_HEX + 1];
    bool shared; /* the metadata service has it */
    size_t len;
    uint32_t sequence; /* kw_script_registry.sequence when it was added */
    char text[];
};

struct kw_script_registry {
    uv_mutex_t lock;
    struct kw_table table;    /* by SHA-1 */
    TAILQ_HEAD(, script) lru; /* owned; least recently used first */
    uint64_t recent[RECENT];  /* hashes of scripts that are in the table */
    size_t bytes;
    _Atomic uint64_t changes;
    _Atomic uint64_t generation;
    _Atomic uint32_t sequence;
};

uint64_t kw_script_registry_generation(const struct kw_script_registry *scripts) {
    return atomic_load_explicit(&scripts->generation, memory_order_relaxed);
}

uint64_t kw_script_registry_changes(const struct kw_script_registry *scripts) {
    return atomic_load_explicit(&scripts->changes, memory_order_relaxed);
}

uint32_t kw_script_registry_sequence(const struct kw_script_registry *scripts) {
    return atomic_load_explicit(&scripts->sequence, memory_order_relaxed);
}

/* Never returns 0, which marks an empty entry. */
static uint64_t hash(const char *text, size_t len) {
    return kw_hash(text, len) | 1;
}

struct kw_script_registry *kw_script_registry_new(void) {
    struct kw_script_registry *scripts = kw_calloc(1, sizeof(*scripts));
    uv_mutex_init(&scripts->lock);
    TAILQ_INIT(&scripts->lru);
    atomic_init(&scripts->changes, 1);
    return scripts;
}

void kw_script_registry_clear(struct kw_script_registry *scripts) {
    uv_mutex_lock(&scripts->lock);
    for (struct script *script = TAILQ_FIRST(&scripts->lru), *next; script; script = next) {
        next = TAILQ_NEXT(script, link);
        kw_free(script);
    }
    TAILQ_INIT(&scripts->lru);
    kw_table_deinit(&scripts->table);
    memset(scripts->recent, 0, sizeof(scripts->recent));
    scripts->bytes = 0;
    atomic_fetch_add_explicit(&scripts->changes, 1, memory_order_relaxed);
    atomic_fetch_add_explicit(&scripts->generation, 1, memory_order_relaxed);
    uv_mutex_unlock(&scripts->lock);
}

void kw_script_registry_free(struct kw_script_registry *scripts) {
    if (!scripts) return;
    kw_script_registry_clear(scripts);
    uv_mutex_destroy(&scripts->lock);
    kw_free(scripts);
}

static struct script *find(struct kw_script_registry *scripts, const char *sha1) {
    struct kw_table_node *node = kw_table_find(&scripts->table, sha1, KW_SHA1_HEX);
    return node ? KW_CONTAINER_OF(node, struct script, node) : NULL;
}

static void drop(struct kw_script_registry *scripts, struct script *script) {
    kw_table_remove(&scripts->table, &script->node);
    TAILQ_REMOVE(&scripts->lru, script, link);
    uint64_t h = hash(script->text, script->len);
    if (scripts->recent[h / 2 % RECENT] == h) scripts->recent[h / 2 % RECENT] = 0;
    KW_ASSERT(scripts->bytes >= sizeof(*script) + script->len);
    scripts->bytes -= sizeof(*script) + script->len;
    kw_free(script);
    atomic_fetch_add_explicit(&scripts->changes, 1, memory_order_relaxed);
}

/* Returns the existing or newly added script, or NULL if it does not fit. */
static struct script *add(struct kw_script_registry *scripts, const char *sha1, const char *text, size_t len) {
    struct script *script = find(scripts, sha1);
    if (script) return script;
    size_t bytes = sizeof(*script) + len;
    if (bytes > BYTES_MAX) return NULL;
    if (scripts->bytes + bytes > BYTES_MAX) {
        while (scripts->bytes && scripts->bytes + bytes > BYTES_KEPT) drop(scripts, TAILQ_FIRST(&scripts->lru));
    }
    script = kw_malloc_try(bytes);
    if (!script) return NULL; /* the client will get NOSCRIPT, as from a node */
    memcpy(script->sha1, sha1, sizeof(script->sha1));
    memcpy(script->text, text, len);
    script->len = len;
    script->shared = false;
    script->sequence = atomic_fetch_add_explicit(&scripts->sequence, 1, memory_order_relaxed) + 1;
    kw_table_add(&scripts->table, &script->node, script->sha1, KW_SHA1_HEX);
    scripts->bytes += bytes;
    TAILQ_INSERT_TAIL(&scripts->lru, script, link);
    return script;
}

bool kw_script_registry_add(struct kw_script_registry *scripts, const char *text, size_t len,
                            char sha1[KW_SHA1_HEX + 1]) {
    uint64_t h = hash(text, len);
    kw_digest_sha1_hex(text, len, sha1); /* slow, so outside the lock */
    uv_mutex_lock(&scripts->lock);
    const struct script *script = add(scripts, sha1, text, len);
    bool unshared = script && !script->shared;
    if (script) scripts->recent[h / 2 % RECENT] = h;
    uv_mutex_unlock(&scripts->lock);
    return unshared;
}

void kw_script_registry_register(struct kw_script_registry *scripts, const char *text, size_t len) {
    char sha1[KW_SHA1_HEX + 1];
    uint64_t h = hash(text, len);
    uv_mutex_lock(&scripts->lock);
    bool known = scripts->recent[h / 2 % RECENT] == h;
    uv_mutex_unlock(&scripts->lock);
    if (!known) kw_script_registry_add(scripts, text, len, sha1);
}

bool kw_script_registry_unregister(struct kw_script_registry *scripts, const char *text, size_t len) {
    char sha1[KW_SHA1_HEX + 1];
    kw_digest_sha1_hex(text, len, sha1);
    uv_mutex_lock(&scripts->lock);
    struct script *script = find(scripts, sha1);
    bool was_shared = script && script->shared;
    if (script) drop(scripts, script);
    uv_mutex_unlock(&scripts->lock);
    return was_shared;
}

void kw_script_registry_set_shared(struct kw_script_registry *scripts, const char *sha1, bool shared) {
    uv_mutex_lock(&scripts->lock);
    struct script *script = find(scripts, sha1);
    if (script) script->shared = shared;
    uv_mutex_unlock(&scripts->lock);
}

bool kw_script_registry_touch(struct kw_script_registry *scripts, const char *sha1) {
    uv_mutex_lock(&scripts->lock);
    struct script *script = find(scripts, sha1);
    if (script) {
        TAILQ_REMOVE(&scripts->lru, script, link);
        TAILQ_INSERT_TAIL(&scripts->lru, script, link);
    }
    uv_mutex_unlock(&scripts->lock);
    return script != NULL;
}

bool kw_script_registry_find(struct kw_script_registry *scripts, const char *sha1, size_t len, uint32_t sequence,
                             struct kw_str *out) {
    if (len != KW_SHA1_HEX) return false;
    char lower[KW_SHA1_HEX];
    kw_sha1_to_lower(sha1, lower);
    uv_mutex_lock(&scripts->lock);
    struct script *script = find(scripts, lower);
    /* Hide scripts added after `sequence`, which may wrap. No request outlives LATER_MAX additions. */
    if (script && script->sequence - sequence - 1U < LATER_MAX) script = NULL;
    if (script) kw_str_append(out, script->text, script->len);
    uv_mutex_unlock(&scripts->lock);
    return script != NULL;
}

void kw_script_registry_each(struct kw_script_registry *scripts, void (*visit)(void *ctx, const char *text, size_t len),
                             void *ctx) {
    uv_mutex_lock(&scripts->lock);
    for (const struct script *script = TAILQ_FIRST(&scripts->lru); script; script = TAILQ_NEXT(script, link))
        visit(ctx, script->text, script->len);
    uv_mutex_unlock(&scripts->lock);
}
