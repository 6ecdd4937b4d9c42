/*
 * Rewrites client scripts for numbered databases and key families by adding the keyspace preamble. Most scripts are
 * called repeatedly, so the results are cached. Not thread-safe.
 */
#ifndef KW_LUA_REGISTRY_MAPPER_H
#define KW_LUA_REGISTRY_MAPPER_H

#include "base/arg.h"
#include "lua/rewrite/keyspace_preamble.h"

struct kw_scripts;
struct kw_script_mapper;

/* Creates a mapper for all databases of the same kind as `ns`, which is borrowed. */
struct kw_script_mapper *kw_script_mapper_new(struct kw_scripts *scripts, const struct kw_namespace *ns);
void kw_script_mapper_free(struct kw_script_mapper *mapper);

/* Replaces *text with the source to send, which is valid until the next call. Registers both versions in `scripts`. */
enum kw_script_mapping kw_script_map_text(struct kw_script_mapper *mapper, struct kw_arg *text);

/*
 * Maps the SHA-1 of a registered script. Returns false if it is unknown. Do not forward the call in that case: the node
 * may have the script, but would run it with untranslated key names.
 */
bool kw_script_map_digest(struct kw_script_mapper *mapper, struct kw_arg *sha1, enum kw_script_mapping *mapping);

/* Maps a rewritten script's SHA-1 back to the client's. Returns false if it is unchanged or has been evicted. */
bool kw_script_unmap_digest(const struct kw_script_mapper *mapper, const struct kw_arg *sha1, struct kw_arg *original);

#endif
