/*
 * A command that is being mapped for its node (see command.h), and what all ways to do so need. Most commands keep
 * their form: their bytes are copied, with longer names. Large arguments stay where they are. Any other command is
 * written anew. Worker's thread.
 *
 * Each function that returns a bool says whether the command may go on. If not, the client gets mapping->error.
 */
#ifndef KW_PROXY_KEYSPACE_MAPPING_H
#define KW_PROXY_KEYSPACE_MAPPING_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_frame_source;
struct kw_key_positions;
struct kw_named_command;
struct kw_session;
struct kw_space;
struct kw_worker;

struct kw_mapping {
    struct kw_session *session;
    struct kw_worker *worker;
    const struct kw_space *space;
    const struct kw_command *cmd;
    const struct kw_arg *argv;
    size_t argc;
    const struct kw_frame_source *frame;
    struct kw_named_command *out;
    struct kw_str *error;
};

/* Makes `text` the error. Returns false. */
bool kw_mapping_fail(struct kw_mapping *mapping, const char *text);

/* Gives these keys their stored names, and leaves everything else as it is. */
bool kw_mapping_rename(struct kw_mapping *mapping, const struct kw_key_positions *keys);

/* Appends an argument as it is, or all from the one at `from`. */
void kw_mapping_put_arg(const struct kw_mapping *mapping, size_t at, struct kw_str *text);
void kw_mapping_put_args(const struct kw_mapping *mapping, size_t from, struct kw_str *text);
/* Makes `text` the command that is sent, and frees it. */
bool kw_mapping_replace(struct kw_mapping *mapping, const struct kw_command *cmd, struct kw_str *text);

/* ---- The ways: a function for each rule of cluster/keyspace/rules.h. */

bool kw_map_keys(struct kw_mapping *mapping);

/* keyspace/database_scripts.c */
bool kw_map_sort(struct kw_mapping *mapping);
bool kw_map_queued_flush(struct kw_mapping *mapping);
bool kw_map_whole(struct kw_mapping *mapping);

/* script.c */
bool kw_map_script(struct kw_mapping *mapping);
bool kw_map_function(struct kw_mapping *mapping);
/* Returns false only if the called script or function is known to use none but its declared keys. */
bool kw_script_may_use_undeclared_keys(const struct kw_mapping *mapping);

/* database.c */
bool kw_map_copy(struct kw_mapping *mapping);
bool kw_map_prefixes(struct kw_mapping *mapping);

#endif
