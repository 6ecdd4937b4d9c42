/*
 * Reads the credentials file with the configuration parser of the servers. Loading fails if the file is unreadable or
 * invalid, or if other users can access it. Error messages never quote the file, because any word in it may be a
 * secret.
 */
#include "cli/lib/credentials.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/config/config.h"
#include "base/error.h"
#include "cli/lib/args.h"
#include "cli/lib/help.h"
#include "cli/lib/report.h"

enum { DIRECTIVE_COLUMN = 27 };

/* Values from the file. An empty string means not set. */
struct settings {
    char *meta_secret;
    char *cluster_user, *cluster_password;
    char *proxy_user, *proxy_password;
    char *source_user, *source_password;
    char *tls_key_passphrase;
};

#define ROW(directive, field, text)                                                                                    \
    {                                                                                                                  \
        .name = (directive), .type = KW_CONFIG_SECRET, .offset = KW_CONFIG_TEXT_AT(struct settings, field),            \
        .value = "", .help = (text)                                                                                    \
    }

static const struct kw_config_row rows[] = {
    ROW("meta-secret", meta_secret, "Secret of the metadata service"),
    ROW("cluster-username", cluster_user, "ACL user for the Redis nodes"),
    ROW("cluster-password", cluster_password, "Password for the Redis nodes"),
    ROW("proxy-username", proxy_user, "ACL user for the proxies"),
    ROW("proxy-password", proxy_password, "Password for the proxies"),
    ROW("source-username", source_user, "ACL user for the source of 'import'"),
    ROW("source-password", source_password, "Password for the source of 'import'"),
    ROW("tls-key-file-pass", tls_key_passphrase, "Passphrase of the TLS private key"),
};

static const struct kw_cli_global_option option = {"credentials", "FILE", "KEYWAY_CREDENTIALS",
                                                   "Read user names and passwords from FILE (KEYWAY_CREDENTIALS)"};

static char *option_value;       /* borrowed from main's arguments */
static struct kw_config *config; /* owns the strings in `settings` until the process exits */
static struct settings settings;
static struct kw_cli_credentials credentials;

static char *nonempty(char *text) {
    return text != NULL && text[0] != '\0' ? text : NULL;
}

static void environment_read(void) {
    const char *proxy_user = nonempty(getenv("KEYWAY_PROXY_USER"));
    const char *redis_password = getenv("KEYWAY_CLUSTER_PASSWORD");
    credentials = (struct kw_cli_credentials){
        .meta_secret = getenv("KEYWAY_SECRET"),
        .cluster = {NULL, redis_password},
        .proxy = {proxy_user, getenv(proxy_user != NULL ? "KEYWAY_PROXY_PASSWORD" : "KEYWAY_REQUIREPASS")},
        .source = {NULL, redis_password},
        .tls_key_passphrase = getenv("KEYWAY_TLS_KEY_PASS"),
    };
}

/* Checks the open descriptor, so that the file cannot be replaced between the check and the read. Pipes are allowed. */
static bool permissions_check(int fd, const char *path) {
    struct stat status;
    if (fstat(fd, &status) != 0) {
        kw_report_error("Cannot check the credentials file '%s': %s.", path, strerror(errno));
        return false;
    }
    if (!S_ISREG(status.st_mode) || (status.st_mode & (S_IROTH | S_IWOTH)) == 0) return true;
    kw_report_error("The credentials file '%s' is accessible to all users (mode %04o), so it was not used. Run `chmod "
                    "600 %s`.",
                    path, (unsigned)(status.st_mode & ALLPERMS), path);
    return false;
}

static bool file_parse(int fd, const char *path) {
    struct kw_config_error error;
    char *text = NULL;
    size_t len = 0;
    config = kw_config_new(rows, KW_ARRAY_LEN(rows), &settings);
    int rc = kw_config_read_fd(fd, path, &text, &len, &error);
    if (rc == 0) {
        rc = kw_config_load_text(config, path, text, len, &error);
        explicit_bzero(text, len);
        kw_free(text);
    }
    if (rc == 0) return true;
    /* The parser quotes an unknown directive, which is a secret if the file has another format, such as NAME=VALUE. */
    char *quoted = rc == KW_EUNKNOWN ? strstr(error.text, "unknown directive '") : NULL;
    if (quoted != NULL) quoted[strlen("unknown directive")] = '\0';
    kw_report_error("Cannot use the credentials file: %s. Run `keyway-cli help` to see its format.", error.text);
    return false;
}

/* Replaces a login as a whole, so that a password from the file is never paired with a user from the environment. */
static bool login_apply(struct kw_cli_login *login, char *user, char *password, const char *prefix) {
    if (nonempty(password) != NULL) {
        *login = (struct kw_cli_login){nonempty(user), password};
    } else if (nonempty(user) != NULL) {
        kw_report_error("The credentials file sets '%s-username' without a password. Add '%s-password'.", prefix,
                        prefix);
        return false;
    }
    return true;
}

static bool settings_apply(void) {
    if (nonempty(settings.meta_secret) != NULL) credentials.meta_secret = settings.meta_secret;
    if (nonempty(settings.tls_key_passphrase) != NULL) credentials.tls_key_passphrase = settings.tls_key_passphrase;
    return login_apply(&credentials.cluster, settings.cluster_user, settings.cluster_password, "cluster") &&
           login_apply(&credentials.proxy, settings.proxy_user, settings.proxy_password, "proxy") &&
           login_apply(&credentials.source, settings.source_user, settings.source_password, "source");
}

int kw_cli_credentials_take_option(int argc, char **argv) {
    return kw_cli_args_extract(argc, argv, &option, 1, &option_value);
}

bool kw_cli_credentials_load(void) {
    environment_read();
    const char *path = option_value != NULL ? option_value : nonempty(getenv(option.variable));
    if (path == NULL) return true;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        kw_report_error("Cannot open the credentials file '%s': %s. Check %s.", path, strerror(errno),
                        option_value != NULL ? "--credentials" : option.variable);
        return false;
    }
    bool loaded = permissions_check(fd, path) && file_parse(fd, path);
    (void)close(fd);
    return loaded && settings_apply();
}

const struct kw_cli_credentials *kw_cli_credentials(void) {
    return &credentials;
}

void kw_cli_credentials_help(void) {
    kw_cli_help_option(stdout, option.name, option.value, option.help);
    (void)puts("\nCredentials file (one 'directive value' per line; overrides the environment):");
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++)
        kw_cli_help_row(stdout, rows[i].name, DIRECTIVE_COLUMN, rows[i].help);
}
