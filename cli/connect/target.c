/*
 * The first source that has any address provides all of them, so that two clusters are never mixed: the options, a
 * named credentials file, the environment, a local cluster in the current directory, the default credentials file, and
 * the default ports. The secret comes from --secret-file, the local cluster or credentials.h.
 *
 * Fails on an invalid address, an unreadable secret file, or a --dir that has no cluster.
 */
#include "cli/connect/target.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/text_file.h"
#include "cli/connect/credentials.h"
#include "cli/connect/options.h"
#include "cli/lib/local_state.h"
#include "cli/lib/report.h"
#include "cli/lib/url.h"

#define DEFAULT_META  "127.0.0.1:7380"
#define DEFAULT_PROXY "127.0.0.1:7379"

int kw_cli_target_read_secret(const char *path, char secret[KW_CLI_SECRET_MAX]) {
    char why[KW_TEXT_FILE_WHY_SIZE];
    struct kw_str text;
    int rc = kw_text_file_read_path(path, KW_CLI_SECRET_MAX - 1, &text, why);
    if (rc != 0) return KW_FAIL(rc, "Cannot read the secret file '%s': %s.", path, why);
    size_t len = strcspn(text.data, "\n");
    (void)snprintf(secret, KW_CLI_SECRET_MAX, "%.*s", (int)len, text.data);
    kw_text_file_wipe(&text);
    if (len == 0) return KW_FAIL(KW_EINVALID, "The secret file '%s' has no secret on its first line.", path);
    if (!isspace((unsigned char)secret[0]) && !isspace((unsigned char)secret[len - 1])) return 0;
    return KW_FAIL(KW_EINVALID,
                   "The secret in '%s' starts or ends with a space or tab. Remove it. If it is part of the secret, "
                   "quote the secret in the credentials file instead.",
                   path);
}

const char *kw_cli_target_format_address(char out[KW_CLI_ADDRESS_SIZE], const char *host, unsigned port) {
    (void)snprintf(out, KW_CLI_ADDRESS_SIZE, strchr(host, ':') != NULL ? "[%s]:%u" : "%s:%u", host, port);
    return out;
}

/* ---- Selection */

static struct kw_cli_local_state local;

static bool local_load(const char *dir) {
    return realpath(dir, local.dir) != NULL && kw_cli_local_state_load(&local) == 0;
}

/* Returns the directory of a local cluster under the current directory, or NULL. */
static const char *local_find(void) {
    return local_load(".keyway/local") ? ".keyway/local" : local_load(".keyway") ? ".keyway" : NULL;
}

/* Uses the addresses of a source, unless an earlier source had any. */
static void offer(struct kw_cli_target_options *options, const char *meta, const char *proxies, const char *dir,
                  const char *origin) {
    if (options->origin != NULL || (meta == NULL && proxies == NULL && dir == NULL)) return;
    *options = (struct kw_cli_target_options){meta, proxies, dir, options->secret_file, origin};
}

static void offer_file(struct kw_cli_target_options *options) {
    offer(options, kw_connect_options_from_file(KW_CONNECT_META), kw_connect_options_from_file(KW_CONNECT_PROXY), NULL,
          "from the credentials file");
}

/* Replaces the URLs in `*text`, and validates the result. */
static bool addresses_check(const char **text, enum kw_cli_server server, const char *kind, const char *origin) {
    char why[256];
    if (*text == NULL) return true;
    *text = kw_cli_url_resolve(*text, server);
    if (*text == NULL) return false;
    if (kw_seeds_parse(NULL, *text, why, sizeof(why)) > 0) return true;
    return kw_report_error("Invalid %s address (%s): %s", kind, origin, why);
}

bool kw_cli_target_select(struct kw_cli_target_options *options) {
    KW_ASSERT(options->origin == NULL);
    if (options->meta != NULL && options->dir != NULL) return kw_report_error("Pass either --meta or --dir, not both.");
    offer(options, options->meta, options->proxies, options->dir,
          options->meta != NULL ? "from --meta" : "from --proxy");
    if (!kw_cli_credentials_load()) return false;
    offer_file(options);
    offer(options, kw_connect_options_getenv("KEYWAY_META"), kw_connect_options_getenv("KEYWAY_PROXY"), NULL,
          kw_connect_options_getenv("KEYWAY_META") != NULL ? "from KEYWAY_META" : "from KEYWAY_PROXY");
    if (options->origin == NULL) offer(options, NULL, NULL, local_find(), "from the local cluster");
    /* The passwords and TLS settings of the default file belong to another cluster than a local one. */
    if (options->dir == NULL && !kw_cli_credentials_load_default()) return false;
    offer_file(options);
    return addresses_check(&options->meta, KW_CLI_SERVER_META, "metadata node", options->origin) &&
           addresses_check(&options->proxies, KW_CLI_SERVER_PROXY, "proxy", options->origin);
}

/* ---- Resolution */

/* `text` is NULL or valid. */
static void addresses_parse(struct kw_seed **seeds, unsigned *count, const char *text) {
    char why[256];
    int parsed = text != NULL ? kw_seeds_parse(seeds, text, why, sizeof(why)) : 0;
    KW_ASSERT(parsed >= 0);
    *count = (unsigned)parsed;
}

static int use_local_cluster(struct kw_cli_target *target, const struct kw_cli_target_options *options) {
    if (!local_load(options->dir)) {
        kw_report_error("There is no local cluster in %s.", options->dir);
        return KW_EUNKNOWN;
    }
    (void)snprintf(target->origin, sizeof(target->origin), "the local cluster in %s", local.dir);
    if (target->proxy_count == 0) {
        target->proxies = kw_malloc(sizeof(*target->proxies));
        target->proxies[target->proxy_count++] = (struct kw_seed){"127.0.0.1", local.proxy_port};
    }
    if (local.meta_count == 0) return 0;
    target->nodes = kw_calloc(local.meta_count, sizeof(*target->nodes));
    for (unsigned i = 0; i < local.meta_count; i++)
        target->nodes[target->node_count++] = (struct kw_seed){"127.0.0.1", local.metas[i].port};
    if (options->secret_file != NULL) return 0;
    return kw_cli_target_read_secret(kw_cli_local_state_path(&local, KW_CLI_LOCAL_SECRET), target->secret);
}

int kw_cli_target_resolve(struct kw_cli_target *target, const struct kw_cli_target_options *options) {
    KW_ASSERT(target->nodes == NULL && target->proxies == NULL);
    const char *secret = kw_cli_credentials()->meta_secret;
    if (options->secret_file != NULL) {
        int rc = kw_cli_target_read_secret(options->secret_file, target->secret);
        if (rc != 0) return rc;
    } else if (secret != NULL) {
        (void)snprintf(target->secret, sizeof(target->secret), "%s", secret);
    }
    target->is_default = options->meta == NULL && options->proxies == NULL && options->dir == NULL;
    (void)snprintf(target->origin, sizeof(target->origin), "%s",
                   options->origin != NULL ? options->origin
                                           : "using the default address; pass --proxy or --meta to change it");
    if (options->dir == NULL)
        addresses_parse(&target->nodes, &target->node_count, target->is_default ? DEFAULT_META : options->meta);
    addresses_parse(&target->proxies, &target->proxy_count, target->is_default ? DEFAULT_PROXY : options->proxies);
    return options->dir != NULL ? use_local_cluster(target, options) : 0;
}

void kw_cli_target_deinit(struct kw_cli_target *target) {
    kw_free(target->nodes);
    kw_free(target->proxies);
}
