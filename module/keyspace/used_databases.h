/* Which numbered databases may have keys on this node. */
#pragma once

#include "module/server/argument.h"
#include "module/server/catalog.h"

/* Takes an argument that starts with a brace. */
void kw_used_databases_note_name(struct kw_text name);

/* Call it from the filter for every command, once its key names are final. */
static inline void kw_used_databases_note_command(rm_command *command, struct kw_text name) {
    int last = kw_server_catalog_last_written_key(name);
    if (last == 0) return;
    int argc = rm.CommandFilterArgsCount(command);
    for (int i = 1; i <= last && i < argc; i++) {
        struct kw_text text = kw_argument(command, i);
        if (text.len > 0 && text.data[0] == '{') kw_used_databases_note_name(text);
    }
}

/* Call it when the server starts to load data, and when it has finished. */
void kw_used_databases_on_loading(void);
/* Call it periodically. */
void kw_used_databases_tick(void);
/* Adds the section keyway_databases. */
/* `hidden_keys` is negative unless a change of the key families may hide some. */
void kw_used_databases_print_info(rm_info_context *info, long long hidden_keys);
