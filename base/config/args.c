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

#include "base/args.h"
#include "base/config/internal.h"
#include "base/config/removed.h"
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
    struct kw_str text = {0};
    for (struct kw_arg rest = kw_arg_of(value); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        kw_str_printf(&text, "%s %.*s\n", line.len > 0 ? row->name : "", (int)line.len, line.data);
    }
    int rc = kw_config_file_load_text(cfg, variable, text.data, text.len, err);
    kw_str_deinit(&text);
    return rc;
}

static int load_variable(struct kw_config *cfg, const struct kw_config_row *row, const char *variable,
                         const char *value, struct kw_config_error *err) {
    if (row->type == KW_CONFIG_TABLE) return load_table(cfg, row, variable, value, err);
    /* An empty variable counts as unset, so two quotes stand for the empty string. They never clear a password. */
    bool empty = !kw_config_value_is_secret(row) && strcmp(value, "\"\"") == 0;
    struct kw_arg tokens[] = {kw_arg_of(row->name), kw_arg_of(empty ? "" : value)};
    return kw_config_file_load_directive(cfg, variable, "", tokens, KW_ARRAY_LEN(tokens), err);
}

/* Loads a directive's variable, unless another source has set the directive. */
static int load_row(struct kw_config *cfg, const struct kw_config_row *row, struct kw_config_error *err) {
    char variable[NAME_BYTES];
    format_env_name(row->name, variable);
    char *value = getenv(variable);
    if (!value || !value[0] || is_unrelated(row, value)) return 0;
    int rc = cfg->states[row - cfg->rows].given ? 0 : load_variable(cfg, row, variable, value, err);
    if (kw_config_value_is_secret(row)) mask(value);
    return rc;
}

static int reject_removed_variables(struct kw_config_error *err) {
    const char *name;
    for (size_t i = 0; (name = kw_config_removed_name(i)); i++) {
        char variable[NAME_BYTES];
        format_env_name(name, variable);
        const char *value = getenv(variable);
        if (value && value[0]) return kw_config_removed_reject(variable, &(struct kw_arg){name, strlen(name)}, err);
    }
    return 0;
}

static int load_environment(struct kw_config *cfg, struct kw_config_error *err) {
    int rc = reject_removed_variables(err);
    for (size_t i = 0; i < cfg->row_count && rc == 0; i++) rc = load_row(cfg, &cfg->rows[i], err);
    return rc;
}

void kw_config_args_hide(const struct kw_config *cfg, int argc, char **argv) {
    bool secret = false;
    for (int i = 1; i < argc; i++) {
        char *arg = argv[i];
        size_t name_len = strncmp(arg, "--", 2) == 0 ? strcspn(arg + 2, "= \t") : 0;
        const struct kw_config_row *row = name_len ? kw_config_find(cfg, arg + 2, name_len) : NULL;
        if (row) {
            secret = kw_config_value_is_secret(row);
            arg += 2 + name_len;
            if (secret && *arg) mask(arg + 1);
        } else if (secret) {
            mask(arg);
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

/* Loads an option and its values like a line of a file. */
static int load_option(struct kw_config *cfg, char *const *argv, int count, struct kw_config_error *err) {
    const char *option = argv[0] + 2;
    size_t name_len = strcspn(option, "= \t");
    struct kw_args tokens = {0};
    int rc = 0;
    if (option[name_len] == '=') { /* the value is everything after the first '=' */
        kw_args_add(&tokens, &(struct kw_arg){option, name_len}, 1);
        kw_args_add_text(&tokens, option + name_len + 1);
    } else if (!kw_config_syntax_split_tokens(&tokens,
                                              kw_arg_of(option))) { /* "--port 7379" can be a single argument */
        rc = kw_config_fail(err, KW_EINVALID, "%s: unbalanced quotes in '--%.*s'", where,
                            (int)(name_len < 64 ? name_len : 64), option);
    } else if (tokens.argc == 0) {
        rc = kw_config_fail(err, KW_EINVALID, "%s: missing directive name after '--'", where);
    }
    for (int i = 1; i < count; i++) kw_args_add_text(&tokens, argv[i]);
    if (rc == 0) rc = kw_config_file_load_directive(cfg, where, "--", tokens.argv, tokens.argc, err);
    if (rc == 0) cfg->states[kw_config_find(cfg, tokens.argv->data, tokens.argv->len) - cfg->rows].overridden = true;
    kw_config_syntax_free_tokens(&tokens);
    return rc;
}

int kw_config_args_load(struct kw_config *cfg, int argc, char *const *argv, struct kw_config_error *err) {
    int i = 1, rc = 0;
    if (i < argc && argv[i][0] != '-') {
        rc = kw_config_file_load(cfg, argv[i++], err);
        if (rc == 0) rc = kw_config_runtime_snapshot_file(cfg, err);
    }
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
    return rc ? rc : load_environment(cfg, err);
}
