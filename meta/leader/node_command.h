/* Builds a command for a Redis node, one argument at a time, and sends it. Loop thread only. */
#pragma once

#include "base/str.h"
#include "meta/leader/authority.h"

/* A command under construction. */
struct kw_node_command {
    struct kw_str bytes; /* owned; the concatenated arguments */
    size_t *lens;        /* owned */
    unsigned count;
    long long deadline_us; /* as in struct kw_node_route */
};

void kw_node_command_deinit(struct kw_node_command *command);
void kw_node_command_arg(struct kw_node_command *command, const void *arg, size_t len);
void kw_node_command_text(struct kw_node_command *command, const char *text);
void kw_node_command_number(struct kw_node_command *command, long long number);
/* Appends several arguments. Single spaces separate them, so they must not contain any. They may be empty. */
void kw_node_command_words(struct kw_node_command *command, const char *format, ...) KW_PRINTF(2, 3);
/* Appends all arguments of `other`. */
void kw_node_command_append(struct kw_node_command *command, const struct kw_node_command *other);
/* Sends the command as kw_authority_send() does, and frees the command. */
int kw_node_command_send(struct kw_node_command *command, const struct kw_authority *authority,
                         struct kw_control_link *link, kw_control_link_reply_fn *fn, void *ctx);
