/* Keeps streams loadable on the servers that reject a listpack without entries. Main thread only. */
#pragma once

#include "module/server/argument.h"

/* The server is affected, and no command has trimmed a stream by ID yet. */
extern bool kw_empty_listpacks_is_waiting;

/* Call it while the module loads. Returns false if the server has rejected the subscription to its events. */
bool kw_empty_listpacks_init(rm_context *context);
/* Takes a command whose name starts with X. */
void kw_empty_listpacks_note_arguments(rm_command *command);

/* Call it from the filter for every command. */
static inline void kw_empty_listpacks_note_command(rm_command *command, struct kw_text name) {
    if (kw_empty_listpacks_is_waiting && name.len > 0 && (name.data[0] == 'X' || name.data[0] == 'x'))
        kw_empty_listpacks_note_arguments(command);
}
