/* The file is a copy of one struct, with a version and a checksum. It is rewritten in place. */
#include "module/lease/lease_file.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "module/server/api.h"
#include "module/server/node_table.h"
#include "module/server/settings.h"

enum { FILE_VERSION = 3 };

static struct kw_lease_record saved;
const struct kw_lease_record *const kw_lease_file = &saved;
static char file_name[KW_SETTING_SIZE + sizeof("keyway-.lease") + RM_NODE_ID_LEN];
static bool enabled, has_file;
static bool write_failed; /* the file is out of date */

/* FNV-1a on words, because this runs for each confirmed write. The shift lets the high bits affect the low ones. */
static uint64_t checksum(void) {
    _Static_assert(sizeof(saved) % sizeof(uint64_t) == 0, "the file consists of words");
    uint64_t sum = 0xcbf29ce484222325, word;
    for (size_t at = sizeof(saved.version) + sizeof(saved.checksum); at < sizeof(saved); at += sizeof(word)) {
        memcpy(&word, (const char *)&saved + at, sizeof(word));
        sum = (sum ^ word) * 0x100000001b3;
        sum ^= sum >> 32;
    }
    return sum;
}

/* The file is opened each time, because a descriptor would keep writing to a file that has been deleted or replaced. */
static bool write_file(bool durably) {
    durably |= write_failed; /* the write that failed may have been a durable one */
    saved.version = FILE_VERSION;
    saved.checksum = checksum();
    int fd = open(file_name, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    bool written = fd >= 0 && write(fd, &saved, sizeof(saved)) == sizeof(saved) && (!durably || fsync(fd) == 0);
    if (!written && !write_failed) rm.Log(kw_context, "warning", "Cannot write %s: %s.", file_name, strerror(errno));
    write_failed = !written;
    if (fd >= 0) close(fd);
    has_file |= written;
    return written;
}

/* The file of a disabled lease stays until the dropped slots are back. */
static bool update_file(void) {
    if (enabled || !kw_slot_set_is_empty(&saved.dropped)) return write_file(!has_file);
    has_file = unlink(file_name) != 0 && errno != ENOENT;
    return !has_file;
}

/* A file that cannot be used still counts. Its epoch is then unknown, and the append-only file may be outdated. */
bool kw_lease_file_load(void) {
    static char node_table_path[KW_SETTING_SIZE];
    if (!node_table_path[0]) (void)kw_server_settings_get("cluster-config-file", node_table_path);
    const char *slash = strrchr(node_table_path, '/');
    snprintf(file_name, sizeof(file_name), "%.*skeyway-%s.lease", slash ? (int)(slash + 1 - node_table_path) : 0,
             node_table_path, kw_node_table_own_id());
    int fd = open(file_name, O_RDONLY | O_CLOEXEC);
    enabled = has_file = fd >= 0 || errno != ENOENT;
    if (fd < 0 || read(fd, &saved, sizeof(saved)) != sizeof(saved) || saved.version != FILE_VERSION ||
        saved.checksum != checksum()) {
        if (has_file)
            rm.Log(kw_context, "warning",
                   "%s is unreadable, damaged or from another version. Assuming that this node's data is outdated.",
                   file_name);
        memset(&saved, 0, sizeof(saved));
        saved.aof.is_outdated = has_file;
    }
    if (fd >= 0) close(fd);
    if (kw_node_table_primary_id()[0]) saved.dropped = (struct kw_slot_set){0};
    return enabled;
}

/* An old epoch in the file only makes a restarted node drop its slots sooner. */
bool kw_lease_file_enable(uint64_t epoch) {
    bool current = enabled && has_file && epoch == saved.epoch;
    saved.epoch = epoch;
    if (!current) (void)write_file(!has_file);
    return enabled = has_file;
}

static bool names_this_node(const struct kw_lease_order *order) {
    return strcmp(order->primary.bytes, kw_node_table_own_id()) == 0;
}

/*
 * Two orders must survive a power failure, and are synced:
 *
 * - The first one. A node without any ignores those of its peers, and copies any node that claims its slots. The leader
 *   would take that for a manual failover.
 * - That of the node's promotion. If a stale claim demotes it, it would obey its predecessor again. The leader would
 *   conclude that it has stepped down, and return the shard to the older copy.
 */
void kw_lease_file_save_order(const struct kw_lease_order *order) {
    if (order->term == saved.order.term) return;
    bool is_first = saved.order.term == 0;
    bool promotes = names_this_node(order) && !names_this_node(&saved.order);
    saved.order = *order;
    if (has_file) (void)write_file(is_first || promotes);
}

void kw_lease_file_save_aof(struct kw_aof_record record) {
    bool durably = record.is_outdated != saved.aof.is_outdated || record.is_final != saved.aof.is_final;
    if (memcmp(&saved.aof, &record, sizeof(record)) == 0) return;
    saved.aof = record;
    if (has_file) (void)write_file(durably);
}

void kw_lease_file_retry(void) {
    if (kw_lease_file_is_unsaved()) (void)write_file(false);
}

bool kw_lease_file_is_unsaved(void) {
    return has_file && write_failed;
}

void kw_lease_file_save_diverged(bool is_diverged) {
    saved.is_diverged = is_diverged;
    if (has_file) (void)write_file(is_diverged);
}

bool kw_lease_file_disable(void) {
    enabled = false;
    return update_file();
}

void kw_lease_file_forget(void) {
    saved.dropped = (struct kw_slot_set){0};
    (void)kw_lease_file_disable();
}

void kw_lease_file_forget_epoch(void) {
    saved.epoch = 0;
    if (has_file) (void)write_file(false);
}

void kw_lease_file_add_dropped(const struct kw_slot_set *slots) {
    kw_slot_set_add_all(&saved.dropped, slots);
    (void)write_file(true);
}

void kw_lease_file_clear_dropped(void) {
    saved.dropped = (struct kw_slot_set){0};
    (void)update_file();
}
