/* The server's commands, and the positions of their keys. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* What COMMAND reports about a command or a subcommand. */
struct kw_server_command {
    struct kw_text name; /* in lowercase */
    long long arity, first_key, last_key, key_step;
    bool writes;        /* includes publishing */
    bool may_replicate; /* a read-only script cannot call it. COMMAND does not show this flag. */
    bool denies_oom, denies_scripts, has_movable_keys, has_subcommands, is_from_module;
    bool denies_block_option; /* a script may call it, but not with BLOCK */
    bool may_need_caller;     /* a script's call of it must not go through the module API */
    bool uses_hash;           /* it is in the ACL category @hash */
    bool has_fixed_keys;      /* it is built in, and its positions above are those of all its keys */
    bool is_own;              /* a command of this module */
};

enum { KW_MAX_COMMAND_NAME = 127 };
enum { KW_UNKNOWN_KEYS = -1 }; /* instead of their number */

/* Loads the commands unless it already has. Returns false if COMMAND has failed. Never call it from the filter. */
bool kw_server_catalog_load(void);
/* Call it when a module is loaded or unloaded. */
void kw_server_catalog_forget(void);
/* Returns the command or its subcommand, valid until kw_server_catalog_forget(), or NULL. */
const struct kw_server_command *kw_server_catalog_find(struct kw_text_list argv);
/* Likewise for the command in the filter whose name is at this position, which must exist. */
const struct kw_server_command *kw_server_catalog_find_at(rm_command *command, int position);
/*
 * Returns the positions of a command's keys, which the caller frees with rm.Free(), or NULL. `*count` is then 0, or
 * KW_UNKNOWN_KEYS if the command may use any key.
 */
int *kw_server_catalog_keys(rm_string **argv, int argc, int *count);

/*
 * Indexed by a name's first letter and length, both modulo 32. No command with such a name writes to a key at this
 * position or later. 0 means that there is no such command, and KW_NO_KEY_BOUND that any argument can be a key.
 */
extern uint8_t kw_server_catalog_key_bounds[32][32];
enum { KW_NO_KEY_BOUND = UINT8_MAX };

/* Returns a position after which the command names no key that it writes to. That is 0 for most reads. */
static inline int kw_server_catalog_last_written_key(struct kw_text name) {
    int bound = name.len ? kw_server_catalog_key_bounds[name.data[0] & 31][name.len & 31] : 0;
    return bound == 0 || bound == KW_NO_KEY_BOUND ? INT32_MAX : bound - 1;
}

static inline bool kw_server_catalog_accepts_argc(const struct kw_server_command *command, long long argc) {
    return command->arity > 0 ? argc == command->arity : argc >= -command->arity;
}
