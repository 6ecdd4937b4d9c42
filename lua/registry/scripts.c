/*
 * A hash table with chaining and a list in the order of use, behind a lock. EVAL brings its script every time. So
 * recent scripts are recognised by a cheap hash, and their SHA-1 is not computed again.
 */
#include "lua/registry/scripts.h"

#include <ctype.h>
#include <stdatomic.h>
#include <string.h>
#include <strings.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/digest.h"
#include "base/hash.h"

enum {
    BUCKETS = 4096,
    RECENT = 1024,
    LATER_MAX = 1 << 24,
    BYTES_MAX = 64 * 1024 * 1024,   /* of all scripts together */
    BYTES_KEPT = BYTES_MAX / 8 * 7, /* when there is no room any more; many leave at once, so that it happens seldom */
};

struct script {
    struct script *next;          /* in its bucket */
    struct script *newer, *older; /* by use */
    char sha1[KW_SHA1_HEX + 1];
    bool shared; /* the metadata service has it */
    size_t len;
    uint32_t moment; /* the value of the counter `moment` when it was added */
    char text[];
};

struct kw_scripts {
    uv_mutex_t lock;
    struct script *buckets[BUCKETS]; /* own */
    struct script *newest, *oldest;  /* by use */
    uint64_t recent[RECENT];         /* hashes of scripts that are in the table */
    size_t bytes;
    _Atomic uint64_t changes;
    _Atomic uint64_t generation;
    _Atomic uint32_t moment;
};

uint64_t kw_scripts_generation(const struct kw_scripts *scripts) {
    return atomic_load_explicit(&scripts->generation, memory_order_relaxed);
}

uint64_t kw_scripts_changes(const struct kw_scripts *scripts) {
    return atomic_load_explicit(&scripts->changes, memory_order_relaxed);
}

uint32_t kw_scripts_moment(const struct kw_scripts *scripts) {
    return atomic_load_explicit(&scripts->moment, memory_order_relaxed);
}

/* Never returns 0, which marks an empty entry. */
static uint64_t hash(const char *text, size_t len) {
    return kw_hash(text, len) | 1;
}

static size_t bucket_of(const char *sha1) {
    return (size_t)hash(sha1, KW_SHA1_HEX) / 2 % BUCKETS;
}

struct kw_scripts *kw_scripts_new(void) {
    struct kw_scripts *scripts = kw_calloc(1, sizeof(*scripts));
    uv_mutex_init(&scripts->lock);
    atomic_init(&scripts->changes, 1);
    return scripts;
}

static void clear(struct kw_scripts *scripts) {
    for (size_t i = 0; i < BUCKETS; i++) {
        while (scripts->buckets[i]) {
            struct script *script = scripts->buckets[i];
            scripts->buckets[i] = script->next;
            kw_free(script);
        }
    }
    memset(scripts->recent, 0, sizeof(scripts->recent));
    scripts->newest = scripts->oldest = NULL;
    scripts->bytes = 0;
    atomic_fetch_add_explicit(&scripts->changes, 1, memory_order_relaxed);
}

void kw_scripts_clear(struct kw_scripts *scripts) {
    uv_mutex_lock(&scripts->lock);
    clear(scripts);
    atomic_fetch_add_explicit(&scripts->generation, 1, memory_order_relaxed);
    uv_mutex_unlock(&scripts->lock);
}

void kw_scripts_free(struct kw_scripts *scripts) {
    if (!scripts) return;
    clear(scripts);
    uv_mutex_destroy(&scripts->lock);
    kw_free(scripts);
}

static struct script *find(struct kw_scripts *scripts, const char *sha1) {
    struct script *script = scripts->buckets[bucket_of(sha1)];
    while (script && memcmp(script->sha1, sha1, KW_SHA1_HEX) != 0) script = script->next;
    return script;
}

/* ---- the order of use */

static void use(struct kw_scripts *scripts, struct script *script) {
    script->newer = NULL;
    script->older = scripts->newest;
    if (scripts->newest) {
        scripts->newest->newer = script;
    } else {
        scripts->oldest = script;
    }
    scripts->newest = script;
}

static void unuse(struct kw_scripts *scripts, struct script *script) {
    if (script->newer) {
        script->newer->older = script->older;
    } else {
        scripts->newest = script->older;
    }
    if (script->older) {
        script->older->newer = script->newer;
    } else {
        scripts->oldest = script->newer;
    }
}

