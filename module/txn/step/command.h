/* Finds the keys of a client's command, and runs it on this node. Results are in the step's `scratch`. */
#pragma once

#include "module/txn/step/step.h"

/* Outside a script, another module's command may try to block. */
#define KW_NEEDS_SCRIPT TEXT("-ERR a module's command cannot run in a step\r\n")

/* A command's keys, in the order of its arguments. */
struct kw_step_keys {
    struct kw_text_list names;
    const size_t *positions;
    bool are_unknown; /* there are no names, and the command must fail with the error below */
};

#define KW_UNKNOWN_KEYS_ERROR                                                                                          \
    TEXT("-CROSSSLOT The server does not report this command's keys, so they cannot be locked\r\n")

/* Returns false if the frame is not a command, but a reply that the proxy has determined in advance. */
static inline bool kw_step_command_is_frame(struct kw_text frame) {
    return frame.len > 0 && frame.data[0] == '*';
}

/* Returns the flag of kw_step_server.call that selects this version of RESP. */
static inline unsigned kw_step_command_resp_flag(int resp) {
    return resp == 3 ? KW_CALL_RESP3 : 0;
}

/*
 * Returns no keys for invalid arguments, which the server rejects without looking at any slot. `command` may be NULL.
 */
struct kw_step_keys kw_step_command_keys(struct kw_step *s, const struct kw_server_command *command,
                                         struct kw_text_list argv);
/* Runs a client's call on its own keys, with these flags of kw_step_server.call, and returns its reply. */
struct kw_text kw_step_command_call(struct kw_step *s, struct kw_text_list argv, unsigned flags);
/* Checks and runs a client's command on one slot, and returns its reply. `argv` is empty for an invalid frame. */
struct kw_text kw_step_command_run(struct kw_step *s, struct kw_text_list argv, bool writes);
