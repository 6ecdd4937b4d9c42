/*
 * The file is read once for each node ID, which CLUSTER RESET can change, and is rewritten in place. Without it, every
 * interrupted attempt counts as a failure.
 */
#include "module/txn/node/attempt_file.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "module/lib/assert.h"
#include "module/server/api.h"
#include "module/server/node_table.h"

static struct kw_attempt_record saved;
static char file_name[sizeof("keyway-.attempt") + RM_NODE_ID_LEN]; /* empty until the file has been read */
static char node_id[RM_NODE_ID_LEN + 1];                           /* the ID in `file_name` */

struct kw_attempt_record kw_attempt_file_load(void) {
    if (file_name[0] && strcmp(node_id, kw_node_table_own_id()) == 0) return saved;

    if (file_name[0]) (void)unlink(file_name);
    snprintf(node_id, sizeof(node_id), "%s", kw_node_table_own_id());
    saved = (struct kw_attempt_record){0};
    snprintf(file_name, sizeof(file_name), "keyway-%s.attempt", node_id);
    int fd = open(file_name, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return saved;
    if (read(fd, &saved, sizeof(saved)) != sizeof(saved)) saved = (struct kw_attempt_record){0};
    close(fd);
    return saved;
}

void kw_attempt_file_save(struct kw_attempt_record record, bool must_sync) {
    KW_MODULE_ASSERT(record.primary_since_ms > 0);
    bool is_new_term = record.primary_since_ms != kw_attempt_file_load().primary_since_ms;
    bool syncs = must_sync || is_new_term;
    saved = record;
    int fd = open(file_name, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    if (fd < 0 || write(fd, &saved, sizeof(saved)) != sizeof(saved) || (syncs && fsync(fd) != 0)) {
        rm.Log(kw_context, "warning",
               "Cannot write %s: %s. A crash could now park a harmless transaction. Check the disk.", file_name,
               strerror(errno));
        (void)unlink(file_name); /* an outdated record would excuse the step that is about to start */
    }
    if (fd >= 0) close(fd);
}
