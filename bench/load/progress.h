/* A shared file through which another process samples a run while it is in progress, and stops it. */
#pragma once

#include <stdint.h>

struct load_progress {
    _Atomic uint64_t requests; /* completed so far */
    _Atomic uint64_t stop;     /* set by the other process; the requests in flight still complete */
};

/* Maps an existing file until the process exits. Exits on failure. */
struct load_progress *load_progress_map(const char *path);
