/*
 * The peers file records the incarnation of every node that this node has ever connected with. Its last line is a
 * checksum of the others. It is replaced atomically, like the identity file.
 *
 *   keyway-meta-peers 1
 *   2 0123456789abcdef
 *   check 8c0ffee1
 *
 * Entries never change. If the file is lost, this node trusts each peer on first use again, but the other nodes keep
 * their records.
 */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/crc32.h"
#include "base/error.h"
#include "base/str.h"
#include "raft/store/disk_internal.h"

enum { LINE_MAX_BYTES = 40, FILE_MAX_BYTES = (KW_DISK_KNOWN_PEERS_MAX + 2) * LINE_MAX_BYTES };

static const char head[] = "keyway-meta-peers 1\n";

static void print(struct kw_str *out, const struct kw_disk_peers *peers) {
    kw_str_append_text(out, head);
    for (size_t i = 0; i < peers->count; i++) {
        kw_str_printf(out, "%" PRIu64 " %016" PRIx64 "\n", peers->peer[i].id, peers->peer[i].incarnation);
    }
    kw_str_printf(out, "check %08" PRIx32 "\n", kw_crc32(0, out->data, out->len));
}

static void add(struct kw_disk_peers *peers, uint64_t id, uint64_t incarnation) {
    if (!peers->peer) peers->peer = kw_malloc(KW_DISK_KNOWN_PEERS_MAX * sizeof(*peers->peer));
    peers->peer[peers->count++] = (struct kw_disk_peer){id, incarnation};
}

/* Accepts only the canonical form that this node writes. */
static bool parse(struct kw_disk_peers *out, const struct kw_disk_bytes *bytes) {
    struct kw_str text = {0}, canonical = {0};
    uint64_t id, incarnation;
    kw_str_append(&text, bytes->data, bytes->len);
    const char *at = strchr(text.data, '\n');
    while (at && out->count < KW_DISK_KNOWN_PEERS_MAX &&
           sscanf(at + 1, "%" SCNu64 " %" SCNx64, &id, &incarnation) == 2) {
        add(out, id, incarnation);
        at = strchr(at + 1, '\n');
    }
    print(&canonical, out);
    bool same = canonical.len == bytes->len && memcmp(canonical.data, bytes->data, canonical.len) == 0;
    kw_str_deinit(&text);
    kw_str_deinit(&canonical);
    return same;
}

int kw_disk_peers_read(int dir_fd, struct kw_disk_peers *out, const struct kw_disk_why *why) {
    struct kw_disk_bytes bytes = {0};
    int code = kw_disk_file_read(dir_fd, KW_DISK_FILE_PEERS, FILE_MAX_BYTES, &bytes, why);
    if (code == 0 && !parse(out, &bytes)) {
        code = kw_disk_error_corrupt(why, KW_DISK_FILE_PEERS, 0, "invalid contents or checksum");
    }
    kw_free(bytes.data);
    return code == KW_EUNKNOWN ? 0 : code;
}

uint64_t kw_disk_incarnation(const struct kw_disk *disk) {
    return disk->identity.incarnation;
}

int kw_disk_peer_check(const struct kw_disk *disk, uint64_t id, uint64_t incarnation) {
    const struct kw_disk_peers *peers = &disk->peers;
    for (size_t i = 0; i < peers->count; i++) {
        if (peers->peer[i].id == id) return peers->peer[i].incarnation == incarnation ? 0 : KW_EINVALID;
    }
    return KW_EUNKNOWN;
}

int kw_disk_peer_record(struct kw_disk *disk, uint64_t id, uint64_t incarnation) {
    struct kw_disk_peers *peers = &disk->peers;
    struct kw_str text = {0};
    int code = kw_disk_peer_check(disk, id, incarnation);
    if (code != KW_EUNKNOWN) return code;
    if (peers->count == KW_DISK_KNOWN_PEERS_MAX) {
        kw_log_limited(&peers->failures, KW_LOG_WARNING,
                       "The '%s' file in the data directory is full (%d nodes). Cannot record node %" PRIu64
                       ". Replace this node with one that has a new ID.",
                       KW_DISK_FILE_PEERS, KW_DISK_KNOWN_PEERS_MAX, id);
        return KW_ELIMIT;
    }
    add(peers, id, incarnation);
    print(&text, peers);
    code = kw_disk_file_replace(disk->dir_fd, KW_DISK_FILE_PEERS, text.data, text.len);
    kw_str_deinit(&text);
    if (code == 0) return 0;
    peers->count--;
    kw_log_limited(&peers->failures, KW_LOG_WARNING,
                   "Cannot record node %" PRIu64
                   " in the '%s' file in the data directory: %s. Check the disk and the directory's permissions.",
                   id, KW_DISK_FILE_PEERS, strerror(errno));
    return code;
}
