/*
 * Reads secrets from the environment, at the lowest precedence, and hides those on the command line from `ps`. Both
 * functions overwrite the process's copy of the secret, so that /proc does not expose it.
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

int kw_config_load_environment(struct kw_config *cfg, struct kw_config_error *err) {
    int rc = 0;
    for (size_t i = 0; i < cfg->row_count && rc == 0; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        char variable[NAME_BYTES];
        if (!kw_config_is_secret(row) || row->type == KW_CONFIG_TABLE) continue; /* KEYWAY_USER may mean anything */
        format_env_name(row, variable);
        char *value = getenv(variable);
        if (!value || !value[0]) continue;
        struct kw_arg tokens[] = {{row->name, strlen(row->name)}, {value, strlen(value)}};
        rc = kw_config_load_directive(cfg, variable, "", tokens, KW_ARRAY_LEN(tokens), err);
        mask(value);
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