static void drop(struct kw_scripts *scripts, struct script *script) {
    struct script **at = &scripts->buckets[bucket_of(script->sha1)];
    while (*at != script) at = &(*at)->next;
    *at = script->next;
    uint64_t h = hash(script->text, script->len);
    if (scripts->recent[h / 2 % RECENT] == h) scripts->recent[h / 2 % RECENT] = 0;
    unuse(scripts, script);
    scripts->bytes -= sizeof(*script) + script->len;
    kw_free(script);
    atomic_fetch_add_explicit(&scripts->changes, 1, memory_order_relaxed);
}

/* ---- coming and going */

/* The script, which may be there already. NULL: there is no room for it. */
static struct script *add(struct kw_scripts *scripts, const char *sha1, const char *text, size_t len) {
    struct script *script = find(scripts, sha1);
    if (script) return script;
    size_t bytes = sizeof(*script) + len;
    if (bytes > BYTES_MAX) return NULL;
    if (scripts->bytes + bytes > BYTES_MAX) {
        while (scripts->oldest && scripts->bytes + bytes > BYTES_KEPT) drop(scripts, scripts->oldest);
    }
    script = kw_malloc_try(bytes);
    if (!script) return NULL; /* the client will get NOSCRIPT, as from a node */
    memcpy(script->sha1, sha1, sizeof(script->sha1));
    memcpy(script->text, text, len);
    script->len = len;
    script->shared = false;
    script->moment = atomic_fetch_add_explicit(&scripts->moment, 1, memory_order_relaxed) + 1;
    size_t bucket = bucket_of(sha1);
    script->next = scripts->buckets[bucket];
    scripts->buckets[bucket] = script;
    scripts->bytes += bytes;
    use(scripts, script);
    return script;
}

bool kw_scripts_add(struct kw_scripts *scripts, const char *text, size_t len, char sha1[KW_SHA1_HEX + 1]) {
    uint64_t h = hash(text, len);
    kw_sha1_hex(text, len, sha1); /* slow, so not under the lock */
    uv_mutex_lock(&scripts->lock);
    const struct script *script = add(scripts, sha1, text, len);
    bool unshared = script && !script->shared;
    if (script) scripts->recent[h / 2 % RECENT] = h;
    uv_mutex_unlock(&scripts->lock);
    return unshared;
}

void kw_scripts_remember(struct kw_scripts *scripts, const char *text, size_t len) {
    char sha1[KW_SHA1_HEX + 1];
    uint64_t h = hash(text, len);
    uv_mutex_lock(&scripts->lock);
    bool known = scripts->recent[h / 2 % RECENT] == h;
    uv_mutex_unlock(&scripts->lock);
    if (!known) kw_scripts_add(scripts, text, len, sha1);
}

void kw_scripts_forget(struct kw_scripts *scripts, const char *text, size_t len) {
    char sha1[KW_SHA1_HEX + 1];
    kw_sha1_hex(text, len, sha1);
    uv_mutex_lock(&scripts->lock);
    struct script *script = find(scripts, sha1);
    if (script) drop(scripts, script);
    uv_mutex_unlock(&scripts->lock);
}

void kw_scripts_set_shared(struct kw_scripts *scripts, const char *sha1, bool shared) {
    uv_mutex_lock(&scripts->lock);
    struct script *script = find(scripts, sha1);
    if (script) script->shared = shared;
    uv_mutex_unlock(&scripts->lock);
}

bool kw_scripts_touch(struct kw_scripts *scripts, const char *sha1) {
    uv_mutex_lock(&scripts->lock);
    struct script *script = find(scripts, sha1);
    if (script) {
        unuse(scripts, script);
        use(scripts, script);
    }
    uv_mutex_unlock(&scripts->lock);
    return script != NULL;
}

bool kw_scripts_find(struct kw_scripts *scripts, const char *sha1, size_t len, uint32_t moment, struct kw_str *out) {
    if (len != KW_SHA1_HEX) return false;
    char lower[KW_SHA1_HEX];
    for (size_t i = 0; i < len; i++) lower[i] = (char)tolower((unsigned char)sha1[i]);
    uv_mutex_lock(&scripts->lock);
    struct script *script = find(scripts, lower);
    /*
     * The script was added after `moment`. LATER_MAX is more than can be added while a request waits. The counter may
     * overflow.
     */
    if (script && script->moment - moment - 1U < LATER_MAX) script = NULL;
    if (script) kw_str_append(out, script->text, script->len);
    uv_mutex_unlock(&scripts->lock);
    return script != NULL;
}
