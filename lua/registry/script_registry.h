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

struct kw_script_registry;

/* Copies the 40 digits of a SHA-1 in lowercase, without a NUL. */
static inline void kw_sha1_to_lower(const char *sha1, char *out) {
    for (size_t i = 0; i < KW_SHA1_HEX; i++) out[i] = (char)tolower((unsigned char)sha1[i]);
}

struct kw_script_registry *kw_script_registry_new(void);
void kw_script_registry_free(struct kw_script_registry *scripts);

/* Stores a copy of the script, unless it is already registered. */
void kw_script_registry_register(struct kw_script_registry *scripts, const char *text, size_t len);

/* Likewise, and writes its digest to `sha1`. Returns true if it is stored but not yet marked as shared. */
bool kw_script_registry_add(struct kw_script_registry *scripts, const char *text, size_t len,
                            char sha1[KW_SHA1_HEX + 1]);

/* Records whether the metadata service also has the script. `sha1` is lowercase, here and in kw_script_registry_touch.
 */
void kw_script_registry_set_shared(struct kw_script_registry *scripts, const char *sha1, bool shared);

/* Marks the script as recently used. Returns false if it is not registered. */
bool kw_script_registry_touch(struct kw_script_registry *scripts, const char *sha1);

/* Returns a nonzero counter that increases whenever a script is removed. */
uint64_t kw_script_registry_changes(const struct kw_script_registry *scripts);

/* Removes a script that a node could not compile. Returns true if it was marked as shared. */
bool kw_script_registry_unregister(struct kw_script_registry *scripts, const char *text, size_t len);

/* Returns a sequence number that increases with each new script. */
uint32_t kw_script_registry_sequence(const struct kw_script_registry *scripts);

/*
 * Appends the script with this SHA-1 (40 hex digits, any case) to `out`. Returns false if it was not registered as of
 * `sequence`, because a request must not see a script that comes later in its pipeline.
 */
bool kw_script_registry_find(struct kw_script_registry *scripts, const char *sha1, size_t len, uint32_t sequence,
                             struct kw_str *out);

/* Calls `visit` with each script, least recently used first. It runs under the lock. */
void kw_script_registry_each(struct kw_script_registry *scripts, void (*visit)(void *ctx, const char *text, size_t len),
                             void *ctx);

/* Returns a counter that increases with each kw_script_registry_clear(). */
uint64_t kw_script_registry_generation(const struct kw_script_registry *scripts);

/* Removes all scripts, after SCRIPT FLUSH. */
void kw_script_registry_clear(struct kw_script_registry *scripts);
