/*
 * Remembers the node's last rejection at the start of each connection's bundle. The members name their connection,
 * because Redis 7.0 does not tell the filter. A needless rejection is safe: the proxy sends the command again, alone.
 */
#include "module/filter/bundle.h"

#include <errno.h>

#include "module/lib/key.h"
#include "module/server/call.h"
#include "module/server/context.h"
#include "module/server/stable_slots.h"
#include "module/txn/node/rejection.h"

enum { MAX_BUNDLES = 1024 };

/* Indexed by the client ID. If another connection takes an entry, the rest of its bundle is rejected. */
static struct bundle {
    uint64_t client_id;
    uint64_t last_rejection;
} bundles[MAX_BUNDLES];

int kw_filter_bundle_command(rm_context *context, rm_string **argv KW_UNUSED, int argc) {
    if (argc != 1) return rm.WrongArity(context);
    uint64_t client_id = rm.GetClientId(context);
    bundles[client_id % MAX_BUNDLES] = (struct bundle){client_id, kw_rejection_last(KW_NO_SLOT)};
    return rm.ReplyWithLongLong(context, (long long)client_id);
}

/* The server refuses a command on a missing key unless it has the entire slot. */
static bool may_redirect(int slot) {
    kw_stable_slots_expire();
    if (kw_stable_slots_contain(slot)) return false;

    struct kw_arena arena = {0};
    struct kw_text missing = kw_key_internal_name(&arena, slot, "tmp:0", KW_TEXT(""));
    kw_server_call_is_running = true;
    rm_reply *reply = rm.Call(kw_context, "MEMORY", "cb", "USAGE", missing.data, missing.len);
    bool is_cluster_down = !reply && errno == ENETDOWN; /* the server rejects every member, with a better error */
    kw_server_call_is_running = false;
    kw_arena_deinit(&arena);
    return !kw_server_call_succeeded(reply, NULL) && !is_cluster_down;
}

/*
 * Each member checks the slot for itself. A migration can start between two reads of the connection, and the filter
 * does not see when Valkey runs a deferred SETSLOT.
 */
bool kw_filter_bundle_admits(uint64_t client_id, int slot) {
    const struct bundle *bundle = &bundles[client_id % MAX_BUNDLES];
    if (bundle->client_id != client_id || kw_rejection_last(slot) > bundle->last_rejection) return false;
    /* A pause would postpone the member. It would not be filtered again, although its slot may migrate by then. */
    if (rm.AvoidReplicaTraffic()) return false;
    return !kw_context_is_busy() && !may_redirect(slot);
}
