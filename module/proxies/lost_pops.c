/*
 * There are two proofs:
 *
 *   - The connection was to this process. A client that was still blocked when it closed has not been served.
 *   - The connection was to the primary that this node has replaced. The replication stream does not say who has popped
 *     an element, but it shows when the last one was taken from a key.
 *
 * Forgetting is safe in both, because the proxy then reports an unknown outcome.
 */
#include "module/proxies/lost_pops.h"

#include "module/lease/fence.h"
#include "module/lib/assert.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/last_primary.h"

enum { CLOSED_BUCKETS = 4096, CLOSED_WAYS = 4, KEY_BUCKETS = 16384 };

struct connection {
    uint64_t id, client_id;
};

static rm_dict *by_id, *by_client;                     /* the open connections */
static uint64_t unserved[CLOSED_BUCKETS][CLOSED_WAYS]; /* the IDs of those that closed while blocked, newest first */

/* When this node, as a replica, last applied a pop. */
static struct {
    uint32_t hash;
    uint64_t popped_us; /* from the key with that hash */
    uint64_t others_us; /* from any other key of the bucket */
} keys[KEY_BUCKETS];
static uint64_t followed_since_us; /* `keys` has all pops since then; 0 if the node has not replicated a primary */
static bool is_following;

/* ---- Connections */

static int name_connection(rm_context *context, uint64_t id) {
    uint64_t client_id = rm.GetClientId(context);
    if (rm.DictGetC(by_id, &id, sizeof(id), NULL) || rm.DictGetC(by_client, &client_id, sizeof(client_id), NULL))
        return rm.ReplyWithError(context, "ERR this connection already has an ID, or another one has that ID");
    struct connection *connection = rm.Alloc(sizeof(*connection));
    *connection = (struct connection){id, client_id};
    rm.DictSetC(by_id, &id, sizeof(id), connection);
    rm.DictSetC(by_client, &client_id, sizeof(client_id), connection);
    return rm.ReplyWithSimpleString(context, "OK");
}

void kw_lost_pops_on_disconnect(const rm_client_info *client) {
    uint64_t client_id = client->id;
    struct connection *connection = rm.DictGetC(by_client, &client_id, sizeof(client_id), NULL);
    if (!connection) return;
    KW_MODULE_ASSERT(connection->client_id == client_id);
    rm.DictDelC(by_client, &client_id, sizeof(client_id), NULL);
    rm.DictDelC(by_id, &connection->id, sizeof(connection->id), NULL);
    if (client->flags & RM_CLIENT_BLOCKED) {
        uint64_t *bucket = unserved[connection->id % CLOSED_BUCKETS];
        memmove(bucket + 1, bucket, (CLOSED_WAYS - 1) * sizeof(*bucket));
        bucket[0] = connection->id;
    }
    rm.Free(connection);
}

static bool was_unserved(uint64_t id) {
    for (int way = 0; way < CLOSED_WAYS; way++)
        if (unserved[id % CLOSED_BUCKETS][way] == id) return true;
    return false;
}

/* ---- Replicated pops */

void kw_lost_pops_note_command(rm_command *command, struct kw_text name) {
    if (!is_following) return;
    bool is_subcommand = kw_text_is(name, "xgroup");
    if (is_subcommand && !kw_argument_is(command, 1, "setid")) return; /* a read with NOACK changes only that */
    if (rm.CommandFilterArgsCount(command) <= 1 + is_subcommand) return;

    uint32_t hash = kw_text_hash(kw_argument(command, 1 + is_subcommand));
    size_t at = hash % KEY_BUCKETS;
    if (keys[at].hash != hash) keys[at].others_us = keys[at].popped_us;
    keys[at].hash = hash;
    keys[at].popped_us = kw_server_clock_us();
}

/* The pops of other clients after the promotion do not count. */
void kw_lost_pops_on_role_change(void) {
    is_following = false;
    if (kw_context_is_replica()) followed_since_us = 0;
}

void kw_lost_pops_on_primary_link(void) {
    static uint32_t primary;
    if (!is_following || primary != kw_last_primary_hash()) followed_since_us = kw_server_clock_us();
    primary = kw_last_primary_hash();
    is_following = true;
}

/* A snapshot does not show what was popped before it. */
void kw_lost_pops_on_loading(void) {
    is_following = false;
    followed_since_us = 0;
}

static uint64_t last_pop_us(struct kw_text key) {
    uint32_t hash = kw_text_hash(key);
    size_t at = hash % KEY_BUCKETS;
    return keys[at].hash == hash ? keys[at].popped_us : keys[at].others_us;
}

/* ---- The command */

static int reply_with_quiet_time(rm_context *context, uint64_t id, rm_string **argv, int argc) {
    /* The proxy has closed its end. If this one stayed open, it would take the next element too. */
    const struct connection *open = rm.DictGetC(by_id, &id, sizeof(id), NULL);
    if (open && open->client_id != rm.GetClientId(context))
        (void)kw_server_call_integer(rm.Call(context, "CLIENT", "ccl", "KILL", "ID", (long long)open->client_id), 0);
    if (rm.DictGetC(by_id, &id, sizeof(id), NULL))
        return rm.ReplyWithError(context, "TRYAGAIN the connection is still open");
    if (was_unserved(id)) return rm.ReplyWithLongLong(context, INT64_MAX);

    /* A primary that has restarted knows nothing, but it is probably about to be replaced by a replica that does. */
    if (kw_context_is_replica() || kw_fence_is_rejecting)
        return rm.ReplyWithError(context, "TRYAGAIN this node may lack the latest writes of its shard");
    if (!followed_since_us || kw_last_primary_hash() != kw_text_hash(kw_text_of(argv[3])))
        return rm.ReplyWithLongLong(context, 0);
    uint64_t latest_us = followed_since_us;
    for (int i = 4; i < argc; i++) {
        uint64_t popped_us = last_pop_us(kw_text_of(argv[i]));
        if (popped_us > latest_us) latest_us = popped_us;
    }
    return rm.ReplyWithLongLong(context, (long long)(kw_server_clock_us() - latest_us));
}

int kw_lost_pops_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t id;
    if (argc < 3) return rm.WrongArity(context);
    if (!kw_string_to_number(argv[2], INT64_MAX, &id) || id == 0) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    struct kw_text action = kw_text_of(argv[1]);
    if (argc == 3 && kw_text_is(action, "name")) return name_connection(context, id);
    if (argc < 5 || !kw_text_is(action, "quiet")) return rm.ReplyWithError(context, "ERR syntax error");
    if (kw_context_is_busy()) return rm.ReplyWithError(context, "TRYAGAIN the node is busy");
    return reply_with_quiet_time(context, id, argv, argc);
}

void kw_lost_pops_init(void) {
    by_id = rm.CreateDict(NULL);
    by_client = rm.CreateDict(NULL);
}
