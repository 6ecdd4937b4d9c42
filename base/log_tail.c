/* A ring buffer of bytes. Once it has wrapped, it starts in the middle of a line. */
#include "base/log_tail.h"

#include <pthread.h>
#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"

enum { RING_BYTES = 256 * 1024 };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static char ring[RING_BYTES];
static uint64_t total_bytes;

void kw_log_tail_add(const char *line, size_t len) {
    pthread_mutex_lock(&lock);
    for (size_t i = 0; i < len; i++) ring[total_bytes++ % RING_BYTES] = line[i];
    pthread_mutex_unlock(&lock);
}

void kw_log_tail_reply(struct kw_str *out, int resp) {
    char *copy = kw_malloc(RING_BYTES); /* outside the lock, because a failed allocation is logged */
    pthread_mutex_lock(&lock);
    size_t newer = total_bytes % RING_BYTES;
    size_t older = total_bytes >= RING_BYTES ? RING_BYTES - newer : 0;
    memcpy(copy, ring + newer, older);
    memcpy(copy + older, ring, newer);
    pthread_mutex_unlock(&lock);

    struct kw_arg lines = {copy, older + newer};
    if (older > 0) (void)kw_arg_cut(&lines, '\n');
    kw_str_resp_verbatim(out, resp, lines.data, lines.len);
    kw_free(copy);
}
