/*
 * A signature inside the record would not be enough, because a script could write an earlier version back. The seals
 * are a cache in memory. If one is lost, the proxy replaces the record, and verifies the token with the metadata
 * service.
 */
#include "module/proxies/seals.h"

#include <string.h>

#include "module/server/argument.h"
#include "module/server/script_access.h"

enum { BUCKETS = 8192, SEALS_PER_BUCKET = 8, CHECKSUM_BYTES = 20 };

struct seal {
    uint32_t name_hash;
    char checksum[CHECKSUM_BYTES]; /* its first hexadecimal digits; it covers the name */
};

static struct seal buckets[BUCKETS][SEALS_PER_BUCKET]; /* in each, the most recently used is first */

/* Moves the name's seal to the front of its bucket, or else the least recently used one, and returns it. */
static struct seal *find_seal(uint32_t name_hash) {
    struct seal *bucket = buckets[name_hash % BUCKETS];
    size_t index = 0;
    while (index < SEALS_PER_BUCKET - 1 && bucket[index].name_hash != name_hash) index++;
    struct seal found = bucket[index];
    memmove(bucket + 1, bucket, index * sizeof(*bucket));
    bucket[0] = found;
    return bucket;
}

int kw_seals_command(rm_context *context, rm_string **argv, int argc) {
    if (!kw_script_access_admit(context, argc > 1 ? kw_text_of(argv[1]) : KW_TEXT(""))) return RM_OK;
    if (argc != 4) return rm.WrongArity(context);
    struct kw_text checksum = kw_text_of(argv[3]);
    if (checksum.len < CHECKSUM_BYTES) return rm.ReplyWithError(context, "ERR invalid checksum");

    uint32_t name_hash = kw_text_hash(kw_text_of(argv[2]));
    struct seal *seal = find_seal(name_hash);
    if (kw_text_is(kw_text_of(argv[0]), "kw.seal")) {
        seal->name_hash = name_hash;
        memcpy(seal->checksum, checksum.data, CHECKSUM_BYTES);
    }
    return rm.ReplyWithLongLong(context, memcmp(seal->checksum, checksum.data, CHECKSUM_BYTES) == 0);
}
