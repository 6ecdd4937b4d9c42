/* Reads the kernel's generator with getrandom(). See random.h. */
#include "base/random.h"

#include <errno.h>
#include <sys/random.h>

void kw_random_bytes(void *out, size_t len) {
    for (size_t done = 0; done < len;) {
        ssize_t got = getrandom((char *)out + done, len - done, 0);
        KW_ASSERT(got > 0 || errno == EINTR);
        if (got > 0) done += (size_t)got;
    }
}

uint64_t kw_random_u64(void) {
    uint64_t value = 0;
    kw_random_bytes(&value, sizeof(value));
    return value;
}

void kw_random_hex(char *out, size_t size) {
    KW_ASSERT(size > 0);
    kw_random_bytes(out, size - 1);
    for (size_t i = 0; i < size - 1; i++) out[i] = "0123456789abcdef"[out[i] & 15];
    out[size - 1] = '\0';
}
