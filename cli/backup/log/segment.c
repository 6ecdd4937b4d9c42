/* A record starts with a frame of fixed size. Its checksum covers the lengths too, so no damaged length is used. */
#include "cli/backup/log/segment.h"

#include <dirent.h>
#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>
#include <xxhash.h>
#include <zstd.h>

#include "base/alloc.h"

#define STREAM_PREFIX "stream-"

enum { HEAD_BYTES_MAX = 16 << 20, BODY_BYTES_MAX = 1 << 30, COMPRESSION_LEVEL = 1 };

/* Little-endian. The checksums are XXH3. */
struct [[gnu::packed]] frame {
    uint64_t checksum; /* of the rest of the frame, and the head */
    uint64_t body_checksum;
    uint32_t head_bytes, stored_bytes, plain_bytes;
};

/* ---- Names */

struct kw_segment_file kw_segment_file(struct kw_segment_name name) {
    struct kw_segment_file file;
    (void)snprintf(file.text, sizeof(file.text), STREAM_PREFIX "%s-%010" PRId64 ".%s", name.log, name.number,
                   name.is_open ? "open" : "seg");
    return file;
}

struct kw_segment_file kw_segment_base_file(struct kw_segment_name name, const char *shard, uint32_t attempt) {
    struct kw_segment_file file;
    (void)snprintf(file.text, sizeof(file.text), KW_SEGMENT_BASE_PREFIX "%s-%010" PRId64 "-%.10s-%08x.rdb.zst",
                   name.log, name.number, shard, attempt);
    return file;
}

/* Parses "PREFIX" "LOG-NUMBER", and returns the rest, or NULL. */
static const char *parse_name(const char *file, const char *prefix, struct kw_segment_name *name) {
    enum { ID_LEN = KW_SEGMENT_LOG_ID_SIZE - 1, DIGITS = 10 };
    if (!kw_starts_with(file, strlen(file), prefix)) return NULL;
    const char *id = file + strlen(prefix);
    if (strspn(id, "0123456789abcdef") != ID_LEN || id[ID_LEN] != '-') return NULL;
    const char *digits = id + ID_LEN + 1;
    if (strspn(digits, "0123456789") != DIGITS) return NULL;
    *name = (struct kw_segment_name){.number = (int64_t)kw_arg_digits(digits, digits + DIGITS)};
    memcpy(name->log, id, ID_LEN);
    return name->number > 0 ? digits + DIGITS : NULL;
}

int64_t kw_segment_of_base(const char *log, const char *file) {
    struct kw_segment_name name;
    bool is_base = parse_name(file, KW_SEGMENT_BASE_PREFIX, &name) != NULL && strchr(file, '/') == NULL;
    return is_base && strcmp(name.log, log) == 0 ? name.number : 0;
}

bool kw_segment_visit_files(int dir_fd, void (*visit)(void *ctx, const char *file), void *ctx) {
    int fd = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *directory = fd >= 0 ? fdopendir(fd) : NULL;
    if (directory == NULL) {
        if (fd >= 0) (void)close(fd);
        return false;
    }
    for (const struct dirent *entry; (errno = 0, entry = readdir(directory)) != NULL;) {
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0) visit(ctx, entry->d_name);
    }
    int error = errno;
    (void)closedir(directory);
    errno = error;
    return error == 0;
}

static void add_name(void *ctx, const char *file) {
    struct kw_segment_list *list = ctx;
    struct kw_segment_name name;
    const char *suffix = parse_name(file, STREAM_PREFIX, &name);
    if (suffix == NULL || (strcmp(suffix, ".seg") != 0 && strcmp(suffix, ".open") != 0)) return;
    name.is_open = strcmp(suffix, ".open") == 0;
    bool is_full = (list->count & (list->count - 1)) == 0;
    if (is_full) list->at = kw_realloc(list->at, (2 * list->count + 1) * sizeof(name));
    list->at[list->count++] = name;
}

static int compare_names(const void *left, const void *right) {
    const struct kw_segment_name *a = left, *b = right;
    int order = strcmp(a->log, b->log);
    if (order != 0) return order;
    if (a->number != b->number) return a->number < b->number ? -1 : 1;
    return a->is_open - b->is_open;
}

bool kw_segment_list(int dir_fd, struct kw_segment_list *list) {
    *list = (struct kw_segment_list){0};
    if (!kw_segment_visit_files(dir_fd, add_name, list)) return false;
    if (list->count == 0) return true;
    qsort(list->at, list->count, sizeof(*list->at), compare_names);
    size_t kept = 1;
    for (size_t i = 1; i < list->count; i++) {
        const struct kw_segment_name *last = &list->at[kept - 1], *next = &list->at[i];
        if (last->number != next->number || strcmp(last->log, next->log) != 0) list->at[kept++] = *next;
    }
    list->count = kept;
    return true;
}

/* ---- Records */

static uint64_t checksum_of(const char *record, size_t head_bytes) {
    return XXH3_64bits(record + sizeof(uint64_t), sizeof(struct frame) - sizeof(uint64_t) + head_bytes);
}

