/*
 * The identity file records which node owns the data directory. Its last line is a checksum of the others. It is
 * replaced atomically: write, fsync, rename, then fsync the directory.
 *
 *   keyway-meta 1
 *   id 3
 *   cluster main
 *   begun yes
 *   retired no
 *   incarnation 0123456789abcdef
 *   check 8c0ffee1
 */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32.h"
#include "base/error.h"
#include "base/file.h"
#include "raft/store/disk_internal.h"

enum { FORMAT_VERSION = 1, TEXT_MAX = 512 };

static const char *yes_no(bool value) {
    return value ? "yes" : "no";
}

static size_t print(char out[TEXT_MAX], const struct kw_disk_identity *identity) {
    snprintf(out, TEXT_MAX,
             "keyway-meta %d\nid %" PRIu64 "\ncluster %s\nbegun %s\nretired %s\nincarnation %016" PRIx64 "\n",
             FORMAT_VERSION, identity->id, identity->cluster, yes_no(identity->begun), yes_no(identity->retired),
             identity->incarnation);
    size_t len = strlen(out);
    snprintf(out + len, TEXT_MAX - len, "check %08" PRIx32 "\n", kw_crc32(0, out, len));
    return strlen(out);
}

/* Consumes the line "NAME VALUE" at `*at` and returns VALUE, terminated in place. Returns NULL for another line. */
static char *read_field(char **at, const char *name) {
    size_t len = strlen(name);
    char *end = strchr(*at, '\n');
    if (!end || strncmp(*at, name, len) != 0 || (*at)[len] != ' ') return NULL;
    char *value = *at + len + 1;
    *end = '\0';
    *at = end + 1;
    return value;
}

static bool read_flag(char **at, const char *name, bool *out) {
    const char *value = read_field(at, name);
    *out = value && strcmp(value, "yes") == 0;
    return value && (*out || strcmp(value, "no") == 0);
}

/* Accepts only the canonical form: the parsed values are formatted again and compared with the input. */
static bool parse(const char *text, size_t len, struct kw_disk_identity *out) {
    char copy[TEXT_MAX + 1], canonical[TEXT_MAX];
    memcpy(copy, text, len);
    copy[len] = '\0';
    char *at = copy;
    if (!read_field(&at, "keyway-meta")) return false;
    const char *id = read_field(&at, "id");
    const char *cluster = read_field(&at, "cluster");
    if (!id || !cluster || strlen(cluster) > KW_DISK_CLUSTER_MAX) return false;
    if (!read_flag(&at, "begun", &out->begun) || !read_flag(&at, "retired", &out->retired)) return false;
    const char *incarnation = read_field(&at, "incarnation");
    if (!incarnation) return false;
    out->id = strtoull(id, NULL, 10);
    out->incarnation = strtoull(incarnation, NULL, 16);
    snprintf(out->cluster, sizeof(out->cluster), "%s", cluster);
    return print(canonical, out) == len && memcmp(canonical, text, len) == 0;
}

static bool other_version(const char *text, size_t len, unsigned *version) {
    char head[32];
    snprintf(head, sizeof(head), "%.*s", (int)(len < sizeof(head) ? len : sizeof(head) - 1), text);
    return sscanf(head, "keyway-meta %u", version) == 1 && *version != FORMAT_VERSION;
}

int kw_disk_identity_read(int dir_fd, struct kw_disk_identity *out, const struct kw_disk_why *why) {
    char text[TEXT_MAX + 1];
    unsigned version;
    ssize_t got = kw_file_read_text(dir_fd, KW_DISK_FILE_IDENTITY, text, sizeof(text));
    if (got < 0 && errno == ENOENT) return KW_EUNKNOWN;
    if (got < 0) return kw_disk_error_io(why, "read", KW_DISK_FILE_IDENTITY);
    if (parse(text, (size_t)got, out)) return 0;
    if (other_version(text, (size_t)got, &version)) {
        return kw_disk_error(
            why, KW_EINVALID,
            "File %s/%s has format %u, but this version supports format %d. Run the version that wrote it.", why->dir,
            KW_DISK_FILE_IDENTITY, version, FORMAT_VERSION);
    }
    return kw_disk_error_corrupt(why, KW_DISK_FILE_IDENTITY, 0, "invalid contents or checksum");
}

int kw_disk_file_replace(int dir_fd, const char *name, const char *text, size_t len) {
    return kw_file_replace(dir_fd, name, text, len, &(struct kw_file_options){.suffix = ".new", .mode = 0600});
}

int kw_disk_identity_write(int dir_fd, const struct kw_disk_identity *identity) {
    char text[TEXT_MAX];
    size_t len = print(text, identity);
    return kw_disk_file_replace(dir_fd, KW_DISK_FILE_IDENTITY, text, len);
}
