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
#include "base/config/config.h"
#include "base/error.h"
#include "cli/connect/options.h"
#include "cli/lib/report.h"
#include "cli/lib/url.h"

static struct kw_config *config; /* owns kw_connect_options_values.from_file until the process exits */
static struct kw_cli_credentials credentials;

static void environment_read(void) {
    const char *proxy_user = kw_connect_options_getenv("KEYWAY_PROXY_USER");
    char *redis_password = getenv("KEYWAY_CLUSTER_PASSWORD");
    const char *redis_user = redis_password != NULL && redis_password[0] != '\0'
                                 ? kw_connect_options_getenv("KEYWAY_CLUSTER_USERNAME")
                                 : NULL;
    credentials = (struct kw_cli_credentials){
        .meta_secret = getenv("KEYWAY_META_SECRET"),
        .cluster = {.user = redis_user, .password = redis_password},
        .proxy = {.peer = KW_TLS_PROXIES,
                  .user = proxy_user,
                  .password = getenv(proxy_user != NULL ? "KEYWAY_PROXY_PASSWORD" : "KEYWAY_REQUIREPASS")},
        .source = {.password = getenv("KEYWAY_SOURCE_PASSWORD")},
        .target = {.password = getenv("KEYWAY_TARGET_PASSWORD")},
    };
}

static enum kw_config_type type_of(enum kw_connect_option option) {
    return option < KW_CONNECT_META_SECRET ? KW_CONFIG_LIST
           : option < KW_CONNECT_TLS       ? KW_CONFIG_SECRET
                                           : KW_CONFIG_STRING;
}

static bool has_secrets(void) {
    for (enum kw_connect_option option = 0; option < KW_CONNECT_TLS; option++) {
        const char *value = kw_connect_options_from_file(option);
        /* An address can be a URL with a login. */
        if (value != NULL && (type_of(option) == KW_CONFIG_SECRET || strchr(value, '@') != NULL)) return true;
    }
    return false;
}

/* Checks the open descriptor, so that the file cannot be replaced between the check and the read. Pipes are allowed. */
static bool permissions_check(int fd, const char *path) {
    struct stat status;
    if (fstat(fd, &status) != 0)
        return kw_report_error("Cannot check the credentials file '%s': %s.", path, strerror(errno));
    mode_t forbidden = has_secrets() ? S_IROTH | S_IWOTH : S_IWOTH; /* a writer could redirect the passwords */
    if (!S_ISREG(status.st_mode) || (status.st_mode & forbidden) == 0) return true;
    return kw_report_error(
        "The credentials file '%s' is accessible to all users (mode %04o), so it was not used. Run `chmod "
        "600 %s`.",
        path, (unsigned)(status.st_mode & ALLPERMS), path);
}

static bool file_parse(int fd, const char *path) {
    KW_ASSERT(config == NULL); /* at most one file is read */
    struct kw_config_error error;
    char *text = NULL;
    size_t len = 0;
    static struct kw_config_row rows[KW_CONNECT_CREDENTIALS];
    for (enum kw_connect_option i = 0; i < KW_CONNECT_CREDENTIALS; i++)
        rows[i] = (struct kw_config_row){kw_connect_options[i].name, type_of(i), .offset = i * sizeof(char *),
                                         .value = "", .help = ""};
    config = kw_config_new(rows, KW_ARRAY_LEN(rows), kw_connect_options_values.from_file);
    int rc = kw_config_file_read_fd(fd, path, &text, &len, &error);
    if (rc == 0) {
        rc = kw_config_file_load_text(config, path, text, len, &error);
        explicit_bzero(text, len);
        kw_free(text);
    }
    if (rc == 0) return true;
    /* The parser quotes an unknown directive, which is a secret if the file has another format, such as NAME=VALUE. */
    char *quoted = rc == KW_EUNKNOWN ? strstr(error.text, "unknown directive '") : NULL;
    if (quoted != NULL) quoted[strlen("unknown directive")] = '\0';
    return kw_report_error("Cannot use the credentials file: %s. Run `keyway-cli help` to see its format.", error.text);
}

