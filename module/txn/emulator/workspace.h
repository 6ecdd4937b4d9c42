/* The temporary keys of one call of an emulated command. Results last as long as the command. */
#pragma once

#include "module/txn/emulator/emulator.h"

struct kw_workspace {
    struct kw_emulator *emulation;
    int slot;
    unsigned flags;
    long long count;
    struct kw_text error;     /* the first one, after which nothing runs */
    struct kw_builder copies; /* a list of the large values that it has used */
};

/* Starts a workspace in the slot of `neighbor`. Its keys must be replicated if a replicated command uses them. */
struct kw_workspace kw_workspace_open(struct kw_emulator *e, struct kw_text neighbor, bool is_replicated);
/* Returns a key with the value of a payload that has been delivered. It does not exist if that is a null or empty. */
struct kw_text kw_workspace_add_key(struct kw_workspace *w, struct kw_text dump);
/* Runs a command, and returns its reply or the workspace's error. */
struct kw_text kw_workspace_run(struct kw_workspace *w, struct kw_text_list argv);
/* The same, after a marker for the command's notifications. */
struct kw_text kw_workspace_run_marked(struct kw_workspace *w, struct kw_text marker, struct kw_text_list argv);
/* Deletes the keys, and returns the first error, or else `reply`. */
struct kw_text kw_workspace_close(struct kw_workspace *w, struct kw_text reply);

/* Runs the command on a temporary key instead of all its keys. Returns the server's error, or else `otherwise`. */
struct kw_text kw_workspace_check_arguments(struct kw_emulator *e, struct kw_text otherwise);
