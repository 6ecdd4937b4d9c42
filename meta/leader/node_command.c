/* Collects the arguments of a command in one buffer. */
#include "meta/leader/node_command.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"

void kw_node_command_deinit(struct kw_node_command *command) {
    kw_str_deinit(&command->bytes);
    kw_free(command->lens);
    *command = (struct kw_node_command){0};
}

void kw_node_command_arg(struct kw_node_command *command, const void *arg, size_t len) {
    /* The array doubles whenever the new count is a power of two, so its capacity needs no field. */
    bool must_grow = (command->count & (command->count + 1)) == 0;
    if (must_grow) {
        command->lens = kw_realloc(command->lens, (2 * (size_t)command->count + 2) * sizeof(*command->lens));
    }
    kw_str_append(&command->bytes, arg, len);
    command->lens[command->count++] = len;
}

void kw_node_command_text(struct kw_node_command *command, const char *text) {
    kw_node_command_arg(command, text, strlen(text));
}

void kw_node_command_words(struct kw_node_command *command, const char *format, ...) {
    char text[256];
    va_list values;
    va_start(values, format);
    int len = vsnprintf(text, sizeof(text), format, values);
    va_end(values);
    KW_ASSERT(len > 0 && len < (int)sizeof(text));
    for (const char *at = text; at <= text + len; at += strcspn(at, " ") + 1)
        kw_node_command_arg(command, at, strcspn(at, " "));
}

void kw_node_command_number(struct kw_node_command *command, long long number) {
    kw_node_command_words(command, "%lld", number);
}

void kw_node_command_append(struct kw_node_command *command, const struct kw_node_command *other) {
    const char *at = other->bytes.data;
    for (unsigned i = 0; i < other->count; i++) {
        kw_node_command_arg(command, at, other->lens[i]);
        at += other->lens[i];
    }
}

int kw_node_command_send(struct kw_node_command *command, const struct kw_authority *authority,
                         struct kw_control_link *link, kw_control_link_reply_fn *fn, void *ctx) {
    KW_ASSERT(command->count > 0);
    const char **argv = (const char **)kw_calloc(command->count, sizeof(char *));
    const char *at = command->bytes.data;
    for (unsigned i = 0; i < command->count; i++) {
        argv[i] = at;
        at += command->lens[i];
    }
    struct kw_node_route route = {.link = link, .deadline_us = command->deadline_us};
    int err = kw_authority_send(authority, route, fn, ctx, (int)command->count, argv, command->lens);
    kw_free((void *)argv);
    kw_node_command_deinit(command);
    return err;
}
