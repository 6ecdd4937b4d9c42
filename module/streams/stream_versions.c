/* Counts the keyspace events of the keys with each hash. A node without strict readers does not subscribe to them. */
#include "module/streams/stream_versions.h"

#include "module/server/argument.h"
#include "module/server/context.h"

enum { CELLS = 16384 };

static uint32_t changes[CELLS];
static uint64_t epoch; /* random, or 0 until the next call */

/* A transaction suspends the expiration of the streams that it locks, and a read can create its consumer. */
static bool is_harmless(const char *event) {
    return strcmp(event, "expire") == 0 || strcmp(event, "persist") == 0 || strcmp(event, "xgroup-createconsumer") == 0;
}

static int on_key_event(rm_context *context KW_UNUSED, int type KW_UNUSED, const char *event, rm_string *key) {
    if (!is_harmless(event)) changes[kw_text_hash(kw_text_of(key)) % CELLS]++;
    return RM_OK;
}

bool kw_stream_versions_start(void) {
    static bool is_subscribed;
    int types = RM_ON_GENERIC | RM_ON_STREAM | RM_ON_EXPIRED | RM_ON_EVICTED;
    if (!is_subscribed) is_subscribed = rm.SubscribeToKeyspaceEvents(kw_context, types, on_key_event) == RM_OK;
    return is_subscribed;
}

uint64_t kw_stream_versions_get(struct kw_text key) {
    if (!epoch) rm.GetRandomBytes((unsigned char *)&epoch, sizeof(epoch));
    return epoch + changes[kw_text_hash(key) % CELLS];
}

void kw_stream_versions_reset(void) {
    epoch = 0;
}
