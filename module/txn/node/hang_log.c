/*
 * From outside, a node that hangs until it is killed looks like one that has lost power. Only a second thread in its
 * own process can tell them apart. This watchdog syncs an entry once a step has run for a second.
 *
 * A log that cannot be written is deleted. The next process then starts a new one, which clears no earlier transaction.
 */
#include "module/txn/node/hang_log.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/base.h"
#include "module/server/clock.h"
#include "module/server/node_table.h"
#include "module/server/thread.h"

enum { MESSAGE_QUERY = 195, MESSAGE_LOG, QUERY_US = 1000 * 1000, MAX_NODES = 1024 };
enum { SAMPLE_US = 200 * 1000, HANG_SAMPLES = 5 };

static const _Atomic int64_t *running_hash;
static char file_name[sizeof("keyway-.hangs") + RM_NODE_ID_LEN]; /* only the watchdog uses it once it runs */

static pthread_mutex_t own_lock = PTHREAD_MUTEX_INITIALIZER;
static struct kw_hang_log own;              /* all zeros until the watchdog runs */
static char wanted_name[sizeof(file_name)]; /* for the node's current ID; empty until the watchdog is started */

static struct {
    char nodes[MAX_NODES][RM_NODE_ID_LEN];
    struct kw_hang_log logs[MAX_NODES];
    size_t count;
    uint64_t queried_us;
} collected;

static void report_failure(int error) {
    rm.Log(NULL, "warning",
           "Cannot keep %s: %s. Parked transactions may not be retried automatically. Check the disk and the thread "
           "limit, and restart the node.",
           file_name, strerror(error));
    (void)unlink(file_name);
}

/* ---- The watchdog thread */

static bool load(struct kw_hang_log *log) {
    int fd = open(file_name, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return false;
    bool is_complete = read(fd, log, sizeof(*log)) == sizeof(*log);
    close(fd);
    return is_complete && log->since_ms > 0;
}

static void save(const struct kw_hang_log *log) {
    int fd = open(file_name, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    if (fd < 0 || write(fd, log, sizeof(*log)) != sizeof(*log) || fsync(fd) != 0) report_failure(errno);
    if (fd >= 0) close(fd);
}

static void publish(const struct kw_hang_log *log) {
    pthread_mutex_lock(&own_lock);
    own = *log;
    pthread_mutex_unlock(&own_lock);
}

static void add_hang(struct kw_hang_log *log, int64_t hash) {
    bool drops_oldest = log->hung[KW_HANG_LOG_ENTRIES - 1] != 0;
    if (drops_oldest) log->since_ms = rm.Milliseconds();
    memmove(log->hung + 1, log->hung, sizeof(log->hung) - sizeof(*log->hung));
    log->hung[0] = hash;
    publish(log);
    save(log);
}

/* After CLUSTER RESET HARD, the next process looks for the log under the new ID. */
static void follow_node_id(void) {
    char name[sizeof(file_name)];
    pthread_mutex_lock(&own_lock);
    memcpy(name, wanted_name, sizeof(name));
    pthread_mutex_unlock(&own_lock);
    if (strcmp(name, file_name) == 0) return;

    (void)rename(file_name, name); /* it is missing if it could not be written */
    memcpy(file_name, name, sizeof(name));
}

static void *watch(void *unused KW_UNUSED) {
    struct kw_hang_log log;
    if (!load(&log)) {
        log = (struct kw_hang_log){.since_ms = rm.Milliseconds()};
        save(&log);
    }
    publish(&log);
    int64_t previous = 0, samples = 0;
    while (true) {
        usleep(SAMPLE_US);
        follow_node_id();
        int64_t hash = *running_hash;
        samples = hash == previous ? samples + 1 : 1;
        previous = hash;
        if (hash && samples == HANG_SAMPLES) add_hang(&log, hash);
    }
    return NULL;
}

/* ---- The main thread */

void kw_hang_log_start(void) {
    if (!kw_node_table_own_id()[0]) return;
    pthread_mutex_lock(&own_lock);
    bool is_started = wanted_name[0];
    snprintf(wanted_name, sizeof(wanted_name), "keyway-%s.hangs", kw_node_table_own_id());
    pthread_mutex_unlock(&own_lock);
    if (is_started) return;

    memcpy(file_name, wanted_name, sizeof(file_name));
    int error = kw_server_thread_start(watch);
    if (error) report_failure(error);
}

static struct kw_hang_log copy_own(void) {
    pthread_mutex_lock(&own_lock);
    struct kw_hang_log log = own;
    pthread_mutex_unlock(&own_lock);
    return log;
}

static void keep(const char *node, struct kw_hang_log log) {
    size_t at = 0;
    while (at < collected.count && memcmp(collected.nodes[at], node, RM_NODE_ID_LEN) != 0) at++;
    if (at == MAX_NODES || log.since_ms <= 0) return;
    memcpy(collected.nodes[at], node, RM_NODE_ID_LEN);
    collected.logs[at] = log;
    if (at == collected.count) collected.count++;
}

static void on_message(rm_context *context KW_UNUSED, const char *sender, uint8_t type, const unsigned char *payload,
                       uint32_t length) {
    struct kw_hang_log log;
    if (type == MESSAGE_QUERY) {
        char target[RM_NODE_ID_LEN + 1] = "";
        memcpy(target, sender, RM_NODE_ID_LEN);
        log = copy_own();
        rm.SendClusterMessage(kw_context, target, MESSAGE_LOG, (const char *)&log, sizeof(log));
    } else if (length == sizeof(log)) {
        memcpy(&log, payload, sizeof(log));
        keep(sender, log);
    }
}

void kw_hang_log_init(const _Atomic int64_t *running) {
    running_hash = running;
    if (!rm.RegisterClusterMessageReceiver) return;
    rm.RegisterClusterMessageReceiver(kw_context, MESSAGE_QUERY, on_message);
    rm.RegisterClusterMessageReceiver(kw_context, MESSAGE_LOG, on_message);
}

size_t kw_hang_log_collect(const struct kw_hang_log **logs) {
    uint64_t now_us = kw_server_clock_us();
    keep(kw_node_table_own_id(), copy_own());
    if (collected.count < rm.GetClusterSize() && now_us - collected.queried_us >= QUERY_US) {
        collected.queried_us = now_us;
        rm.SendClusterMessage(kw_context, NULL, MESSAGE_QUERY, "", 1);
    }
    *logs = collected.logs;
    return collected.count;
}

void kw_hang_log_forget(void) {
    collected.count = 0;
}
