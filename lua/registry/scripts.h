/*
 * The process-wide registry of client scripts, by SHA-1. If a node lacks a script, because it was loaded on another
 * shard or the node was just promoted, Keyway loads it there instead of returning NOSCRIPT. Memory is bounded by LRU
 * eviction. All functions except _new and _free are thread-safe.
 */
#pragma once

#include <ctype.h>
#include <string.h>

#include "base/digest.h"
#include "base/str.h"

struct kw_scripts;

/* Copies the 40 digits of a SHA-1 in lowercase, without a NUL. */
static inline void kw_sha1_to_lower(const char *sha1, char *out) {
    for (size_t i = 0; i < KW_SHA1_HEX; i++) out[i] = (char)tolower((unsigned char)sha1[i]);
}

struct kw_scripts *kw_scripts_new(void);
void kw_scripts_free(struct kw_scripts *scripts);

/* Stores a copy of the script, unless it is already registered. */
void kw_scripts_register(struct kw_scripts *scripts, const char *text, size_t len);

/* Likewise, and writes its digest to `sha1`. Returns true if it is stored but not yet marked as shared. */
bool kw_scripts_add(struct kw_scripts *scripts, const char *text, size_t len, char sha1[KW_SHA1_HEX + 1]);

/* Records whether the metadata service also has the script. `sha1` is lowercase, here and in kw_scripts_touch. */
void kw_scripts_set_shared(struct kw_scripts *scripts, const char *sha1, bool shared);

/* Marks the script as recently used. Returns false if it is not registered. */
bool kw_scripts_touch(struct kw_scripts *scripts, const char *sha1);

/* Returns a nonzero counter that increases whenever a script is removed. */
uint64_t kw_scripts_changes(const struct kw_scripts *scripts);

/* Removes a script that a node could not compile. */
void kw_scripts_unregister(struct kw_scripts *scripts, const char *text, size_t len);

/* Returns a sequence number that increases with each new script. */
uint32_t kw_scripts_sequence(const struct kw_scripts *scripts);

/*
 * Appends the script with this SHA-1 (40 hex digits, any case) to `out`. Returns false if it was not registered as of
 * `sequence`, because a request must not see a script that comes later in its pipeline.
 */
bool kw_scripts_find(struct kw_scripts *scripts, const char *sha1, size_t len, uint32_t sequence, struct kw_str *out);

/* Calls `visit` with each script, least recently used first. It runs under the lock. */
void kw_scripts_each(struct kw_scripts *scripts, void (*visit)(void *ctx, const char *text, size_t len), void *ctx);

/* Returns a counter that increases with each kw_scripts_clear(). */
uint64_t kw_scripts_generation(const struct kw_scripts *scripts);

/* Removes all scripts, after SCRIPT FLUSH. */
void kw_scripts_clear(struct kw_scripts *scripts);
