/* The file is a copy of one struct, with a version and a checksum. It is rewritten in place. */
#include "module/lease/lease_file.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/hash.h"
#include "module/server/api.h"
#include "module/server/node_table.h"
#include "module/server/settings.h"

enum { FILE_VERSION = 3 };

static struct kw_lease_record saved;
const struct kw_lease_record *const kw_lease_file = &saved;
static char file_name[KW_SETTING_SIZE + sizeof("keyway-.lease") + RM_NODE_ID_LEN];
static bool enabled, has_file;
static bool write_failed; /* the file is out of date */
static int kept_fd = -1;  /* see write_file() */

/* FNV-1a on words, because this runs for each confirmed write. The shift lets the high bits affect the low ones. */
static uint64_t checksum(void) {
    static_assert(sizeof(saved) % sizeof(uint64_t) == 0, "the file consists of words");
    uint64_t sum = KW_FNV1A64_INIT, word;
    for (size_t at = sizeof(saved.version) + sizeof(saved.checksum); at < sizeof(saved); at += sizeof(word)) {
        memcpy(&word, (const char *)&saved + at, sizeof(word));
        sum = kw_fnv1a64_step(sum, word);
        sum ^= sum >> 32;
    }
    return sum;
}

static bool write_record(int fd, bool durably) {
    ssize_t length = pwrite(fd, &saved, sizeof(saved), 0);
    if (length != sizeof(saved)) return false;
    if (!durably) return true;
    return fsync(fd) == 0;
}

static void close_file(void) {
    if (kept_fd >= 0) close(kept_fd);
    kept_fd = -1;
}

/*
 * Each confirmation writes the file, and opening it would cost more than the write. But a descriptor keeps writing to a
 * file that has been deleted or replaced. It is therefore closed periodically, and before a write that must be durable.
 */
static bool write_file(bool durably) {
    if (write_failed) durably = true; /* the write that failed may have been a durable one */
    saved.version = FILE_VERSION;
    saved.checksum = checksum();

    if (durably) close_file();
    if (kept_fd < 0) kept_fd = open(file_name, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    bool written = kept_fd >= 0 && write_record(kept_fd, durably);

    bool is_first_failure = !written && !write_failed;
    if (is_first_failure) rm.Log(kw_context, "warning", "Cannot write %s: %s.", file_name, strerror(errno));

    write_failed = !written;
    if (written) has_file = true;
    return written;
}

/* The file of a disabled lease stays until the dropped slots are back. */
static bool update_file(void) {
    bool is_needed = enabled || !kw_slot_set_is_empty(&saved.dropped);
    if (is_needed) return write_file(!has_file);

    close_file();
    int result = unlink(file_name);
    bool is_gone = result == 0 || errno == ENOENT;
    has_file = !is_gone;
    return is_gone;
}

static void set_file_name(void) {
    static char node_table_path[KW_SETTING_SIZE];
    if (!node_table_path[0]) (void)kw_server_settings_get("cluster-config-file", node_table_path);

    const char *slash = strrchr(node_table_path, '/');
    int directory_length = slash ? (int)(slash + 1 - node_table_path) : 0;
    snprintf(file_name, sizeof(file_name), "%.*skeyway-%s.lease", directory_length, node_table_path,
             kw_node_table_own_id());
}

enum read_result { READ_OK, READ_NO_FILE, READ_UNUSABLE };

static enum read_result read_file(void) {
    int fd = open(file_name, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return errno == ENOENT ? READ_NO_FILE : READ_UNUSABLE;

    ssize_t length = read(fd, &saved, sizeof(saved));
    close(fd);

    if (length != sizeof(saved)) return READ_UNUSABLE;
    if (saved.version != FILE_VERSION) return READ_UNUSABLE;
    if (saved.checksum != checksum()) return READ_UNUSABLE;
    return READ_OK;
}

/*
 * A file that cannot be used still enables the lease, or a replaced primary would serve after its restart. The epoch is
 * then unknown, and the append-only file may be outdated.
 */
bool kw_lease_file_load(void) {
    close_file();
    set_file_name();
    enum read_result result = read_file();
    has_file = result != READ_NO_FILE;
    enabled = has_file;

    if (result != READ_OK) memset(&saved, 0, sizeof(saved));
    if (result == READ_UNUSABLE) {
        rm.Log(kw_context, "warning",
               "%s is unreadable, damaged or from another version. Assuming that this node's data is outdated.",
               file_name);
        saved.aof.is_outdated = true;
    }

    bool is_replica = kw_node_table_primary_id()[0] != '\0';
    if (is_replica) saved.dropped = (struct kw_slot_set){0};
    return enabled;
}

/* It suffices that the file exists. An old epoch in it only makes a restarted node drop its slots sooner. */
bool kw_lease_file_enable(uint64_t epoch) {
    bool was_enabled = enabled && has_file;
    if (was_enabled && epoch == saved.epoch) return true;

    saved.epoch = epoch;
    (void)write_file(!has_file);
    enabled = has_file;
    return enabled;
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
    close_file();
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
