/*
 * A ring of the latest key creations, each with a hash of the name and a time. A proxy that has lost the watch of a
 * missing key uses it to prove that no client has created the key since (proxy/upstream/creation_check.h).
 *
 * Every inaccuracy makes a creation look more recent, which can only make EXEC return nil:
 *
 * - A replica logs a creation when it applies it, which is later than on its primary.
 * - Two names can have the same hash.
 * - Any key may have been created just before the log begins.
 */
#include "module/keyspace/creation_log.h"

#include <stdlib.h>

#include "base/family_patterns.h"
#include "base/hash.h"
#include "module/lease/fence.h"
#include "module/server/argument.h"
#include "module/server/clock.h"
#include "module/server/context.h"

/* Five seconds at 100,000 new keys per second, which is longer than a failover. A full ring takes 6 MB. */
enum { CAPACITY = 1 << 19 };

static struct {
    unsigned hashes[CAPACITY];
    uint64_t times_us[CAPACITY];
    uint64_t count;    /* of all creations since the log started; number n is at n % CAPACITY */
    uint64_t start_us; /* the ring has every creation after this time */
} ring;

/* FNV-1a of the name without the prefix or the braces that a key family adds, so a family change keeps the hash. */
static unsigned hash_name(const rm_string *key) {
    struct kw_text stored = kw_text_of(key);
    struct kw_arg name = kw_family_patterns_strip_learned((struct kw_arg){stored.data, stored.len});
    unsigned hash = KW_FNV1A_INIT;
    for (size_t i = 0; i < name.len; i++) {
        unsigned char byte = (unsigned char)name.data[i];
        if (byte != '{' && byte != '}') hash = kw_fnv1a_step(hash, byte);
    }
    return hash;
}

void kw_creation_log_add(const rm_string *key) {
    size_t at = ring.count % CAPACITY;
    if (ring.count >= CAPACITY) ring.start_us = ring.times_us[at];
    ring.hashes[at] = hash_name(key);
    ring.times_us[at] = kw_server_clock_us();
    ring.count++;
}

void kw_creation_log_restart(void) {
    ring.count = 0;
    ring.start_us = kw_server_clock_us();
}

/* Returns the latest time at which one of the sorted hashes may have been created. Searches back to `from_us`. */
static uint64_t find_latest_us(const unsigned *hashes, size_t count, uint64_t from_us) {
    uint64_t kept = ring.count < CAPACITY ? ring.count : CAPACITY;
    for (uint64_t back = 1; back <= kept; back++) {
        size_t at = (ring.count - back) % CAPACITY;
        if (ring.times_us[at] < from_us) break;
        if (bsearch(&ring.hashes[at], hashes, count, sizeof(*hashes), kw_compare_unsigned)) return ring.times_us[at];
    }
    return ring.start_us > from_us ? ring.start_us : from_us;
}

int kw_creation_log_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 3) return rm.WrongArity(context);
    uint64_t max_us, now_us = kw_server_clock_us();
    if (!kw_string_to_number(argv[1], now_us, &max_us)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (kw_context_is_replica() || kw_fence_is_rejecting)
        return rm.ReplyWithError(context, "TRYAGAIN this node may lack the latest writes of its shard");

    size_t count = (size_t)argc - 2;
    unsigned *hashes = rm.Alloc(count * sizeof(*hashes));
    for (size_t i = 0; i < count; i++) hashes[i] = hash_name(argv[2 + i]);
    qsort(hashes, count, sizeof(*hashes), kw_compare_unsigned);
    uint64_t latest_us = find_latest_us(hashes, count, now_us - max_us);
    rm.Free(hashes);
    return rm.ReplyWithLongLong(context, (long long)(now_us - latest_us));
}
