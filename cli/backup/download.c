/*
 * The connection does not announce support for diskless transfers, so the primary forks immediately instead of waiting
 * for 'repl-diskless-sync-delay'. It replies +FULLRESYNC, sends a newline every second while the child writes the file
 * to the node's disk, and then sends "$SIZE" and the file. With rdb-only, it buffers no later writes for us.
 */
#include "cli/backup/download.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/clock.h"
#include "cli/backup/archive.h"
#include "cli/backup/progress.h"
#include "cli/connect/link.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { READ_BYTES = 256 * 1024, SILENCE_MS = 120 * 1000, POLL_MS = 1000 };

struct transfer {
    struct kw_cli_redis_node node; /* owned */
    char line[256];                /* the reply line that is being received */
    size_t line_len;
    FILE *file;              /* owned */
    uint64_t size, received; /* `size` is 0 until the node has written the file */
    uint64_t heard_ms;
};

struct kw_download {
    char buffer[READ_BYTES];
    size_t count;
    struct transfer transfers[];
};

/* Valkey sends the newest RDB format only to a replica that announces a version which can read it. */
static bool handshake(struct kw_cli_redis_node *node) {
    char version[32], error[200];
    const char *info = kw_cli_redis_node_text(node, "INFO server");
    if (info == NULL) return false;
    kw_redis_reply_info_text(info, "valkey_version", version, sizeof(version));
    if (version[0] != '\0') freeReplyObject(kw_cli_link_command(node->link, "REPLCONF version %s", version));
    if (kw_cli_link_succeeds(node->link, error, sizeof(error), "REPLCONF rdb-only 1")) return true;
    return kw_report_error("Cannot back up node %s: %s. Allow the user to run REPLCONF and PSYNC.", node->name, error);
}

struct kw_download *kw_download_new(struct kw_backup_shards *shards) {
    struct kw_download *download = kw_calloc(1, sizeof(*download) + shards->count * sizeof(download->transfers[0]));
    for (size_t i = 0; i < shards->count; i++) {
        struct kw_cli_redis_node *node = &download->transfers[i].node;
        bool open =
            kw_cli_redis_node_open_at(node, shards->at[i].node.name, &shards->cli->login, KW_BACKUP_REPLY_MS) == 0;
        download->count += open;
        if (open && handshake(node)) continue;
        kw_download_free(download);
        return NULL;
    }
    return download;
}

void kw_download_free(struct kw_download *download) {
    for (size_t i = 0; download != NULL && i < download->count; i++) {
        kw_cli_redis_node_close(&download->transfers[i].node);
        if (download->transfers[i].file != NULL) (void)fclose(download->transfers[i].file);
    }
    kw_free(download);
}

static bool fail(const struct transfer *transfer, const char *reason) {
    return kw_report_error(
        "Cannot download the data of node %s: %s. Check the node's log and its free disk space, then run "
        "the command again.",
        transfer->node.name, reason);
}

/* Returns the number of bytes, or 0 after reporting an error. */
static size_t receive(struct transfer *transfer, char *out, size_t size) {
    ssize_t len = read(transfer->node.link->fd, out, size);
    transfer->heard_ms = kw_clock_ms();
    if (len > 0) return (size_t)len;
    (void)fail(transfer, len == 0 ? "it closed the connection" : errno == EAGAIN ? "timed out" : strerror(errno));
    return 0;
}

/* Reads one byte of a line, so that nothing after the line is consumed. Sets `line` once a line is complete. */
static bool receive_line(struct transfer *transfer, const char **line) {
    char byte;
    *line = NULL;
    if (receive(transfer, &byte, 1) == 0) return false;
    if (byte != '\r' && byte != '\n' && transfer->line_len + 1 < sizeof(transfer->line))
        transfer->line[transfer->line_len++] = byte;
    if (byte != '\n' || transfer->line_len == 0) return true;
    transfer->line[transfer->line_len] = '\0';
    transfer->line_len = 0;
    *line = transfer->line;
    return true;
}

