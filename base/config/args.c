/*
 * Command-line parsing. The optional file and standard input are loaded first. Each --directive and its values are then
 * treated like a line of a file, so the command line takes precedence. Arguments are literal, because the shell has
 * already removed quotes. Errors name the option instead of a file and line.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"

static const char where[] = "command line";

static bool is_option(const char *arg) {
    return arg[0] == '-' && arg[1] == '-';
}

static bool is_stdin(const char *arg) {
    return strcmp(arg, "-") == 0;
}

/* Returns true if the argument is `--name` or `--name=...` for a known directive. */
static bool is_directive(const struct kw_config *cfg, const char *arg) {
    return is_option(arg) && kw_config_find(cfg, arg + 2, strcspn(arg + 2, "=")) != NULL;
}

/* Returns the number of arguments that the option argv[i] spans, including itself. */
static int option_extent(const struct kw_config *cfg, int argc, char *const *argv, int i) {
    int next = i + 1;
    bool has_value = strpbrk(argv[i], "= \t") != NULL;
    if (!has_value && next < argc && !is_directive(cfg, argv[next])) next++;
    while (next < argc && !is_option(argv[next])) next++;
    return next - i;
}

/* Loads an option like a line of a file. `head` holds the tokens of the option's own argument. */
static int load_tokens(struct kw_config *cfg, const struct kw_arg *head, size_t head_count, char *const *values,
                       size_t value_count, struct kw_config_error *err) {
    struct kw_arg *tokens = kw_malloc_try((head_count + value_count) * sizeof(*tokens));
    if (!tokens) return kw_config_fail_nomem(err);
    memcpy(tokens, head, head_count * sizeof(*tokens));
    for (size_t i = 0; i < value_count; i++) tokens[head_count + i] = (struct kw_arg){values[i], strlen(values[i])};
    int rc = kw_config_load_directive(cfg, where, "--", tokens, head_count + value_count, err);
    kw_free(tokens);
    return rc;
}

/* Loads "--name=value". The value is everything after the first '='. */
static int load_assignment(struct kw_config *cfg, const char *option, size_t name_len, char *const *values,
                           size_t value_count, struct kw_config_error *err) {
    char *name = kw_strndup_try(option, name_len);
    if (!name) return kw_config_fail_nomem(err);
    struct kw_arg head[2] = {{name, name_len}, kw_arg_of(option + name_len + 1)};
    int rc = load_tokens(cfg, head, 2, values, value_count, err);
    kw_free(name);
    return rc;
}

static int load_option(struct kw_config *cfg, char *const *argv, int count, struct kw_config_error *err) {
    const char *option = argv[0] + 2;
    char *const *values = argv + 1;
    size_t value_count = (size_t)(count - 1);
    size_t name_len = strcspn(option, "= \t");
    if (option[name_len] == '=') return load_assignment(cfg, option, name_len, values, value_count, err);

    struct kw_config_tokens head; /* "--port 7379" in a single argument is split like a line */
    int rc = kw_config_tokens_split(&head, option, strlen(option));
    if (rc == KW_ENOMEM) return kw_config_fail_nomem(err);
    if (rc || head.count == 0) {
        rc = kw_config_fail(err, KW_EINVALID,
                            rc ? "%s: unbalanced quotes in '--%.*s'" : "%s: missing directive name after '--'", where,
                            (int)(name_len < 64 ? name_len : 64), option);
    } else {
        rc = load_tokens(cfg, head.items, head.count, values, value_count, err);
    }
    kw_config_tokens_deinit(&head);
    return rc;
}

static int load_args(struct kw_config *cfg, int argc, char *const *argv, struct kw_config_error *err) {
    int i = 1, end = argc, rc = 0;
    bool from_stdin = false;
    if (i < end && argv[i][0] != '-') {
        rc = kw_config_load_file(cfg, argv[i++], err);
        if (rc == 0) rc = kw_config_snapshot_file(cfg, err);
    }
    cfg->overriding = true;
    if (rc == 0 && i < end && is_stdin(argv[i])) {
        from_stdin = true;
        i++;
    }
    if (i < end && is_stdin(argv[end - 1])) {
        from_stdin = true;
        end--;
    }
    if (rc == 0 && from_stdin) rc = kw_config_load_stdin(cfg, err);
    while (rc == 0 && i < end) {
        if (!is_option(argv[i])) {
            return kw_config_fail(
                err, KW_EINVALID,
                "%s: unexpected argument '%.64s' (pass the configuration file first, then --directive value ...)",
                where, argv[i]);
        }
        int count = option_extent(cfg, end, argv, i);
        rc = load_option(cfg, argv + i, count, err);
        i += count;
    }
    return rc;
}

int kw_config_load_args(struct kw_config *cfg, int argc, char *const *argv, struct kw_config_error *err) {
    int rc = load_args(cfg, argc, argv, err);
    cfg->overriding = false;
    return rc ? rc : kw_config_load_environment(cfg, err);
}
