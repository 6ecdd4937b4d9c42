/*
 * Loads the settings at startup. The optional file comes first. Each --directive and its values are
 * then treated like a line of a file, so the command line takes precedence. Arguments are literal, because the shell
 * has already removed quotes. Errors name the option instead of a file and line. The environment has the lowest
 * precedence.
 *
 * The process's copy of a secret in an argument or a variable is overwritten, so that /proc does not expose it.
 */
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"

/* ---- the environment ---- */

enum { NAME_BYTES = 80 };

/* Formats a directive's environment variable name: KEYWAY_META_SECRET for "meta-secret". */
static void format_env_name(const char *directive, char name[NAME_BYTES]) {
    snprintf(name, NAME_BYTES, "KEYWAY_%s", directive);
    for (char *c = name; *c; c++) *c = *c == '-' ? '_' : (char)toupper((unsigned char)*c);
}

static void mask(char *text) {
    for (; *text; text++) *text = '*';
}

/* Returns true if the variable has a directive's name, but was evidently set for another purpose. */
static bool is_unrelated(const struct kw_config_row *row, const char *value) {
    /* Kubernetes sets KEYWAY_PORT=tcp://... in every pod if a service is named "keyway". */
    if (row->type == KW_CONFIG_INT) return strncmp(value, "tcp://", strlen("tcp://")) == 0;
    /* Every table entry has several fields, so KEYWAY_USER=ann does not define a user. */
    return row->type == KW_CONFIG_TABLE && !strpbrk(value, " \t");
}

/* Each line of the value is an entry, in the syntax of the file. */
static int load_table(struct kw_config *cfg, const struct kw_config_row *row, const char *variable, const char *value,
                      struct kw_config_error *err) {
    struct kw_config_text text = {0};
    for (struct kw_arg rest = kw_arg_of(value); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (line.len > 0) kw_config_text_puts(&text, row->name);
        kw_config_text_puts(&text, " ");
        kw_config_text_append(&text, line.data, line.len);
        kw_config_text_puts(&text, "\n");
    }
    int rc = text.failed ? kw_config_fail_nomem(err) : kw_config_load_text(cfg, variable, text.data, text.len, err);
    kw_config_text_deinit(&text);
    return rc;
}

static int load_variable(struct kw_config *cfg, const struct kw_config_row *row, const char *variable,
                         const char *value, struct kw_config_error *err) {
    if (row->type == KW_CONFIG_TABLE) return load_table(cfg, row, variable, value, err);
    /* An empty variable counts as unset, so two quotes stand for the empty string. They never clear a password. */
    bool empty = !kw_config_is_secret(row) && strcmp(value, "\"\"") == 0;
    struct kw_arg tokens[] = {kw_arg_of(row->name), kw_arg_of(empty ? "" : value)};
    return kw_config_load_directive(cfg, variable, "", tokens, KW_ARRAY_LEN(tokens), err);
}

/* Loads the variable for one name of a directive, unless another source has set the directive. */
static int load_name(struct kw_config *cfg, const struct kw_config_row *row, const char *name,
                     struct kw_config_error *err) {
    char variable[NAME_BYTES];
    format_env_name(name, variable);
    char *value = getenv(variable);
    if (!value || !value[0] || is_unrelated(row, value)) return 0;
    int rc = cfg->given[row - cfg->rows] ? 0 : load_variable(cfg, row, variable, value, err);
    if (kw_config_is_secret(row)) mask(value);
    return rc;
}

static int load_environment(struct kw_config *cfg, struct kw_config_error *err) {
    int rc = 0;
    for (size_t i = 0; i < cfg->row_count && rc == 0; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        const char *short_name = kw_config_short_name(row);
        rc = load_name(cfg, row, row->name, err);
        if (rc == 0 && short_name) rc = load_name(cfg, row, short_name, err);
    }
    return rc;
}

void kw_config_hide_args(const struct kw_config *cfg, int argc, char **argv) {
    bool secret = false;
    for (int i = 1; i < argc; i++) {
        char *arg = argv[i];
        size_t name_len = strncmp(arg, "--", 2) == 0 ? strcspn(arg + 2, "= \t") : 0;
        const struct kw_config_row *row = name_len ? kw_config_find(cfg, arg + 2, name_len) : NULL;
        if (row) {
            secret = kw_config_is_secret(row);
            arg += 2 + name_len;
            if (secret && *arg) mask(arg + 1);
        } else if (secret) {
            mask(arg);
            secret = false; /* the directive has only one value */
        }
    }
}

/* ---- the command line ---- */

static const char where[] = "command line";

static bool is_option(const char *arg) {
    return arg[0] == '-' && arg[1] == '-';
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
    int i = 1, rc = 0;
    if (i < argc && argv[i][0] != '-') {
        rc = kw_config_load_file(cfg, argv[i++], err);
        if (rc == 0) rc = kw_config_snapshot_file(cfg, err);
    }
    cfg->overriding = true;
    while (rc == 0 && i < argc) {
        if (!is_option(argv[i])) {
            return kw_config_fail(
                err, KW_EINVALID,
                "%s: unexpected argument '%.64s' (pass the configuration file first, then --directive value ...)",
                where, argv[i]);
        }
        int count = option_extent(cfg, argc, argv, i);
        rc = load_option(cfg, argv + i, count, err);
        i += count;
    }
    return rc;
}

int kw_config_load_args(struct kw_config *cfg, int argc, char *const *argv, struct kw_config_error *err) {
    int rc = load_args(cfg, argc, argv, err);
    cfg->overriding = false;
    return rc ? rc : load_environment(cfg, err);
}
