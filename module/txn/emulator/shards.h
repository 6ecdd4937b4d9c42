/* Runs a part of a command on every shard. Each function returns the first error or an empty text. */
#pragma once

#include "module/txn/emulator/emulator.h"

/* Sets one internal key for each shard. */
struct kw_text kw_emulator_shards_find(struct kw_emulator *e, struct kw_text_list *shards);
/* Makes a call on each shard, and sets the list of replies. */
struct kw_text kw_emulator_shards_call_each(struct kw_emulator *e, kw_emulator_key_fn *action,
                                            struct kw_text_list *replies);
/* The same, but misses no key that migrates between the calls. A shard can have several replies. */
struct kw_text kw_emulator_shards_cover_slots(struct kw_emulator *e, kw_emulator_key_fn *action,
                                              struct kw_text_list *replies);
