/*
 * Reads and writes the state file. It is replaced by rename, so neither a reader nor a crash sees a partial file.
 *
 *     keyway-local 1
 *     boot 6f0c...                      boot ID; PIDs are invalid after a reboot
 *     server /usr/bin/redis-server
 *     layout 3 1                        shards, replicas per shard
 *     formed 1
 *     proxy 7379 1234 55667788          port, PID, start time
 *     cluster-port 7479                 the proxy's port for cluster clients
 *     metadata 3 1                      metadata nodes, whether they ever had a leader
 *     meta 7380 1240 55667801           port, PID, start time; in ID order
 *     node 18000 1235 55667790          port, PID, start time; in index order
 *
 * Parsing is strict, because the PIDs determine which processes `local down` stops.
 */
#include "cli/lib/local_state.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/error.h"
#include "base/file.h"
#include "base/str.h"
#include "cli/lib/report.h"

#define STATE_NAME  "local.state"
#define STATE_MAGIC "keyway-local 1"
#define LOCK_NAME   "local.lock"

enum { BOOT_ID_LEN = 36 };

const char *kw_cli_local_state_path(const struct kw_cli_local_state *state, const char *name) {
    KW_ASSERT(state->dir[0] == '/');
    static char path[PATH_MAX + 256];
    (void)snprintf(path, sizeof(path), "%s/%s", state->dir, name);
    return path;
}

const char *kw_cli_local_state_node_path(const struct kw_cli_local_state *state, unsigned index, const char *name) {
    KW_ASSERT(index < state->node_count);
    static char path[PATH_MAX + 256];
    (void)snprintf(path, sizeof(path), "%s/node-%u%s%s", state->dir, (unsigned)state->nodes[index].port,
                   name[0] != '\0' ? "/" : "", name);
    return path;
}

const char *kw_cli_local_state_meta_path(const struct kw_cli_local_state *state, unsigned index, const char *name) {
    KW_ASSERT(index < state->meta_count);
    static char path[PATH_MAX + 256];
    (void)snprintf(path, sizeof(path), "%s/meta-%u%s%s", state->dir, index + 1, name[0] != '\0' ? "/" : "", name);
    return path;
}

/* Reads the kernel's boot ID, or "" if it is unavailable. */
static void boot_id_read(char id[BOOT_ID_LEN + 1]) {
    (void)kw_file_read_text(AT_FDCWD, "/proc/sys/kernel/random/boot_id", id, BOOT_ID_LEN + 1);
}

/* Parses "PORT PID START". */
static bool process_parse(const char *text, uint16_t *port, struct kw_process *process) {
    unsigned value;
    char rest;
    if (sscanf(text, "%u %d %" SCNu64 "%c", &value, &process->pid, &process->start, &rest) != 3) return false;
    *port = (uint16_t)value;
    return value > 0 && value <= UINT16_MAX && process->pid >= 0;
}

/* Parses a line after the first. Returns false if it is invalid. `metas` counts the "meta" lines. */
static bool line_parse(struct kw_cli_local_state *state, char *line, char boot[BOOT_ID_LEN + 1], unsigned *metas) {
    unsigned number = 0;
    char rest;
    char *value = strchr(line, ' ');
    if (value == NULL) return false;
    *value++ = '\0';
    if (strcmp(line, "boot") == 0) {
        (void)snprintf(boot, BOOT_ID_LEN + 1, "%s", value);
        return true;
    }
    if (strcmp(line, "server") == 0) {
        return (size_t)snprintf(state->server, sizeof(state->server), "%s", value) < sizeof(state->server);
    }
    if (strcmp(line, "layout") == 0) return sscanf(value, "%u %u%c", &state->shards, &state->replicas, &rest) == 2;
    if (strcmp(line, "formed") == 0) {
        state->formed = strcmp(value, "1") == 0;
        return true;
    }
    if (strcmp(line, "proxy") == 0) return process_parse(value, &state->proxy_port, &state->proxy);
    if (strcmp(line, "cluster-port") == 0) {
        if (sscanf(value, "%u%c", &number, &rest) != 1) return false;
        state->cluster_port = (uint16_t)number;
        return number > 0 && number <= UINT16_MAX;
    }
    if (strcmp(line, "metadata") == 0) {
        if (sscanf(value, "%u %u%c", &state->meta_count, &number, &rest) != 2) return false;
        state->meta_formed = number == 1;
        return state->meta_count <= KW_CLI_LOCAL_META_MAX;
    }
    if (strcmp(line, "meta") == 0) {
        if (*metas == state->meta_count) return false;
        struct kw_cli_local_node *meta = &state->metas[(*metas)++];
        return process_parse(value, &meta->port, &meta->process);
    }
    if (strcmp(line, "node") == 0) {
        if (state->node_count == KW_CLI_LOCAL_NODES_MAX) return false;
        struct kw_cli_local_node *node = &state->nodes[state->node_count++];
        return process_parse(value, &node->port, &node->process);
    }
    return false;
}

static bool state_is_valid(const struct kw_cli_local_state *state) {
    return state->server[0] == '/' && state->proxy_port != 0 && state->shards >= 1 &&
           state->shards <= KW_CLI_LOCAL_SHARDS_MAX && state->replicas <= KW_CLI_LOCAL_REPLICAS_MAX &&
           state->node_count >= state->shards * (1 + state->replicas);
}

void kw_cli_local_state_clear_pids(struct kw_cli_local_state *state) {
    state->proxy.pid = 0;
    for (unsigned i = 0; i < state->meta_count; i++) state->metas[i].process.pid = 0;
    for (unsigned i = 0; i < state->node_count; i++) state->nodes[i].process.pid = 0;
}