bool kw_download_start(struct kw_backup_shards *shards, void *ctx) {
    struct kw_download *download = ctx;
    for (size_t i = 0; i < download->count; i++) {
        redisContext *link = download->transfers[i].node.link;
        (void)redisAppendCommand(link, "PSYNC ? -1");
        (void)kw_cli_link_flush(link);
    }
    /* A primary whose fork is delayed keeps sending newlines. */
    uint64_t deadline_ms = kw_clock_ms() + KW_BACKUP_REPLY_MS;
    for (struct transfer *transfer = download->transfers; transfer < download->transfers + download->count;
         transfer++) {
        const char *line = NULL;
        while (line == NULL) {
            if (kw_clock_ms() >= deadline_ms) return fail(transfer, "it did not start to save");
            if (!receive_line(transfer, &line)) return false;
        }
        if (!kw_starts_with(line, strlen(line), "+FULLRESYNC"))
            return kw_backup_shards_accept(shards, line + 1) && fail(transfer, line + 1);
    }
    return true;
}

static bool fail_to_write(const struct transfer *transfer) {
    return kw_report_error("Cannot save the data of node %s: %s. The backup is incomplete.", transfer->node.name,
                           strerror(errno));
}

static bool is_complete(const struct transfer *transfer) {
    return transfer->size > 0 && transfer->received == transfer->size;
}

static bool on_readable(struct transfer *transfer, char buffer[READ_BYTES]) {
    KW_ASSERT(!is_complete(transfer));
    if (transfer->size == 0) {
        const char *line;
        if (!receive_line(transfer, &line)) return false;
        if (line != NULL && line[0] == '$') transfer->size = kw_arg_digits(line + 1, line + strlen(line));
        return line == NULL || transfer->size > 0 || fail(transfer, line + 1);
    }
    uint64_t left = transfer->size - transfer->received;
    size_t len = receive(transfer, buffer, left < READ_BYTES ? (size_t)left : READ_BYTES);
    transfer->received += len;
    return len > 0 && (fwrite(buffer, 1, len, transfer->file) == len || fail_to_write(transfer));
}

/* Waits for data, and serves every connection that has some. */
static bool poll_once(struct kw_download *download, struct pollfd *polls) {
    for (size_t i = 0; i < download->count; i++) {
        const struct transfer *transfer = &download->transfers[i];
        polls[i] = (struct pollfd){.fd = is_complete(transfer) ? -1 : transfer->node.link->fd, .events = POLLIN};
    }
    (void)poll(polls, download->count, POLL_MS);
    uint64_t now_ms = kw_clock_ms();
    for (size_t i = 0; i < download->count; i++) {
        struct transfer *transfer = &download->transfers[i];
        if (polls[i].revents != 0 && !on_readable(transfer, download->buffer)) return false;
        if (polls[i].fd >= 0 && now_ms > transfer->heard_ms + SILENCE_MS) return fail(transfer, "timed out");
    }
    return true;
}

static bool receive_all(struct kw_download *download) {
    struct pollfd *polls = kw_calloc(download->count + 1, sizeof(*polls));
    struct kw_backup_progress progress = {.step = "Downloading"};
    bool good = true;
    for (bool complete = false; good && !complete;) {
        uint64_t size = 0, received = 0;
        bool all_saved = true;
        good = poll_once(download, polls);
        for (size_t i = 0; i < download->count; i++) {
            size += download->transfers[i].size;
            received += download->transfers[i].received;
            all_saved = all_saved && download->transfers[i].size > 0;
        }
        complete = all_saved && received == size;
        if (all_saved) kw_backup_progress_update(&progress, received, size);
    }
    kw_free(polls);
    return good;
}

bool kw_download_finish(struct kw_download *download, int dir_fd) {
    for (size_t i = 0; i < download->count; i++) {
        struct transfer *transfer = &download->transfers[i];
        KW_ASSERT(transfer->file == NULL);
        int fd = openat(dir_fd, kw_archive_shard_file(i).text, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
        transfer->file = fd >= 0 ? fdopen(fd, "w") : NULL;
        transfer->heard_ms = kw_clock_ms();
        if (transfer->file == NULL) return fail_to_write(transfer);
    }
    if (!receive_all(download)) return false;
    for (size_t i = 0; i < download->count; i++) {
        const struct transfer *transfer = &download->transfers[i];
        if (fflush(transfer->file) != 0 || fsync(fileno(transfer->file)) != 0) return fail_to_write(transfer);
    }
    return true;
}
