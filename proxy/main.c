/* Entry point of keyway-proxy: parses the configuration file and options, then runs the process. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/config/config.h"
#include "cluster/txn/shortcuts.h"
#include "proxy/process.h"
#include "proxy/restart/restart.h"
#include "proxy/restart/takeover.h"
#include "proxy/restart/trigger.h"
#include "proxy/settings/settings.h"

enum { EXIT_BAD_SETTING = 2 };

static const char usage[] = "Serve a Redis Cluster to clients as if it were a single Redis server.\n"
                            "\n"
                            "Usage:\n"
                            "  keyway-proxy [FILE] [--directive value ...] [--check-config]\n"
                            "  keyway-proxy --upgrade PID\n"
                            "\n"
                            "FILE is a configuration file in redis.conf syntax.\n"
                            "Every directive is also a command-line option, which overrides the file.\n"
                            "\n"
                            "Examples:\n"
                            "  # Serve an existing Redis Cluster on 127.0.0.1:7379\n"
                            "  keyway-proxy --cluster-nodes 10.0.0.11:6379\n"
                            "\n"
                            "  # Start from a configuration file and override one directive\n"
                            "  keyway-proxy /etc/keyway/proxy.conf --loglevel verbose\n"
                            "\n"
                            "Environment:\n"
                            "  KEYWAY_DIRECTIVE         Any directive that is not set otherwise, in upper\n"
                            "                           case and with _ for -, such as KEYWAY_META_NODES\n"
                            "  KEYWAY_REQUIREPASS       Password that clients must send\n"
                            "  KEYWAY_CLUSTER_PASSWORD  Password for the Redis nodes\n"
                            "  KEYWAY_META_SECRET       Secret of the metadata service\n"
                            "\n"
                            "Options:\n"
                            "  -h, --help\n"
                            "      Show this help.\n"
                            "  -v, --version\n"
                            "      Print the version.\n"
                            "  --check-config\n"
                            "      Validate the configuration, the users and the certificates, and exit.\n"
                            "  --upgrade PID\n"
                            "      Make a running proxy hand its ports and clients over to a new process,\n"
                            "      and wait for the result (hot restart).\n";

static int run(struct kw_config *cfg, struct kw_settings *settings, struct kw_takeover *takeover, int argc,
               char **argv) {
    struct kw_config_error err;
    bool only_check = kw_daemon_take_check_option(&argc, argv);
    if (kw_config_args_load(cfg, argc, argv, &err) ||
        kw_settings_check_usernames(settings, err.text, sizeof(err.text)) ||
        kw_settings_check_durable(settings, err.text, sizeof(err.text))) {
        fprintf(stderr, "keyway-proxy: %s\n", err.text);
        return EXIT_BAD_SETTING;
    }
    kw_config_args_hide(cfg, argc, argv);
    if (only_check)
        return kw_proxy_process_check(cfg, settings) && kw_daemon_finish_check("keyway-proxy", &settings->daemon)
                   ? 0
                   : EXIT_BAD_SETTING;
    if (takeover && kw_takeover_inherit(takeover, cfg)) return EXIT_BAD_SETTING;
    if (kw_daemon_open_log(&settings->daemon)) {
        fprintf(stderr, "keyway-proxy: Cannot open log file %s: %s\n", settings->daemon.logfile, strerror(errno));
        return EXIT_BAD_SETTING;
    }
    if (!kw_shortcuts_disable(getenv("KEYWAY_TEST_WITHOUT"))) return EXIT_BAD_SETTING;
    kw_alloc_purge();
    return kw_proxy_process_run(cfg, settings, takeover);
}

int main(int argc, char **argv) {
    struct kw_settings settings;
    struct kw_config *cfg = kw_config_new(kw_settings_rows, kw_settings_row_count, &settings);
    int code = 0;
    if (argc > 1 && strcmp(argv[1], "--upgrade") == 0) {
        code = kw_restart_trigger_run(argc == 3 ? argv[2] : "");
    } else if (argc != 2 || !kw_daemon_print_page(argv[1], "keyway-proxy", usage, cfg)) {
        struct kw_takeover *takeover = kw_takeover_new();
        kw_restart_remember_launch(argc, argv);
        code = run(cfg, &settings, takeover, argc, argv);
        kw_restart_forget_launch();
        kw_takeover_free(takeover);
    }
    kw_config_free(cfg);
    return code;
}