int kw_cli_local_state_load(struct kw_cli_local_state *state) {
    char dir[PATH_MAX];
    memcpy(dir, state->dir, sizeof(dir));
    memset(state, 0, sizeof(*state));
    memcpy(state->dir, dir, sizeof(dir));

    FILE *file = fopen(kw_cli_local_state_path(state, STATE_NAME), "re");
    if (file == NULL) return errno == ENOENT || errno == ENOTDIR ? KW_EUNKNOWN : KW_EIO;
    char line[PATH_MAX + 64];
    char boot[BOOT_ID_LEN + 1] = "";
    bool good = true;
    unsigned metas = 0;
    for (unsigned number = 0; good && fgets(line, sizeof(line), file) != NULL; number++) {
        size_t len = strlen(line);
        good = len > 0 && line[len - 1] == '\n';
        if (!good) break;
        line[len - 1] = '\0';
        good = number == 0 ? strcmp(line, STATE_MAGIC) == 0 : line_parse(state, line, boot, &metas);
    }
    bool failed = ferror(file) != 0;
    (void)fclose(file);
    if (failed) return KW_EIO;
    if (!good || !state_is_valid(state) || metas != state->meta_count) return KW_EPROTOCOL;

    char now[BOOT_ID_LEN + 1];
    boot_id_read(now);
    if (strcmp(now, boot) != 0) kw_cli_local_state_clear_pids(state);
    return 0;
}

static void process_print(struct kw_str *out, const char *kind, unsigned port, const struct kw_process *process) {
    kw_str_printf(out, "%s %u %d %" PRIu64 "\n", kind, port, (int)process->pid, process->start);
}

static void state_print(const struct kw_cli_local_state *state, struct kw_str *out) {
    char boot[BOOT_ID_LEN + 1];
    boot_id_read(boot);
    kw_str_printf(out, STATE_MAGIC "\nboot %s\nserver %s\nlayout %u %u\nformed %d\n", boot, state->server,
                  state->shards, state->replicas, state->formed);
    process_print(out, "proxy", state->proxy_port, &state->proxy);
    if (state->cluster_port != 0) kw_str_printf(out, "cluster-port %u\n", (unsigned)state->cluster_port);
    kw_str_printf(out, "metadata %u %d\n", state->meta_count, state->meta_formed);
    for (unsigned i = 0; i < state->meta_count; i++)
        process_print(out, "meta", state->metas[i].port, &state->metas[i].process);
    for (unsigned i = 0; i < state->node_count; i++)
        process_print(out, "node", state->nodes[i].port, &state->nodes[i].process);
}

int kw_cli_local_state_save(const struct kw_cli_local_state *state) {
    KW_ASSERT(state_is_valid(state)); /* otherwise `local down` could not stop the processes */
    static const struct kw_file_options options = {.suffix = ".new", .mode = 0644, .sync = KW_FILE_SYNC_DATA};
    struct kw_str text = {0};
    state_print(state, &text);
    int rc = kw_file_replace(AT_FDCWD, kw_cli_local_state_path(state, STATE_NAME), text.data, text.len, &options);
    if (rc != 0) kw_report_error("Cannot write the state file in %s: %s.", state->dir, strerror(errno));
    kw_str_deinit(&text);
    return rc;
}

int kw_cli_local_state_remove(const struct kw_cli_local_state *state) {
    if (unlink(kw_cli_local_state_path(state, STATE_NAME)) != 0 && errno != ENOENT) return KW_EIO;
    if (unlink(kw_cli_local_state_path(state, LOCK_NAME)) != 0 && errno != ENOENT) return KW_EIO;
    return 0;
}

/*
 * Uses a POSIX record lock, which children do not inherit. With flock(), a child between fork and exec would briefly
 * keep the lock after its parent was killed.
 */
static int lock_control(int fd, int operation, struct flock *lock) {
    *lock = (struct flock){.l_type = F_WRLCK, .l_whence = SEEK_SET};
    return fcntl(fd, operation, lock);
}

/* Returns 0, KW_ELIMIT if another process holds the lock, or KW_EIO. */
static int try_lock(int fd, pid_t *holder) {
    struct flock lock;
    while (lock_control(fd, F_SETLK, &lock) != 0) {
        if (errno != EAGAIN && errno != EACCES) return KW_EIO;
        if (lock_control(fd, F_GETLK, &lock) != 0) return KW_EIO;
        if (lock.l_type == F_UNLCK) continue; /* released since F_SETLK */
        *holder = lock.l_pid;
        return KW_ELIMIT;
    }
    return 0;
}

int kw_cli_local_state_lock(const char *dir, pid_t *holder) {
    char path[PATH_MAX + 256];
    (void)snprintf(path, sizeof(path), "%s/" LOCK_NAME, dir);
    *holder = 0;
    for (;;) {
        int fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0644);
        if (fd < 0) return KW_EIO;
        int rc = try_lock(fd, holder);
        if (rc != 0) {
            int saved = errno;
            close(fd);
            errno = saved;
            return rc;
        }
        /* `down --wipe` unlinks the file while holding the lock, and a lock on an unlinked file protects nothing. */
        struct stat held;
        struct stat named;
        if (fstat(fd, &held) == 0 && stat(path, &named) == 0 && held.st_ino == named.st_ino &&
            held.st_dev == named.st_dev) {
            return fd;
        }
        close(fd);
    }
}
