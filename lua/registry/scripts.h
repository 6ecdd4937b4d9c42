/*
 * The scripts that clients have sent, by SHA-1. When a node does not know a script, because it was loaded at another
 * shard or the node has just been promoted, Keyway loads it there, and the client does not get NOSCRIPT. There is one
 * registry for the process. It is bounded: texts that nobody has used for longest leave it.
 */
#ifndef KW_LUA_REGISTRY_SCRIPTS_H
#define KW_LUA_REGISTRY_SCRIPTS_H

#include <ctype.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "base/digest.h"
#include "base/str.h"

struct kw_scripts;

/* Copies the 40 digits of a SHA-1 in lowercase, without a NUL. */
static inline void kw_sha1_to_lower(const char *sha1, char *out) {
    for (size_t i = 0; i < KW_SHA1_HEX; i++) out[i] = (char)tolower((unsigned char)sha1[i]);
}

/* Returns a hash of the first 16 digits of a SHA-1, ignoring case. */
static inline uint64_t kw_sha1_hash(const char *sha1) {
    const uint64_t lower = 0x2020202020202020U; /* has no effect on digits */
    uint64_t words[2];
    memcpy(words, sha1, sizeof(words));
    return ((words[0] | lower) * 0x9e3779b97f4a7c15U) ^ (words[1] | lower);
}

struct kw_scripts *kw_scripts_new(void);
void kw_scripts_free(struct kw_scripts *scripts);

/* Stores a copy, unless the script is known. Any thread. */
void kw_scripts_remember(struct kw_scripts *scripts, const char *text, size_t len);

/* The same, and `sha1` becomes its digest. True: kw_scripts_set_shared() has not been called for it. Any thread. */
bool kw_scripts_add(struct kw_scripts *scripts, const char *text, size_t len, char sha1[KW_SHA1_HEX + 1]);

/* The metadata service has the text, too. `sha1` in lower case, here and below. Any thread. */
void kw_scripts_set_shared(struct kw_scripts *scripts, const char *sha1, bool shared);

/* Whether the text is known. It also counts as used now. Any thread. */
bool kw_scripts_touch(struct kw_scripts *scripts, const char *sha1);

/* A counter, never 0, that grows whenever a text leaves the registry. Any thread. */
uint64_t kw_scripts_changes(const struct kw_scripts *scripts);

/* Removes a text that a node could not compile. Any thread. */
void kw_scripts_forget(struct kw_scripts *scripts, const char *text, size_t len);

/* A counter that grows with each new script. Any thread. */
uint32_t kw_scripts_moment(const struct kw_scripts *scripts);

/*
 * Appends the script with this SHA-1 (40 hexadecimal digits, any case) to `out`. False when it was not known at
 * `moment`: a request cannot call a script that comes behind it in a pipeline. Any thread.
 */
bool kw_scripts_find(struct kw_scripts *scripts, const char *sha1, size_t len, uint32_t moment, struct kw_str *out);

/* A counter that grows with each kw_scripts_clear(). Any thread. */
uint64_t kw_scripts_generation(const struct kw_scripts *scripts);

/* Removes all scripts, after SCRIPT FLUSH. Any thread. */
void kw_scripts_clear(struct kw_scripts *scripts);

#endif