/* Replaces a login as a whole, so that a password from the file is never paired with a user from the environment. */
static bool login_apply(struct kw_cli_login *login, enum kw_connect_option user, enum kw_connect_option password) {
    if (kw_connect_options_file_wins(password, login->password)) {
        login->user = kw_connect_options_from_file(user);
        login->password = kw_connect_options_from_file(password);
    } else if (kw_connect_options_from_file(user) != NULL && kw_connect_options_from_file(password) == NULL) {
        return kw_report_error("The credentials file sets '%s' without a password. Add '%s'.",
                               kw_connect_options[user].name, kw_connect_options[password].name);
    }
    return true;
}

static bool settings_apply(void) {
    if (kw_connect_options_file_wins(KW_CONNECT_META_SECRET, credentials.meta_secret))
        credentials.meta_secret = kw_connect_options_from_file(KW_CONNECT_META_SECRET);
    bool has_proxy_login =
        kw_connect_options_from_file(KW_CONNECT_PROXY_USER) || kw_connect_options_from_file(KW_CONNECT_PROXY_PASSWORD);
    return login_apply(&credentials.cluster, KW_CONNECT_CLUSTER_USER, KW_CONNECT_CLUSTER_PASSWORD) &&
           login_apply(&credentials.proxy, KW_CONNECT_PROXY_USER,
                       has_proxy_login ? KW_CONNECT_PROXY_PASSWORD : KW_CONNECT_REQUIREPASS) &&
           login_apply(&credentials.source, KW_CONNECT_SOURCE_USER, KW_CONNECT_SOURCE_PASSWORD) &&
           login_apply(&credentials.target, KW_CONNECT_TARGET_USER, KW_CONNECT_TARGET_PASSWORD);
}

/* Closes `fd`. */
static bool file_load(int fd, const char *path) {
    bool loaded = file_parse(fd, path) && permissions_check(fd, path);
    (void)close(fd);
    return loaded && settings_apply();
}

bool kw_cli_credentials_load(void) {
    environment_read();
    const char *path = kw_connect_options_get(KW_CONNECT_CREDENTIALS);
    if (path == NULL) return true;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return kw_report_error("Cannot open the credentials file '%s': %s. Check %s.", path, strerror(errno),
                               kw_connect_options_values.given[KW_CONNECT_CREDENTIALS] != NULL ? "--credentials"
                                                                                               : "KEYWAY_CREDENTIALS");
    return file_load(fd, path);
}

/* The system's file is often readable only by root, so an unreadable file is skipped like a missing one. */
bool kw_cli_credentials_load_default(void) {
    char user_file[PATH_MAX] = "";
    const char *base = kw_connect_options_getenv("XDG_CONFIG_HOME"), *home = kw_connect_options_getenv("HOME");
    const char *const paths[] = {user_file, KW_CLI_SYSTEM_FILE};
    if (config != NULL) return true;
    if (base != NULL || home != NULL)
        (void)snprintf(user_file, sizeof(user_file), "%s/%s" KW_CLI_USER_FILE, base != NULL ? base : home,
                       base != NULL ? "" : ".config/");
    kw_connect_options_values.file_is_default = true;
    for (size_t i = 0; i < KW_ARRAY_LEN(paths); i++) {
        int fd = open(paths[i], O_RDONLY | O_CLOEXEC);
        if (fd >= 0) return file_load(fd, paths[i]);
    }
    return true;
}

/* A password without a user is that of the default user. A user without a password keeps the stored password. */
static void use_url(struct kw_cli_login *login, enum kw_cli_server server) {
    const struct kw_cli_url *url = kw_cli_url(server);
    if (url->user != NULL || url->password != NULL) login->user = url->user;
    if (url->password != NULL) login->password = url->password;
}

void kw_cli_credentials_override(const char *proxy_password) {
    const char *secret = kw_cli_url(KW_CLI_SERVER_META)->password;
    if (secret != NULL) credentials.meta_secret = secret;
    use_url(&credentials.cluster, KW_CLI_SERVER_NODE);
    use_url(&credentials.proxy, KW_CLI_SERVER_PROXY);
    use_url(&credentials.source, KW_CLI_SERVER_SOURCE);
    use_url(&credentials.target, KW_CLI_SERVER_TARGET);
    if (proxy_password != NULL) credentials.proxy.password = proxy_password;
}

const struct kw_cli_credentials *kw_cli_credentials(void) {
    return &credentials;
}
