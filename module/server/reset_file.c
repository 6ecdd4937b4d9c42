/* The file holds one random number. It is next to the data files, and exists only on a node that has been reset. */
#include "module/server/reset_file.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "module/server/node_table.h"

static int open_file(int flags) {
    char name[sizeof("keyway-.reset") + RM_NODE_ID_LEN];
    snprintf(name, sizeof(name), "keyway-%s.reset", kw_node_table_own_id());
    return open(name, flags | O_CLOEXEC, 0644);
}

uint64_t kw_reset_file_read(void) {
    uint64_t id = 0;
    int fd = open_file(O_RDONLY);
    if (fd < 0) return 0;
    bool is_complete = read(fd, &id, sizeof(id)) == sizeof(id);
    close(fd);
    return is_complete ? id : 0;
}

static bool sync_directory(void) {
    int fd = open(".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) return false;
    bool is_synced = fsync(fd) == 0;
    close(fd);
    return is_synced;
}

void kw_reset_file_write(void) {
    uint64_t id;
    rm.GetRandomBytes((unsigned char *)&id, sizeof(id));
    id |= 1;

    int fd = open_file(O_WRONLY | O_CREAT);
    bool is_written = fd >= 0 && write(fd, &id, sizeof(id)) == sizeof(id);
    if (!is_written || fsync(fd) != 0 || !sync_directory()) {
        rm.Log(kw_context, "warning",
               "Cannot record the reset: %s. A restart could bring back the key families of the former cluster. Run "
               "CLUSTER RESET HARD.",
               strerror(errno));
    }
    if (fd >= 0) close(fd);
}
