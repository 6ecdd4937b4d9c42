/* Recovers a client's original command from the rewritten one sent to a node, for MONITOR, SLOWLOG and replays. */
#pragma once

#include "base/arg.h"

struct kw_command;
struct kw_script_cache;

enum { KW_KEY_COUNT_SIZE = 24 };

struct kw_original_args {
    struct kw_arg *argv; /* owned; the bytes point into the command, the cache or the fields below */
    size_t argc;
    char *names; /* owned; buffer for restored key family names */
    char key_count[KW_KEY_COUNT_SIZE];
};

/* `argv` is the command sent to the node, and `ns_id` the number of its namespace. */
void kw_original_args_init(struct kw_original_args *args, const struct kw_script_cache *cache, unsigned ns_id,
                           const struct kw_arg *argv, size_t argc);
void kw_original_args_deinit(struct kw_original_args *args);

/*
 * Returns false if the command still calls a script with the keyspace preamble, because the cache has dropped the
 * client's script. Such a command must not run again: it would get a second preamble, which maps each name twice.
 */
bool kw_original_args_are_complete(const struct kw_original_args *args, struct kw_script_cache *cache);

/*
 * Does only this part: replaces the script or digest of an EVAL or EVALSHA, and puts its moved keys back. Their new
 * count is written to `key_count`. `cmd` may be any command, or NULL.
 */
void kw_original_args_restore_script(const struct kw_script_cache *cache, const struct kw_command *cmd,
                                     struct kw_arg *argv, size_t argc, char key_count[KW_KEY_COUNT_SIZE]);

/*
 * If `argv` is an EVAL that wraps a FENCED command (lua/scripts/fenced/), returns the index at which that command
 * starts. It ends before the last argument. Otherwise returns 0.
 */
size_t kw_original_args_fenced_start(const struct kw_arg *argv, size_t argc);
