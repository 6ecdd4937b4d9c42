/*
 * The function runner: a reserved library (lua/scripts/function_runner.lua) through which the nodes run clients'
 * functions. A node's own copy of a library can change after the proxy has analyzed it, and its errors cannot be told
 * from rejections. So the proxy sends its copy, which the runner compiles once and finds by digest.
 *
 * The runner and its contents are only a cache. If either is missing, a call fails with an unmarked "Function not
 * found" before anything has run. Thread-safe, apart from the worker's script cache.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_script;
struct kw_script_cache;

/* These return static text. The name changes with the code, so that releases can share a node. */
const char *kw_function_runner_name(void);
struct kw_arg kw_function_runner_code(void);

/*
 * Appends the runner's form of an FCALL or FCALL_RO of a loaded function, whose number of keys must be valid. With
 * `marks_errors`, an error that the function returns gets the mark of lua/scripts/error_mark.lua.
 */
void kw_function_runner_append_call(struct kw_script_cache *cache, struct kw_script *function,
                                    const struct kw_arg *argv, size_t argc, bool marks_errors, struct kw_str *out);

/* Converts each call of a loaded function in a transaction's commands, without marks. */
void kw_function_runner_convert(struct kw_script_cache *cache, struct kw_str *frames);

/* What a command asks the runner to call. Both are borrowed, and have no data for any other command. */
struct kw_function_runner_call {
    struct kw_arg function, digest;
};

struct kw_function_runner_call kw_function_runner_parse(const struct kw_arg *argv, size_t argc);

/* Returns the digest in the RESP of one such command, borrowed. */
struct kw_arg kw_function_runner_digest(struct kw_arg frame);

/* Appends the command that compiles a library. Returns false if the cache no longer has its text. */
bool kw_function_runner_append_load(struct kw_script_cache *cache, struct kw_arg digest, struct kw_str *out);

/* Appends an error, with `function` in place of the runner's entry that the server has named in it. */
void kw_function_runner_restore_error(struct kw_arg error, struct kw_arg function, struct kw_str *out);
