/*
 * State and helpers for mapping one command (see key_mapping.h). Most commands keep their form: the frame is copied
 * with stored key names, and large arguments are left in place. Other commands are re-encoded. Call on the worker's
 * thread.
 *
 * Unless noted, these functions return false and write mapping->error if the command must be rejected.
 */
#ifndef KW_PROXY_DISPATCH_MAPPER_H
#define KW_PROXY_DISPATCH_MAPPER_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_call;
struct kw_command;
struct kw_frame_source;
struct kw_mapped_command;
struct kw_session;
struct kw_namespace;
struct kw_worker;

struct kw_mapping {
    struct kw_call *call; /* NULL if the command is only being replaced */
    struct kw_session *session;
    struct kw_worker *worker;
    const struct kw_namespace *ns;
    const struct kw_command *cmd;
    const struct kw_arg *argv;
    size_t argc;
    const struct kw_frame_source *frame;
    struct kw_mapped_command *out;
    struct kw_str *error;
};

/* Sets the error to `text` and returns false. */
bool kw_mapping_fail(struct kw_mapping *mapping, const char *text);

/* Appends one argument, or all arguments starting at `from`, unchanged. */
void kw_mapping_put_arg(const struct kw_mapping *mapping, size_t at, struct kw_str *text);
void kw_mapping_put_args(const struct kw_mapping *mapping, size_t from, struct kw_str *text);
/* Replaces the command with the RESP in `text`, and frees `text`. */
bool kw_mapping_replace(struct kw_mapping *mapping, const struct kw_command *cmd, struct kw_str *text);

/* Calls the mapper for the command's rule. */
bool kw_map_by_rule(struct kw_mapping *mapping);

/* The mapper for most commands: renames the declared keys. */
bool kw_map_keys(struct kw_mapping *mapping);

#endif
