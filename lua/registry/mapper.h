/*
 * Scripts of clients in numbered databases, or with keys of families, as the nodes get them. Most scripts come again
 * and again, so the mapper remembers what it has made of them. One thread.
 */
#ifndef KW_LUA_REGISTRY_MAPPER_H
#define KW_LUA_REGISTRY_MAPPER_H

#include "base/arg.h"
#include "lua/rewrite/keyspace_preamble.h"

struct kw_scripts;
struct kw_script_mapper;

/* The mapper serves all databases of the same kind as `space`, which it borrows. */
struct kw_script_mapper *kw_script_mapper_new(struct kw_scripts *scripts, const struct kw_space *space);
void kw_script_mapper_free(struct kw_script_mapper *mapper);

/* The text that a node gets: *text itself, or one that is valid until the next call. Both are remembered by `scripts`.
 */
enum kw_script_fit kw_script_map_text(struct kw_script_mapper *mapper, struct kw_arg *text);

/*
 * The same for the SHA-1 of a script that a client has sent or loaded before, by whichever connection. False when it is
 * not known: a node must not be asked then, for it may know the script, but would run it with the wrong names.
 */
bool kw_script_map_digest(struct kw_script_mapper *mapper, struct kw_arg *sha1, enum kw_script_fit *fit);

/* The SHA-1 by which the client knows a script that its node knows by this one. False: it is the same, or forgotten. */
bool kw_script_own_digest(const struct kw_script_mapper *mapper, const struct kw_arg *sha1, struct kw_arg *own);

#endif
