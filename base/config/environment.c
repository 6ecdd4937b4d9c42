/*
 * Reads directives from the environment, at the lowest precedence, and hides secrets on the command line from `ps`.
 * Both functions overwrite the process's copy of a secret, so that /proc does not expose it.
 */
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/config/internal.h"

enum { NAME_BYTES = 80 };

/* Formats a directive's environment variable name: KEYWAY_META_SECRET for "meta-secret". */
static void format_env_name(const struct kw_config_row *row, char name[NAME_BYTES]) {
    snprintf(name, NAME_BYTES, "KEYWAY_%s", row->name);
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

int kw_config_load_environment(struct kw_config *cfg, struct kw_config_error *err) {
    int rc = 0;
    for (size_t i = 0; i < cfg->row_count && rc == 0; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        char variable[NAME_BYTES];
        format_env_name(row, variable);
        char *value = getenv(variable);
        if (!value || !value[0] || is_unrelated(row, value)) continue;
        if (!cfg->given[i]) rc = load_variable(cfg, row, variable, value, err);
        if (kw_config_is_secret(row)) mask(value);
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
