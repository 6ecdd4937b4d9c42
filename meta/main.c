/* The entry point of keyway-meta. Parses the command line, then checks a data directory or runs the server. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/config/config.h"
#include "cluster/nodes/link_faults.h"
#include "meta/server.h"
#include "meta/settings/settings.h"
#include "meta/state/format_level.h"
#include "raft/disk.h"

static const char usage[] =
    "Run a node of the Keyway metadata service, which handles failover, slot migration and locks.\n"
    "\n"
    "Usage:\n"
    "  keyway-meta [FILE] [--DIRECTIVE VALUE ...] [--check-config]\n"
    "  keyway-meta --check-dir DIR\n"
    "\n"
    "Set directives in the configuration file FILE or on the command line, which overrides the file.\n"
    "Any other directive is read from the environment, such as KEYWAY_RAFT_PORT for raft-port.\n"
    "\n"
    "Examples:\n"
    "  # Start a node from a configuration file\n"
    "  keyway-meta /etc/keyway/meta.conf\n"
    "\n"
    "  # Start a single-node service for development\n"
    "  keyway-meta --dir ./meta --peers 1=127.0.0.1:7380\n"
    "\n"
    "Options:\n"
    "  --check-config\n"
    "      Validate the configuration and the certificates, and exit\n"
    "  --check-dir DIR\n"
    "      Check the data directory of a stopped node for corruption and exit\n"
    "  -v, --version\n"
    "      Print the version and exit\n"
    "  -h, --help\n"
    "      Show this help and exit\n"
    "\n"
    "Directives:\n";

/* Reads the node ID and cluster name from the data directory's identity file. Returns false if it is unreadable. */
static bool read_identity(const char *dir, unsigned long long *id, char cluster[256]) {
    char path[1024], line[512];
    bool has_id = false, has_cluster = false;
    snprintf(path, sizeof(path), "%s/identity", dir);
    FILE *file = fopen(path, "r");
    if (!file) return false;
    while (fgets(line, sizeof(line), file)) {
        has_id = has_id || sscanf(line, "id %llu", id) == 1;
        has_cluster = has_cluster || sscanf(line, "cluster %255[^\n]", cluster) == 1;
    }
    fclose(file);
    return has_id && has_cluster;
}

static int check_dir(const char *dir) {
    enum kw_disk_found found;
    unsigned long long id = 0;
    char cluster[256] = "", why[KW_DISK_WHY_SIZE] = "";
    if (!read_identity(dir, &id, cluster)) {
        fprintf(stderr,
                "keyway-meta: Cannot read the 'identity' file in %s. Pass the data directory of a metadata node.\n",
                dir);
        return KW_META_EXIT_DATA_DIR;
    }
    if (kw_disk_check(dir, id, cluster, &found, why, sizeof(why))) {
        fprintf(stderr, "keyway-meta: %s\n", why);
        return KW_META_EXIT_DATA_DIR;
    }
    printf("%s: Data directory of node %llu in cluster '%s'. %s\n", dir, id, cluster,
           found == KW_DISK_EMPTY ? "It contains no data yet." : "No problems found.");
    return 0;
}

static int run(struct kw_config *cfg, struct kw_meta_settings *settings, int argc, char **argv) {
    struct kw_config_error err;
    bool only_check = kw_daemon_take_check_option(&argc, argv);
    if (kw_config_args_load(cfg, argc, argv, &err)) {
        fprintf(stderr, "keyway-meta: %s\n", err.text);
        return KW_META_EXIT_CONFIG;
    }
    kw_config_args_hide(cfg, argc, argv);
    if (only_check)
        return kw_meta_server_check(cfg, settings) && kw_daemon_finish_check("keyway-meta", &settings->daemon)
                   ? 0
                   : KW_META_EXIT_CONFIG;
    kw_format_level_simulate(getenv("KEYWAY_META_FORMATS")); /* for tests only */
    if (kw_daemon_open_log(&settings->daemon)) {
        fprintf(stderr, "keyway-meta: Cannot open log file %s: %s.\n", settings->daemon.logfile, strerror(errno));
        return KW_META_EXIT_CONFIG;
    }
    kw_link_faults_enable(getenv("KEYWAY_TEST_LINK_FAULTS"));
    return kw_meta_server_run(cfg, settings);
}

int main(int argc, char **argv) {
    struct kw_meta_settings settings;
    if (argc == 3 && strcmp(argv[1], "--check-dir") == 0) return check_dir(argv[2]);
    struct kw_config *cfg = kw_config_new(kw_meta_settings_rows, kw_meta_settings_row_count, &settings);
    bool printed = argc == 2 && kw_daemon_print_page(argv[1], "keyway-meta", usage, cfg);
    int code = printed ? 0 : run(cfg, &settings, argc, argv);
    kw_config_free(cfg);
    return code;
}
