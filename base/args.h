/* A growable argument list that owns NUL-terminated copies of its arguments. Zero-initialize it. */
#pragma once

#include "base/arg.h"

struct kw_args {
    struct kw_arg *argv;
    size_t argc, cap;
};

/* Appends copies of `count` contiguous arguments. */
void kw_args_add(struct kw_args *args, const struct kw_arg *argv, size_t count);
void kw_args_add_text(struct kw_args *args, const char *text);
/* Returns true if the list has an argument with the same bytes. */
bool kw_args_contain(const struct kw_args *args, struct kw_arg arg);
/* Frees the list and leaves it empty. */
void kw_args_deinit(struct kw_args *args);
