/* Maps the file of --progress. */
#include "bench/load/progress.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include "bench/load/load.h"

struct load_progress *load_progress_map(const char *path) {
    int fd = open(path, O_RDWR | O_CLOEXEC);
    if (fd < 0) load_die("cannot open %s: %m", path);
    if (lseek(fd, 0, SEEK_END) != sizeof(struct load_progress)) {
        load_die("%s must have %zu bytes", path, sizeof(struct load_progress));
    }
    void *mapping = mmap(NULL, sizeof(struct load_progress), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapping == MAP_FAILED) load_die("cannot map %s: %m", path);
    close(fd);
    return mapping;
}
