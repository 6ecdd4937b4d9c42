/*
 * Budgets file descriptors: one per client, plus a reserve for backend connections, files and the log. Clients must
 * never use the reserve, or the process would accept clients that it cannot serve.
 */
#pragma once

#include "base/base.h"

struct kw_descriptors {
    long long clients; /* client limit; between 1 and the requested number */
    int end;           /* client descriptors from this number up would use the reserve */
    int links_end;     /* likewise for dedicated backend connections, which may use half of the reserve */
};

/*
 * Raises the descriptor limit to fit `wanted` clients and the reserve, and returns the resulting budget. It requests
 * two descriptors per client, because some clients hold a dedicated backend connection. The reserve is capped at half
 * of the limit. Main thread only.
 */
struct kw_descriptors kw_descriptors_request(long long wanted, long long reserve);

/* Like kw_descriptors_request, but logs a warning if fewer than `wanted` clients fit. */
struct kw_descriptors kw_descriptors_fit(long long wanted, long long reserve);

/* Returns the lowest free descriptor number, which the kernel will assign next. `any` is any open descriptor. */
int kw_descriptors_next(int any);

/*
 * Returns a close-on-exec copy of a descriptor, or -1 if none is free. Close it with kw_descriptors_close_copy(), which
 * tests/tools/tsan.supp names, unless you pass it on. Thread-safe.
 */
int kw_descriptors_copy(int fd);
void kw_descriptors_close_copy(int copy);

/* Validates CONFIG SET maxclients. Returns 0, or KW_ELIMIT with Redis's error message in `why`. */
int kw_descriptors_check(long long wanted, long long reserve, char *why, size_t why_size);
