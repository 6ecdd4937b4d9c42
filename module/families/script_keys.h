/*
 * Translates a client's key names in a script's call to the stored ones (cluster/keyspace/namespace.h). The
 * proxy puts KW.NAMES:RULE in front of the call's command. A rule has one of these forms:
 *
 *   =PREFIX     Every name gets the prefix.
 *   *FAMILIES   These families apply. base/family_patterns.h describes their encoding.
 *   @           The families that the node stores apply (families.h).
 */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/*
 * Renames the keys of the command in the filter that follows the tag with this rule, and removes the tag. Returns false
 * if it has rejected the command. If the command is unknown or the rule is unusable, the tag stays, so that the server
 * rejects it.
 */
bool kw_script_keys_rename(rm_command *command, struct kw_text rule);
/* KW.COLLISION name [argument ...], which replaces a script's call that uses the stored name of a family's key. */
rm_command_fn kw_script_keys_collision_command;
