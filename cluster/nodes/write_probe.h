/*
 * Commands that test whether a primary accepts writes and can run scripts with keys. They change no data, so they
 * publish no keyspace event and are not replicated. No I/O; thread-safe.
 */
#pragma once

#include "base/base.h"

enum { KW_SCRIPT_PROBE_ARGS = 4, KW_WRITE_PROBE_ARGS = 4, KW_USER_PROBE_ARGS = 6 };

/* The error to report if a node replies to other commands, but holds `write_argv`. */
#define KW_WRITE_PROBE_TIMEOUT "TIMEOUT a write did not complete"
/* The error to report if a primary's INFO shows that it cannot update its lease file. */
#define KW_WRITE_PROBE_UNSAVED "IOERR it cannot update its lease file"
/* The prefix that turns a denial in the reply to `user_argv` into an error. Its argument is the user's name. */
#define KW_USER_PROBE_DENIED "NOPERM for the proxies' user '%s': "

extern const char kw_probe_script[]; /* script_probe.lua */

/* The arguments point into the struct, so do not copy it. */
struct kw_write_probe {
    const char *argv[KW_SCRIPT_PROBE_ARGS];
    const char *write_argv[KW_WRITE_PROBE_ARGS];
    const char *user_argv[KW_USER_PROBE_ARGS]; /* replies with a bulk string if `user` may not write */
    char key[32];
};

/* Builds the commands for the primary that owns `slot`. `user` is borrowed; it may be NULL if `user_argv` is unused. */
void kw_write_probe_init(struct kw_write_probe *probe, unsigned slot, const char *user);

/* Returns true if the script's error is unrelated to scripting, such as a redirect or a busy node. */
bool kw_write_probe_is_inconclusive(const char *error);

/* Returns the cause and the fix as static text, or NULL if the error does not show that clients cannot write. */
const char *kw_write_probe_explain(const char *error);
