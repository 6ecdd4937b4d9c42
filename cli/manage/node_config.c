/*
 * `keyway-cli node config`: prints node.conf, followed by the settings that depend on the server's release, the
 * passwords and the options. It connects to nothing, and fails if it cannot read the server's version.
 */
#include "cli/manage/node_config.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/digest.h"
#include "cli/connect/options.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/report.h"

static const char node_conf[] = {
#embed "node.conf" suffix(, 0)
};

enum {
    VERSION_TIMEOUT_MS = 10000,
    OLDEST_VERSION = 700,
    REDIS_SLOT_STATS_VERSION = 806,
    VALKEY_SLOT_STATS_VERSION = 900,
};

unsigned kw_cli_node_config_version(const char *program) {
    char text[256] = "";
    char *argv[] = {(char *)program, "--version", NULL};
    int output[2];
    pid_t pid;
    posix_spawn_file_actions_t actions;
    if (pipe2(output, O_CLOEXEC) != 0) return 0;
    (void)posix_spawn_file_actions_init(&actions);
    (void)posix_spawn_file_actions_adddup2(&actions, output[1], STDOUT_FILENO);
    (void)posix_spawn_file_actions_addopen(&actions, STDERR_FILENO, "/dev/null", O_WRONLY, 0);
    bool started = posix_spawnp(&pid, program, &actions, NULL, argv, environ) == 0;
    (void)posix_spawn_file_actions_destroy(&actions);
    (void)close(output[1]);
    bool has_output = started && poll(&(struct pollfd){output[0], POLLIN, 0}, 1, VERSION_TIMEOUT_MS) > 0 &&
                      read(output[0], text, sizeof(text) - 1) > 0;
    (void)close(output[0]);
    if (started && kill(pid, SIGKILL) == 0) (void)waitpid(pid, NULL, 0);

    unsigned major, minor;
    const char *version = has_output ? strstr(text, " v=") : NULL;
    return version != NULL && sscanf(version, " v=%u.%u", &major, &minor) == 2 ? major * 100 + minor : 0;
}

bool kw_cli_node_config_check_version(const char *program, unsigned version) {
    if (version == 0 || version >= OLDEST_VERSION) return true;
    return kw_report_error("%s is version %u.%u, but Keyway requires Redis 7.0 or later, or Valkey 8.0 or later. "
                           "Install one of those, and pass its name or path with --server.",
                           program, version / 100, version % 100);
}

struct kw_cli_login kw_cli_node_config_login(void) {
    const char *user = kw_connect_options_getenv(KW_CLI_USER_ENV),
               *password = kw_connect_options_getenv(KW_CLI_PASSWORD_ENV);
    if (password == NULL) return (struct kw_cli_login){0};
    return (struct kw_cli_login){.user = user != NULL ? user : "keyway", .password = password};
}

/* Appends a directive whose value may contain any character. */
static void append_quoted(struct kw_str *out, const char *name, const char *value) {
    kw_str_printf(out, "%s \"", name);
    for (const unsigned char *at = (const unsigned char *)value; *at != '\0'; at++) {
        if (*at < ' ')
            kw_str_printf(out, "\\x%02x", *at);
        else
            kw_str_printf(out, "%s%c", *at == '"' || *at == '\\' ? "\\" : "", *at);
    }
    kw_str_append_text(out, "\"\n");
}

static void append_password_rule(struct kw_str *out, const char *password) {
    char hash[KW_SHA256_HEX + 1];
    kw_digest_sha256_hex(password, strlen(password), hash);
    kw_str_printf(out, " #%s", hash);
}

static void append_users(struct kw_str *out, const struct kw_cli_login *login) {
    const char *also = kw_connect_options_getenv(KW_CLI_PASSWORD_ENV "_ALSO");
    kw_str_append_text(out, "\n# Only Keyway can log in. The proxies create a second, restricted user for clients.\n"
                            "protected-mode no\n");
    if (strcmp(login->user, "default") != 0)
        kw_str_append_text(out,
                           "# Without these permissions, a restart skips the transactions in the append-only file.\n"
                           "user default off ~* &* +@all\n");
    kw_str_printf(out, "user %s on", login->user);
    append_password_rule(out, login->password);
    if (also != NULL && strcmp(also, login->password) != 0) append_password_rule(out, also);
    kw_str_printf(out, " ~* &* +@all\n# Any node can become a replica.\nmasteruser %s\n", login->user);
    append_quoted(out, "masterauth", login->password);
}

/*
 * `keyway-cli slots` shows the CPU time of each slot. Redis 8.8 can crash if it also tracks their memory, which "yes"
 * includes, and older Redis cannot turn that off. Valkey 8 can crash with any slot statistics.
 */
static void append_slot_stats(struct kw_str *out, unsigned version) {
    if (version < REDIS_SLOT_STATS_VERSION) return;
    kw_str_printf(out, "cluster-slot-stats-enabled %s\n", version < VALKEY_SLOT_STATS_VERSION ? "cpu" : "yes");
}

void kw_cli_node_config_format(struct kw_str *out, const struct kw_cli_node_config *node) {
    struct kw_cli_login login = kw_cli_node_config_login();
    kw_str_append_text(out, node_conf);
    append_slot_stats(out, node->version);
    if (login.password != NULL) append_users(out, &login);
    kw_str_append_text(out, "\n");
    if (node->bind != NULL) kw_str_printf(out, "bind %s\n", node->bind);
    if (node->port != 0) kw_str_printf(out, "port %u\n", node->port);
    if (node->announce_ip != NULL) kw_str_printf(out, "cluster-announce-ip %s\n", node->announce_ip);
    if (node->maxmemory != NULL) kw_str_printf(out, "maxmemory %s\n", node->maxmemory);
    if (node->module != NULL) append_quoted(out, "loadmodule", node->module);
}

/* ---- Command */

static struct kw_cli_node_config request;
static const char *server = "redis-server";

const struct kw_cli_option kw_cli_node_config_options[] = {
    {"server", "PROGRAM", "Print the settings for this Redis or Valkey server (default: redis-server)",
     .string = &server},
    {"bind", "ADDRESSES", "Listen on these addresses, separated by spaces", .string = &request.bind},
    {"node-port", "PORT", "Listen on this port", .number = &request.port, .min = 1, .max = UINT16_MAX},
    {"announce-ip", "ADDRESS", "Announce this address to the cluster", .string = &request.announce_ip},
    {"maxmemory", "SIZE", "Limit the node's memory, as in 4gb", .string = &request.maxmemory},
    {"module", "FILE", "Load the Keyway module from FILE", .string = &request.module},
    {0},
};

int kw_cli_node_config_print(struct kw_cli_context *cli KW_UNUSED) {
    struct kw_str out = {0};
    request.version = kw_cli_node_config_version(server);
    if (request.version == 0)
        return KW_FAIL(KW_EXIT_FAILED,
                       "Cannot read the version from `%s --version`, and the settings depend on it. Install the "
                       "server, or pass its path with --server.",
                       server);
    if (!kw_cli_node_config_check_version(server, request.version)) return KW_EXIT_FAILED;
    kw_cli_node_config_format(&out, &request);
    bool written = fputs(out.data, stdout) != EOF && fflush(stdout) == 0;
    kw_str_deinit(&out);
    if (!written) kw_report_error("Cannot write the settings, so the output is incomplete. Check the free disk space.");
    return written ? KW_EXIT_OK : KW_EXIT_FAILED;
}
