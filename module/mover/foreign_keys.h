/*
 * Writes to keys in a slot that this node neither owns nor imports. The server runs no command there, but its module
 * API does not check slots. Valkey needs this, because it can claim an importing slot by itself.
 */
#pragma once

#include "module/parts/parts.h"
#include "module/server/api.h"

/* Makes the part use the module API, in the current command. That covers the types without `needs_commands`. */
void kw_foreign_keys_use_api(rm_context *context, struct kw_part *part);
/* Deletes a key in any slot, without a keyspace event. */
void kw_foreign_keys_unlink(rm_context *context, struct kw_text name);
