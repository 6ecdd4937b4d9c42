/* The heartbeat acknowledges offset 0, so neither WAIT nor a lease ever counts the follower as a copy of a write. */
#include "cli/backup/follow/feed.h"

#include <errno.h>
#include <poll.h>
#include <stdatomic.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/lib/process.h"

#define HEARTBEAT "*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n0\r\n"

enum { READ_BYTES = 256 * 1024, RECORD_BYTES = 1024 * 1024, HEARTBEAT_MS = 1000 };
enum { SILENCE_MS = 30 * 1000 }; /* an idle primary sends a PING every ten seconds */
/* Without a pause after a small read, the primary would wake this thread for every write. */
enum { SMALL_READ_BYTES = 16 * 1024, PAUSE_MS = 5 };

struct kw_backup_feed {
    struct kw_log_writer *writer; /* borrowed */
    redisContext *link;           /* owned */
    char *shard, *replid;         /* owned */
    pthread_t thread;
    atomic_bool has_failed;

    pthread_mutex_t mutex; /* protects the next two */
    struct kw_str unwritten;
    int64_t written; /* the offset before `unwritten` */

    char buffer[READ_BYTES];
};

int64_t kw_backup_feed_received(struct kw_backup_feed *feed) {
    pthread_mutex_lock(&feed->mutex);
    int64_t received = feed->written + (int64_t)feed->unwritten.len;
    pthread_mutex_unlock(&feed->mutex);
    return received;
}

int64_t kw_backup_feed_flush(struct kw_backup_feed *feed, int64_t limit) {
    pthread_mutex_lock(&feed->mutex);
    struct kw_str *unwritten = &feed->unwritten;
    size_t len = limit > feed->written ? (size_t)(limit - feed->written) : 0;
    if (len > unwritten->len) len = unwritten->len;
    if (len > 0) {
        json_t *head = json_pack("{ss ss ss sI sI}", "type", "data", "shard", feed->shard, "replid", feed->replid,
                                 "offset", (json_int_t)feed->written, "size", (json_int_t)len);
        if (kw_log_writer_append(feed->writer, head, (struct kw_arg){unwritten->data, len})) {
            feed->written += (int64_t)len;
            unwritten->len -= len;
            memmove(unwritten->data, unwritten->data + len, unwritten->len + 1);
        } else {
            feed->has_failed = true;
        }
    }
    int64_t written = feed->written;
    pthread_mutex_unlock(&feed->mutex);
    return written;
}

static bool receive(struct kw_backup_feed *feed) {
    ssize_t len = TEMP_FAILURE_RETRY(read(feed->link->fd, feed->buffer, READ_BYTES));
    if (len <= 0) return false;
    pthread_mutex_lock(&feed->mutex);
    kw_str_append(&feed->unwritten, feed->buffer, (size_t)len);
    bool is_full = feed->unwritten.len >= RECORD_BYTES;
    pthread_mutex_unlock(&feed->mutex);
    if (is_full) (void)kw_backup_feed_flush(feed, INT64_MAX);
    if (len < SMALL_READ_BYTES) kw_process_pause_ms(PAUSE_MS);
    return true;
}

static void *run(void *ctx) {
    struct kw_backup_feed *feed = ctx;
    struct pollfd poller = {.fd = feed->link->fd, .events = POLLIN};
    uint64_t heard_ms = kw_clock_ms(), sent_ms = 0;
    for (bool good = true; good && !feed->has_failed;) {
        if (kw_clock_ms() - sent_ms >= HEARTBEAT_MS) {
            sent_ms = kw_clock_ms();
            /* A failure shows in the next read, which first returns what has already arrived. */
            (void)send(poller.fd, HEARTBEAT, strlen(HEARTBEAT), MSG_NOSIGNAL);
        }
        if (poll(&poller, 1, HEARTBEAT_MS) > 0) {
            good = receive(feed);
            heard_ms = kw_clock_ms();
        } else {
            good = kw_clock_ms() - heard_ms < SILENCE_MS;
        }
    }
    (void)shutdown(poller.fd, SHUT_RDWR);
    feed->has_failed = true;
    return NULL;
}

struct kw_backup_feed *kw_backup_feed_start(struct kw_log_writer *writer, redisContext *link, const char *shard,
                                            const char *replid, int64_t offset) {
    struct kw_backup_feed *feed = kw_calloc(1, sizeof(*feed));
    feed->writer = writer;
    feed->link = link;
    feed->shard = kw_strdup(shard);
    feed->replid = kw_strdup(replid);
    feed->written = offset;
    pthread_mutex_init(&feed->mutex, NULL);
    int error = pthread_create(&feed->thread, NULL, run, feed);
    KW_ASSERT(error == 0);
    return feed;
}

void kw_backup_feed_stop(struct kw_backup_feed *feed) {
    if (feed == NULL) return;
    feed->has_failed = true;
    (void)shutdown(feed->link->fd, SHUT_RDWR);
    pthread_join(feed->thread, NULL);
    (void)kw_backup_feed_flush(feed, INT64_MAX);
    redisFree(feed->link);
    kw_str_deinit(&feed->unwritten);
    kw_free(feed->shard);
    kw_free(feed->replid);
    kw_free(feed);
}

bool kw_backup_feed_has_failed(const struct kw_backup_feed *feed) {
    return feed->has_failed;
}
