/* A harmless script that tests whether a primary can run scripts with keys. No I/O; thread-safe. */
#ifndef KW_LUA_REWRITE_PROBE_H
#define KW_LUA_REWRITE_PROBE_H

#include <stdbool.h>

enum { KW_SCRIPT_PROBE_ARGS = 4 };

/* An EVAL command. `argv` points into the struct, so do not copy it. */
struct kw_script_probe {
    const char *argv[KW_SCRIPT_PROBE_ARGS];
    char key[32];
};

/* Builds the command for the primary that owns `slot`. The script writes nothing. */
void kw_script_probe_init(struct kw_script_probe *probe, unsigned slot);

/* Returns true if the error is unrelated to scripting, such as a redirect or a busy node. */
bool kw_script_probe_is_inconclusive(const char *error);

#endif
