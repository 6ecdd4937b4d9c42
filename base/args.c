/* Copies arguments into a growable list. */
#include "base/args.h"

#include "base/alloc.h"

void kw_args_add(struct kw_args *args, const struct kw_arg *argv, size_t count) {
    if (args->argc + count > args->cap) {
        args->cap = 2 * args->cap + count;
        args->argv = kw_realloc(args->argv, args->cap * sizeof(*args->argv));
    }
    for (size_t i = 0; i < count; i++)
        args->argv[args->argc++] = (struct kw_arg){kw_strndup(argv[i].data, argv[i].len), argv[i].len};
}

void kw_args_add_text(struct kw_args *args, const char *text) {
    kw_args_add(args, &(struct kw_arg){text, strlen(text)}, 1);
}

bool kw_args_contain(const struct kw_args *args, struct kw_arg arg) {
    for (size_t i = 0; i < args->argc; i++) {
        if (kw_arg_same(args->argv[i], arg)) return true;
    }
    return false;
}

void kw_args_deinit(struct kw_args *args) {
    for (size_t i = 0; i < args->argc; i++) kw_free((void *)args->argv[i].data);
    kw_free(args->argv);
    *args = (struct kw_args){0};
}
