/* The primary replies as it does to `keyway-cli backup` (cli/backup/download.c), but no write is paused. */
#include "cli/backup/follow/base_download.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>
#include <zstd.h>

#include "base/alloc.h"
#include "cli/lib/format.h"

#define UNFINISHED ".open"

enum { CHUNK_BYTES = 256 * 1024, SILENCE_MS = 120 * 1000, COMPRESSION_LEVEL = 1 };
/* A single sync at the end could stall the disk, and with it the restore points, for many seconds. */
enum { SYNC_BYTES = 64 << 20 };

struct output {
    FILE *file;      /* owned */
    ZSTD_CCtx *zstd; /* owned */
    int64_t synced_bytes;
    char plain[CHUNK_BYTES], stored[CHUNK_BYTES];
};

static bool fail(struct kw_base_download *download, const char *reason) {
    (void)snprintf(download->error, sizeof(download->error), "%s", reason);
    return false;
}

static bool read_header(struct kw_base_download *download) {
    char line[KW_SYNC_LINK_TEXT_SIZE];
    if (!kw_sync_link_read_line(download->link, line) ||
        sscanf(line, "+FULLRESYNC %40[0-9a-f] %18" SCNd64, download->replid, &download->offset) != 2 ||
        !kw_sync_link_read_line(download->link, line) || sscanf(line, "$%18" SCNd64, &download->plain_bytes) != 1)
        return fail(download, line);
    return download->plain_bytes > 0 || fail(download, line);
}

static bool write_chunk(struct kw_base_download *download, struct output *output, size_t len, bool is_last) {
    ZSTD_inBuffer in = {output->plain, len, 0};
    for (size_t pending = 1; is_last ? pending > 0 : in.pos < in.size;) {
        ZSTD_outBuffer out = {output->stored, sizeof(output->stored), 0};
        pending = ZSTD_compressStream2(output->zstd, &out, &in, is_last ? ZSTD_e_end : ZSTD_e_continue);
        if (ZSTD_isError(pending)) return fail(download, ZSTD_getErrorName(pending));
        if (fwrite(output->stored, 1, out.pos, output->file) != out.pos) return fail(download, strerror(errno));
        download->stored_bytes += (int64_t)out.pos;
    }
    if (!is_last && download->stored_bytes - output->synced_bytes < SYNC_BYTES) return true;
    output->synced_bytes = download->stored_bytes;
    return (fflush(output->file) == 0 && fdatasync(fileno(output->file)) == 0) || fail(download, strerror(errno));
}

static bool copy(struct kw_base_download *download, struct output *output) {
    (void)ZSTD_CCtx_setParameter(output->zstd, ZSTD_c_compressionLevel, COMPRESSION_LEVEL);
    (void)ZSTD_CCtx_setParameter(output->zstd, ZSTD_c_checksumFlag, 1);
    for (int64_t left = download->plain_bytes; left > 0;) {
        size_t wanted = left < CHUNK_BYTES ? (size_t)left : CHUNK_BYTES;
        ssize_t len = TEMP_FAILURE_RETRY(read(download->link->fd, output->plain, wanted));
        if (len <= 0) return fail(download, "the connection was closed or timed out");
        left -= len;
        if (!write_chunk(download, output, (size_t)len, left == 0)) return false;
    }
    return true;
}

static void save(struct kw_base_download *download) {
    const char *unfinished = KW_CLI_TEXT("%s" UNFINISHED, download->file.text);
    int dir_fd = download->dir_fd, fd = openat(dir_fd, unfinished, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0) {
        (void)fail(download, strerror(errno));
        return;
    }
    struct output *output = kw_calloc(1, sizeof(*output));
    output->file = fdopen(fd, "w");
    output->zstd = ZSTD_createCCtx();
    KW_ASSERT(output->file != NULL && output->zstd != NULL);
    if (copy(download, output) &&
        (renameat(dir_fd, unfinished, dir_fd, download->file.text) != 0 || fsync(dir_fd) != 0))
        (void)fail(download, strerror(errno));
    (void)unlinkat(dir_fd, unfinished, 0);
    (void)fclose(output->file);
    ZSTD_freeCCtx(output->zstd);
    kw_free(output);
}

static void *run(void *ctx) {
    struct kw_base_download *download = ctx;
    if (read_header(download)) save(download);
    (void)shutdown(download->link->fd, SHUT_RDWR);
    download->is_done = true;
    return NULL;
}

struct kw_base_download *kw_base_download_start(redisContext *link, int dir_fd, struct kw_segment_file file) {
    struct kw_base_download *download = kw_calloc(1, sizeof(*download));
    download->file = file;
    download->link = link;
    download->dir_fd = dir_fd;
    kw_cli_link_set_timeout(link, SILENCE_MS);
    int error = pthread_create(&download->thread, NULL, run, download);
    KW_ASSERT(error == 0);
    return download;
}

void kw_base_download_free(struct kw_base_download *download, bool keeps_file) {
    if (download == NULL) return;
    (void)shutdown(download->link->fd, SHUT_RDWR);
    pthread_join(download->thread, NULL);
    if (!keeps_file) (void)unlinkat(download->dir_fd, download->file.text, 0);
    redisFree(download->link);
    kw_free(download);
}
