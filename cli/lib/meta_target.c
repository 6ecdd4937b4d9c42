/*
 * Takes the addresses from --meta, from a local cluster (--dir, or the default directories of `./dev up` and `local
 * up`), or from the default port, in that order. Takes the secret from --secret-file, the local cluster or
 * credentials.h, and never from the command line.
 *
 * Fails on an invalid address, an unreadable secret file, or a --dir that has no metadata nodes.
 */
#include "cli/lib/meta_target.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/str.h"
#include "cli/lib/credentials.h"
#include "cli/lib/local_state.h"
#include "cli/lib/report.h"

#define DEFAULT_ADDRESS "127.0.0.1:7380"

static const char *const local_dirs[] = {".keyway/local", ".keyway"};

int kw_cli_secret_read(const char *path, char secret[KW_CLI_SECRET_MAX]) {
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        kw_report_error("Cannot read the secret file '%s': %s.", path, strerror(errno));
        return KW_EIO;
    }
    size_t len = fread(secret, 1, KW_CLI_SECRET_MAX - 1, file);
    bool failed = ferror(file) != 0;
    (void)fclose(file);
    secret[len] = '\0';
    secret[strcspn(secret, "\r\n")] = '\0';
    if (!failed && secret[0] != '\0') return 0;
    kw_report_error("The secret file '%s' has no secret on its first line.", path);
    return KW_EINVALID;
}

static int parse_addresses(struct kw_cli_meta_target *target, const char *text) {
    char why[256];
    int count = kw_seeds_parse(&target->nodes, text, why, sizeof(why));
    if (count < 0) {
        kw_report_error("Invalid --meta value '%s': %s", text, why);
        return KW_EINVALID;
    }
    target->node_count = (unsigned)count;
    return 0;
}

/* Loads the state of a local cluster. Returns false unless it has metadata nodes. */
static bool local_load(struct kw_cli_local_state *state, const char *dir) {
    return realpath(dir, state->dir) != NULL && kw_cli_local_state_load(state) == 0 && state->meta_count > 0;
}

static int use_local_cluster(struct kw_cli_meta_target *target, const struct kw_cli_local_state *state,
                             bool has_secret) {
    struct kw_str text = {0};
    for (unsigned i = 0; i < state->meta_count; i++) {
        kw_str_printf(&text, "%s127.0.0.1:%u", i > 0 ? "," : "", (unsigned)state->metas[i].port);
    }
    int rc = parse_addresses(target, text.data);
    kw_str_deinit(&text);
    (void)snprintf(target->origin, sizeof(target->origin), "the local cluster in %s", state->dir);
    if (rc != 0 || has_secret) return rc;
    return kw_cli_secret_read(kw_cli_local_path(state, KW_CLI_LOCAL_SECRET), target->secret);
}

/* Loads the local cluster in `dir`, or in a default directory if `dir` is NULL. Returns false if there is none. */
static bool local_find(struct kw_cli_local_state *state, const char *dir) {
    if (dir != NULL) return local_load(state, dir);
    for (size_t i = 0; i < KW_ARRAY_LEN(local_dirs); i++) {
        if (local_load(state, local_dirs[i])) return true;
    }
    return false;
}

int kw_cli_meta_target_resolve(struct kw_cli_meta_target *target, const struct kw_cli_meta_options *options) {
    const char *secret = kw_cli_credentials()->meta_secret;
    if (options->addresses != NULL && options->dir != NULL) {
        kw_report_error("Pass either --meta or --dir, not both.");
        return KW_EINVALID;
    }
    if (options->secret_file != NULL) {
        int rc = kw_cli_secret_read(options->secret_file, target->secret);
        if (rc != 0) return rc;
    } else if (secret != NULL) {
        (void)snprintf(target->secret, sizeof(target->secret), "%s", secret);
    }
    if (options->addresses != NULL) {
        (void)snprintf(target->origin, sizeof(target->origin), "from --meta");
        return parse_addresses(target, options->addresses);
    }
    struct kw_cli_local_state *state = kw_calloc(1, sizeof(*state));
    int rc;
    if (local_find(state, options->dir)) {
        rc = use_local_cluster(target, state, options->secret_file != NULL);
    } else if (options->dir != NULL) {
        kw_report_error("There is no local cluster with metadata nodes in %s.", options->dir);
        rc = KW_EUNKNOWN;
    } else {
        (void)snprintf(target->origin, sizeof(target->origin), "using the default address; pass --meta to change it");
        rc = parse_addresses(target, DEFAULT_ADDRESS);
    }
    kw_free(state);
    return rc;
}
