/*
 * Reads the credentials file with the configuration parser of the servers. Loading fails if the file is unreadable or
 * invalid, or if other users can access its secrets. Error messages never quote the file, because any word in it may be
 * a secret.
 */
#include "cli/connect/credentials.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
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
#include "cli/lib/format.h"
#include "cli/lib/report.h"

#define USER_FILE   "keyway/cli.conf"
#define SYSTEM_FILE "/etc/keyway/cli.conf"

enum { DIRECTIVE_COLUMN = 27, TLS_ROWS = 11 };

/* Values from the file. An empty string means not set. */
struct settings {
    char *proxies, *meta;
    char *meta_secret;
    char *cluster_user, *cluster_password;
    char *requirepass, *proxy_user, *proxy_password;
    char *source_user, *source_password;
    char *target_user, *target_password;
    char *tls_key_passphrase;
    char *tls[TLS_ROWS];
};

#define TYPED_ROW(kind, directive, field, text)                                                                        \
    {                                                                                                                  \
        .name = (directive), .type = (kind), .offset = KW_CONFIG_TEXT_AT(struct settings, field), .value = "",         \
        .help = (text)                                                                                                 \
    }
#define ROW(directive, field, text) TYPED_ROW(KW_CONFIG_SECRET, directive, field, text)
#define TLS_ROW(directive, index)   TYPED_ROW(KW_CONFIG_STRING, directive, tls[index], "Same as --" directive)

static const struct kw_config_row rows[] = {
    TYPED_ROW(KW_CONFIG_LIST, "proxy", proxies, "Addresses of proxies, as with --proxy"),
    TYPED_ROW(KW_CONFIG_LIST, "meta", meta, "Addresses of metadata nodes, as with --meta"),
    ROW("meta-secret", meta_secret, "Secret of the metadata service"),
    ROW("cluster-username", cluster_user, "ACL user for the Redis nodes"),
    ROW("cluster-password", cluster_password, "Password for the Redis nodes"),
    ROW("requirepass", requirepass, "Password of the proxies' default user"),
    ROW("proxy-username", proxy_user, "ACL user to log in to the proxies as instead"),
    ROW("proxy-password", proxy_password, "Password of proxy-username"),
    ROW("source-username", source_user, "ACL user for the source of 'import'"),
    ROW("source-password", source_password, "Password for the source of 'import'"),
    ROW("target-username", target_user, "ACL user for the target of 'export'"),
    ROW("target-password", target_password, "Password for the target of 'export'"),
    ROW("tls-key-file-pass", tls_key_passphrase, "Passphrase of the TLS private key"),
    TLS_ROW("tls", 0),
    TLS_ROW("tls-for", 1),
    TLS_ROW("cacert", 2),
    TLS_ROW("cacertdir", 3),
    TLS_ROW("cert", 4),
    TLS_ROW("key", 5),
    TLS_ROW("sni", 6),
    TLS_ROW("verify-host", 7),
    TLS_ROW("insecure", 8),
    TLS_ROW("tls-ciphers", 9),
    TLS_ROW("tls-ciphersuites", 10),
};

static const struct kw_cli_global_option option = {
    "credentials", "FILE", "KEYWAY_CREDENTIALS",
    "Read addresses, passwords and TLS options from FILE (KEYWAY_CREDENTIALS)"};

static char *option_value;       /* borrowed from main's arguments */
static struct kw_config *config; /* owns the strings in `settings` until the process exits */
static struct settings settings;
static bool file_is_default; /* the environment overrides `settings` */
static struct kw_cli_credentials credentials;

static char *nonempty(char *text) {
    return text != NULL && text[0] != '\0' ? text : NULL;
}

static void environment_read(void) {
    const char *proxy_user = nonempty(getenv("KEYWAY_PROXY_USER"));
    char *redis_password = getenv("KEYWAY_CLUSTER_PASSWORD");
    const char *redis_user = nonempty(redis_password) != NULL ? nonempty(getenv("KEYWAY_CLUSTER_USERNAME")) : NULL;
    const char *source_password = getenv("KEYWAY_SOURCE_PASSWORD");
    char *meta_secret = nonempty(getenv("KEYWAY_META_SECRET"));
    credentials = (struct kw_cli_credentials){
        .meta_secret = meta_secret != NULL ? meta_secret : getenv("KEYWAY_SECRET"), /* as in keyway-meta */
        .cluster = {.user = redis_user, .password = redis_password},
        .proxy = {.user = proxy_user,
                  .password = getenv(proxy_user != NULL ? "KEYWAY_PROXY_PASSWORD" : "KEYWAY_REQUIREPASS")},
        .source = {.password = source_password != NULL ? source_password : redis_password},
        .target = {.password = getenv("KEYWAY_TARGET_PASSWORD")},
        .tls_key_passphrase = getenv("KEYWAY_TLS_KEY_FILE_PASS"),
    };
}

static char *row_value(const struct kw_config_row *row) {
    return nonempty(*(char **)((char *)&settings + row->offset));
}

static bool has_secrets(void) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        const char *value = row_value(&rows[i]);
        bool has_login = rows[i].type == KW_CONFIG_LIST && value != NULL && strchr(value, '@') != NULL; /* in a URL */
        if (has_login || (rows[i].type == KW_CONFIG_SECRET && value != NULL)) return true;
    }
    return false;
}

