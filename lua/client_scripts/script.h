/*
 * A script or function, with everything that one worker knows about it, and the worker's cache of them.
 *
 * A rewritten script is a variant of its origin, and a script in its own right. Its facts are always those of its own
 * text, because a client can send the same text. The cache finds the client's script from a variant, so no rewrite is
 * ever undone.
 *
 * A pointer to a script is valid until the next kw_script_cache_trim(), or as long as its holder has a reference.
 * Not thread-safe.
 */
#pragma once

#include <sys/queue.h>

#include "base/arg.h"
#include "base/digest.h"
#include "base/str.h"
#include "base/table.h"
#include "cluster/txn/program/program.h"
#include "lua/client_scripts/script_facts.h"
#include "lua/client_scripts/script_profile.h"
#include "lua/client_scripts/script_stats.h"

struct kw_functions;
struct kw_script_registry;

struct kw_script {
    struct kw_arg text; /* owned; a function has its library's, or a built-in one its part. Its data is NULL while it is
                           unknown. */
    bool is_function;
    bool is_built_in;                 /* a function whose library is exactly that of lua/library/library.h */
    unsigned function_flags;          /* enum kw_function_flag */
    char *function;                   /* owned; the registered name of the function that it is or runs, or NULL */
    uint64_t fetch_after_us;          /* after an error of the metadata service, it is not fetched again before then */
    char hop_digest[KW_SHA1_HEX + 1]; /* of the last result of kw_script_runtime() for it or a variant, or empty */
    struct kw_script_profile profile;
    struct kw_script_stats stats;
    TAILQ_ENTRY(kw_script) link;

    /* Private. */
    struct kw_table_node by_name, by_text;
    unsigned references;
    uint64_t version; /* of the registry when it last had the text, or of the list of functions */
    struct kw_script_facts facts;
    unsigned command_count; /* when the text was parsed; 0 if it has not been */
    struct kw_table variants;
    char origin[KW_SHA1_HEX + 1];            /* empty unless it is a variant */
    unsigned client_flags;                   /* with `has_client_flags`: see kw_script_client_flags() */
    struct kw_script_refusal client_refusal; /* likewise */
    bool has_client_flags;
    struct kw_txn_script runtime; /* its text is empty until it is first needed */
    uint64_t runtime_version;
    size_t bytes;

    char name[]; /* the digest in lowercase, or the function's name as it was called */
};

struct kw_script_cache {
    struct kw_script_registry *registry; /* borrowed */
    TAILQ_HEAD(, kw_script) all;         /* a reference to each; least recently used first */
    struct kw_functions *functions;      /* owned; NULL until they are listed */
    uint64_t functions_version;          /* increases with each change of the libraries; 0 until they are listed */

    /* Private. */
    struct kw_table digests, texts, function_names;
    size_t bytes;
};

struct kw_script_cache *kw_script_cache_new(struct kw_script_registry *registry);
void kw_script_cache_free(struct kw_script_cache *cache);
/* Drops the least recently used scripts while the cache is over its limits. */
void kw_script_cache_trim(struct kw_script_cache *cache);
/* Takes a new list of the nodes' functions. */
void kw_script_cache_set_functions(struct kw_script_cache *cache, struct kw_functions *functions);

/* These return the script, and add it if necessary. The first returns NULL if `sha1` has the wrong length. */
struct kw_script *kw_script_of_digest(struct kw_script_cache *cache, struct kw_arg sha1);
struct kw_script *kw_script_of_function(struct kw_script_cache *cache, struct kw_arg name);
/* If two texts have the same digest, the result has the one that the registry got first. */
struct kw_script *kw_script_of_text(struct kw_script_cache *cache, struct kw_arg text);

/* These accept NULL. */
struct kw_script *kw_script_retain(struct kw_script *script);
void kw_script_release(struct kw_script *script);

/* Returns true if EVALSHA or FCALL can find the script. Its text is then known. */
bool kw_script_is_loaded(struct kw_script_cache *cache, struct kw_script *script);
/* Puts a script with a text in the registry. Returns true if it did, and the metadata service may not have it. */
bool kw_script_load(struct kw_script_cache *cache, struct kw_script *script);

/* Returns the facts of a script with a text. They are valid until the next call for this script. */
const struct kw_script_facts *kw_script_get_facts(struct kw_script *script);

/* Appends the text of a variant. */
typedef void kw_script_emit_fn(struct kw_script *origin, const void *context, struct kw_str *out);

/* Returns a variant, which is loaded. `recipe` must describe every input of `emit` other than the script itself. */
struct kw_script *kw_script_variant(struct kw_script_cache *cache, struct kw_script *script, struct kw_arg recipe,
                                    kw_script_emit_fn *emit, const void *context);

/*
 * Returns the hop script with this script embedded, which is loaded and part of `script`. Returns NULL if that has not
 * run yet, or if the parser has not accepted it: such a text could break out of the function that it is embedded in.
 * Also returns NULL if the result is too large for a node.
 */
struct kw_txn_script *kw_script_runtime(struct kw_script_cache *cache, struct kw_script *script);

/* Returns the client's form of a variant's text or digest, borrowed. Returns any other argument unchanged. */
struct kw_arg kw_script_original(const struct kw_script_cache *cache, struct kw_arg variant, bool is_digest);
/* Returns the digest or the function's name by which the client knows a variant, borrowed. */
const char *kw_script_client_name(const struct kw_script_cache *cache, const char *digest);
/*
 * Appends a node's error message, with the digest or the function's name that the client knows instead of a variant's
 * digest. Some servers leave the digest out, so pass the text or digest that was `sent`, if it is at hand.
 */
void kw_script_restore_error(const struct kw_script_cache *cache, struct kw_arg sent, struct kw_arg error,
                             struct kw_str *out);

/*
 * Returns the flags of the client's script or function, of which this may be a variant. A preamble hides from the
 * parser which keys and commands that uses, but adds none. Never base a permission on these flags.
 */
unsigned kw_script_client_flags(struct kw_script *script);
/* Likewise for its calls that may be refused after a write. The result is valid as long as its facts are. */
const struct kw_script_refusal *kw_script_client_refusal(struct kw_script *script);

/* Appends the text of kw_script_runtime(), however often the script has run. It must not have KW_SCRIPT_UNPARSED. */
void kw_script_append_runtime(struct kw_script *script, struct kw_str *out);
