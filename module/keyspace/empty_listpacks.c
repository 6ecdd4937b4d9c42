/*
 * Redis 8.8.0 can keep a listpack without entries at the start of a stream, and then rejects its own serialization of
 * that stream. RESTORE fails, so the key cannot move to another shard or slot, and its migration never ends. A node
 * that restarts exits while it loads its data, and so does a replica in a full synchronization.
 *
 * This file frees such a listpack as soon as it can have appeared. No entry or ID changes, so nothing is replicated.
 * A replica gets the same event, and frees its own.
 *
 * The search for the first entry slows each trim down. Trims by length are safe, so a node that has seen no other kind
 * skips it.
 */
#include "module/keyspace/empty_listpacks.h"

#include <string.h>

bool kw_empty_listpacks_is_waiting;

void kw_empty_listpacks_note_arguments(rm_command *command) {
    int argc = rm.CommandFilterArgsCount(command);
    for (int i = 2; i < argc; i++)
        if (kw_text_is(kw_argument(command, i), "minid")) kw_empty_listpacks_is_waiting = false;
}

static void free_empty_listpacks(rm_context *context, rm_string *name) {
    const int mode = RM_OPEN_WRITE | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS | RM_OPEN_NO_EXPIRE;
    rm_key *stream = rm.OpenKey(context, name, mode);
    if (rm.StreamIteratorStart(stream, 0, NULL, NULL) == RM_OK) {
        rm_stream_id first = {UINT64_MAX, UINT64_MAX}; /* stays if the stream is empty */
        rm.StreamIteratorNextID(stream, &first, NULL);
        rm.StreamIteratorStop(stream);
        rm.StreamTrimByID(stream, RM_STREAM_TRIM_WHOLE_LISTPACKS, &first);
    }
    rm.CloseKey(stream);
}

static int on_stream_event(rm_context *context, int type KW_UNUSED, const char *event, rm_string *name) {
    if (strcmp(event, "xtrim") != 0) return RM_OK;
    /* The filter does not see the commands of an append-only file. */
    if (!kw_empty_listpacks_is_waiting || rm.GetContextFlags(context) & RM_IS_LOADING)
        free_empty_listpacks(context, name);
    return RM_OK;
}

/* Older releases of Redis, and Valkey, load such a stream, so they do not pay for the events. */
bool kw_empty_listpacks_init(rm_context *context) {
    bool is_redis_8_4_or_later = rm.ClusterCanAccessKeysInSlot != NULL;
    if (!is_redis_8_4_or_later) return true;
    kw_empty_listpacks_is_waiting = true;
    return rm.SubscribeToKeyspaceEvents(context, RM_ON_STREAM, on_stream_event) == RM_OK;
}