/* Checks the open descriptor, so that the file cannot be replaced between the check and the read. Pipes are allowed. */
static bool permissions_check(int fd, const char *path) {
    struct stat status;
    if (fstat(fd, &status) != 0) {
        kw_report_error("Cannot check the credentials file '%s': %s.", path, strerror(errno));
        return false;
    }
    mode_t forbidden = has_secrets() ? S_IROTH | S_IWOTH : S_IWOTH; /* a writer could redirect the passwords */
    if (!S_ISREG(status.st_mode) || (status.st_mode & forbidden) == 0) return true;
    kw_report_error("The credentials file '%s' is accessible to all users (mode %04o), so it was not used. Run `chmod "
                    "600 %s`.",
                    path, (unsigned)(status.st_mode & ALLPERMS), path);
    return false;
}

static bool file_parse(int fd, const char *path) {
    KW_ASSERT(config == NULL); /* at most one file is read */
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

/* Returns true if a value from the file takes precedence over one from the environment. */
static bool file_wins(char *from_file, const char *from_environment) {
    return nonempty(from_file) != NULL && (!file_is_default || from_environment == NULL || from_environment[0] == '\0');
}

/* Replaces a login as a whole, so that a password from the file is never paired with a user from the environment. */
static bool login_apply(struct kw_cli_login *login, char *user, char *password, const char *prefix) {
    if (file_wins(password, login->password)) {
        *login = (struct kw_cli_login){.user = nonempty(user), .password = password};
    } else if (nonempty(user) != NULL && nonempty(password) == NULL) {
        kw_report_error("The credentials file sets '%s-username' without a password. Add '%s-password'.", prefix,
                        prefix);
        return false;
    }
    return true;
}

static bool settings_apply(void) {
    if (file_wins(settings.meta_secret, credentials.meta_secret)) credentials.meta_secret = settings.meta_secret;
    if (file_wins(settings.tls_key_passphrase, credentials.tls_key_passphrase))
        credentials.tls_key_passphrase = settings.tls_key_passphrase;
    bool has_proxy_login = nonempty(settings.proxy_user) != NULL || nonempty(settings.proxy_password) != NULL;
    char *proxy_password = has_proxy_login ? settings.proxy_password : settings.requirepass;
    return login_apply(&credentials.cluster, settings.cluster_user, settings.cluster_password, "cluster") &&
           login_apply(&credentials.proxy, settings.proxy_user, proxy_password, "proxy") &&
           login_apply(&credentials.source, settings.source_user, settings.source_password, "source") &&
           login_apply(&credentials.target, settings.target_user, settings.target_password, "target");
}

int kw_cli_credentials_take_option(int argc, char **argv) {
    return kw_cli_args_extract(argc, argv, &option, 1, &option_value);
}

/* Closes `fd`. */
static bool file_load(int fd, const char *path) {
    bool loaded = file_parse(fd, path) && permissions_check(fd, path);
    (void)close(fd);
    return loaded && settings_apply();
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
    return file_load(fd, path);
}

/* The system's file is often readable only by root, so an unreadable file is skipped like a missing one. */
bool kw_cli_credentials_load_default(void) {
    char user_file[PATH_MAX] = "";
    const char *base = nonempty(getenv("XDG_CONFIG_HOME")), *home = nonempty(getenv("HOME"));
    const char *const paths[] = {user_file, SYSTEM_FILE};
    if (config != NULL) return true;
    if (base != NULL || home != NULL)
        (void)snprintf(user_file, sizeof(user_file), "%s/%s" USER_FILE, base != NULL ? base : home,
                       base != NULL ? "" : ".config/");
    file_is_default = true;
    for (size_t i = 0; i < KW_ARRAY_LEN(paths); i++) {
        int fd = open(paths[i], O_RDONLY | O_CLOEXEC);
        if (fd >= 0) return file_load(fd, paths[i]);
    }
    return true;
}

char *kw_cli_credentials_setting(const char *directive, const char *variable) {
    char *from_environment = variable != NULL ? nonempty(getenv(variable)) : NULL;
    if (config == NULL) return from_environment;
    const struct kw_config_row *row = kw_config_find(config, directive, strlen(directive));
    KW_ASSERT(row != NULL);
    return file_wins(row_value(row), from_environment) ? row_value(row) : from_environment;
}

/* A password without a user is that of the default user. A user without a password keeps the stored password. */
static void use_url(struct kw_cli_login *login, enum kw_cli_server server) {
    const struct kw_cli_url *url = kw_cli_url(server);
    if (url->user != NULL || url->password != NULL) login->user = url->user;
    if (url->password != NULL) login->password = url->password;
}

void kw_cli_credentials_use_urls(void) {
    const char *secret = kw_cli_url(KW_CLI_SERVER_META)->password;
    if (secret != NULL) credentials.meta_secret = secret;
    use_url(&credentials.cluster, KW_CLI_SERVER_NODE);
    use_url(&credentials.proxy, KW_CLI_SERVER_PROXY);
    use_url(&credentials.source, KW_CLI_SERVER_SOURCE);
    use_url(&credentials.target, KW_CLI_SERVER_TARGET);
}

void kw_cli_credentials_set_proxy_password(const char *password) {
    credentials.proxy.password = password;
}

const struct kw_cli_credentials *kw_cli_credentials(void) {
    return &credentials;
}

void kw_cli_credentials_help(void) {
    kw_cli_help_option(stdout, option.name, option.value, option.help);
    (void)puts("\nCredentials file (one 'directive value' per line):");
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (rows[i].type == KW_CONFIG_SECRET) kw_cli_help_row(stdout, rows[i].name, DIRECTIVE_COLUMN, rows[i].help);
    }
    (void)puts("\nThe options --proxy and --meta and the TLS options are also directives, as in\n"
               "'proxy 10.0.0.1:7379' and 'tls yes'. A file that you name overrides the\n"
               "environment, which overrides the default file: ~/.config/" USER_FILE ",\n"
               "or else " SYSTEM_FILE ".");
}