void kw_segment_encode(struct kw_str *out, const json_t *head, struct kw_arg body) {
    KW_ASSERT(body.len <= BODY_BYTES_MAX);
    size_t start = out->len, stored_bytes = 0;
    kw_str_append(out, &(struct frame){0}, sizeof(struct frame));
    kw_json_append(out, json_incref((json_t *)head));
    size_t head_bytes = out->len - start - sizeof(struct frame);
    KW_ASSERT(head_bytes <= HEAD_BYTES_MAX);

    if (body.len > 0) {
        size_t bound = ZSTD_compressBound(body.len);
        char *stored = kw_malloc(bound);
        stored_bytes = ZSTD_compress(stored, bound, body.data, body.len, COMPRESSION_LEVEL);
        KW_ASSERT(!ZSTD_isError(stored_bytes));
        kw_str_append(out, stored, stored_bytes);
        kw_free(stored);
    }
    struct frame frame = {.body_checksum = htole64(XXH3_64bits(out->data + out->len - stored_bytes, stored_bytes)),
                          .head_bytes = htole32((uint32_t)head_bytes),
                          .stored_bytes = htole32((uint32_t)stored_bytes),
                          .plain_bytes = htole32((uint32_t)body.len)};
    memcpy(out->data + start, &frame, sizeof(frame));
    frame.checksum = htole64(checksum_of(out->data + start, head_bytes));
    memcpy(out->data + start, &frame, sizeof(frame));
}

void kw_segment_open(struct kw_segment_reader *reader, int dir_fd, struct kw_segment_name name) {
    struct stat info = {0};
    /* O_NONBLOCK keeps a FIFO with that name from blocking the command. */
    const int flags = O_RDONLY | O_CLOEXEC | O_NONBLOCK;
    *reader = (struct kw_segment_reader){.fd = openat(dir_fd, kw_segment_file(name).text, flags)};
    if (reader->fd < 0 && errno == ENOENT && name.is_open) {
        name.is_open = false;
        reader->fd = openat(dir_fd, kw_segment_file(name).text, flags);
    }
    if (reader->fd < 0 || fstat(reader->fd, &info) != 0) reader->error = errno;
    reader->size = (uint64_t)info.st_size;
}

void kw_segment_close(struct kw_segment_reader *reader) {
    if (reader->fd >= 0) (void)close(reader->fd);
    json_decref(reader->head);
}

static bool read_at(struct kw_segment_reader *reader, void *out, size_t len, uint64_t offset) {
    ssize_t got = TEMP_FAILURE_RETRY(pread(reader->fd, out, len, (off_t)offset));
    if (got < 0) reader->error = errno;
    return got == (ssize_t)len;
}

bool kw_segment_next(struct kw_segment_reader *reader) {
    struct frame frame;
    json_decref(reader->head);
    reader->head = NULL;
    uint64_t left = reader->size - reader->offset;
    if (left < sizeof(frame) || !read_at(reader, &frame, sizeof(frame), reader->offset)) return false;
    uint64_t head_bytes = le32toh(frame.head_bytes), total = sizeof(frame) + head_bytes + le32toh(frame.stored_bytes);
    if (head_bytes > HEAD_BYTES_MAX || le32toh(frame.plain_bytes) > BODY_BYTES_MAX || total > left) return false;

    char *record = kw_malloc(sizeof(frame) + head_bytes);
    memcpy(record, &frame, sizeof(frame));
    if (read_at(reader, record + sizeof(frame), head_bytes, reader->offset + sizeof(frame)) &&
        checksum_of(record, head_bytes) == le64toh(frame.checksum))
        reader->head = json_loadb(record + sizeof(frame), head_bytes, 0, NULL);
    kw_free(record);
    if (!json_is_object(reader->head)) return false;

    reader->offset += total;
    reader->stored_bytes = le32toh(frame.stored_bytes);
    reader->plain_bytes = le32toh(frame.plain_bytes);
    reader->body_checksum = le64toh(frame.body_checksum);
    return true;
}

static bool decompress(const char *stored, size_t stored_bytes, size_t plain_bytes, struct kw_str *out) {
    if (ZSTD_getFrameContentSize(stored, stored_bytes) != plain_bytes) return false;
    char *plain = kw_malloc_try(plain_bytes + 1);
    bool good = plain != NULL && ZSTD_decompress(plain, plain_bytes, stored, stored_bytes) == plain_bytes;
    if (good) kw_str_append(out, plain, plain_bytes);
    kw_free(plain);
    return good;
}

bool kw_segment_read_body(struct kw_segment_reader *reader, struct kw_str *out) {
    KW_ASSERT(reader->head != NULL);
    size_t len = reader->stored_bytes;
    if (len == 0) return reader->plain_bytes == 0;
    char *stored = kw_malloc_try(len);
    bool good = stored != NULL && read_at(reader, stored, len, reader->offset - len) &&
                XXH3_64bits(stored, len) == reader->body_checksum &&
                (out == NULL || decompress(stored, len, reader->plain_bytes, out));
    kw_free(stored);
    return good;
}

const char *kw_segment_text(const json_t *head, const char *name) {
    const char *text = json_string_value(json_object_get(head, name));
    return text != NULL ? text : "";
}

/* The sum of two such numbers cannot overflow. */
int64_t kw_segment_number(const json_t *head, const char *name) {
    int64_t number = json_integer_value(json_object_get(head, name));
    return number >= 0 && number < INT64_MAX / 4 ? number : 0;
}

bool kw_segment_is(const json_t *head, const char *type) {
    return strcmp(kw_segment_text(head, "type"), type) == 0;
}
