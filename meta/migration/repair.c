/*
 * BEGIN and ACCEPT: open a window on the target, and repair what an interrupted batch has left there. Every attempt at
 * a window runs both steps, with MARK between them.
 *
 * BEGIN reads the source's backup key (batch.c). If a batch is still locked, no client has used its keys since, so the
 * backup key decides what the target must have. ACCEPT sets the slots to IMPORTING, and then repairs each key:
 *
 *   - An unsent key is still on the source. The target deletes any copy, and a later batch moves the key again.
 *   - A sent key is restored if the target lacks it, as it may after a failover.
 *   - Any other sent key gets its exact expiry time back.
 */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/random.h"
#include "meta/failover/handover.h"
#include "meta/migration/internal.h"

enum { LARGE_REPAIR_BYTES = 4 << 20 }; /* more than this may not arrive before the usual deadline */

/* ---- BEGIN */

/* The reply is the content of the backup key if a batch is still locked, and is otherwise empty. */
static bool on_begun(struct kw_migration *mig, const redisReply *reply) {
    kw_node_command_deinit(&mig->repairs);
    mig->has_failed_batch = false;
    mig->sending.batch = mig->op.window; /* an interrupted batch may have locks in any slot */
    if (!kw_migration_step_check_type(mig, reply, REDIS_REPLY_ARRAY)) return false;

    /* Once a batch is unlocked, a client may have set a new expiry time, which a correction would undo. */
    mig->has_failed_batch = reply->elements > 0;
    if (!mig->has_failed_batch) kw_node_command_deinit(&mig->sending.expiries);

    for (size_t i = 0; i + 1 < reply->elements; i += 2) {
        const redisReply *key = reply->element[i], *value = reply->element[i + 1];
        bool is_state_field = kw_arg_equals((struct kw_arg){key->str, key->len}, mig->backup_key);
        if (is_state_field) continue;
        kw_node_command_arg(&mig->repairs, key->str, key->len);
        kw_node_command_arg(&mig->repairs, value->str, value->len);
    }
    return true;
}

static bool is_former_source(const struct kw_migration *mig, const char *id) {
    const struct kw_map *map = kw_migration_map(mig);
    return strcmp(id, mig->from.id) != 0 && kw_handover_primary(map, id) == kw_map_find(map, mig->from.id);
}

/*
 * A node rejects commands in a slot without an owner, and never learns the owner of a slot that it imports. The owner
 * is missing if the node has just joined, or once a former primary of the source returns as a replica.
 */
static bool on_owners(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_can_continue(mig, &mig->to)) return false;
    struct kw_topology_view *view = kw_migration_step_parse_view(reply);
    if (!view) return false;

    const struct kw_slot_set *window = &mig->op.window;
    struct kw_slot_set unknown = {0};
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        const char *owner = kw_topology_view_owner(view, slot);
        if (!owner || is_former_source(mig, owner)) kw_slot_set_add(&unknown, slot);
    }
    kw_migration_step_set_slots(mig, &mig->to, &unknown, "NODE", mig->from.id);
    kw_topology_view_free(view);
    return true;
}

void kw_migration_repair_unknown_slots(struct kw_migration *mig) {
    kw_migration_step_command(mig, &mig->to, on_owners, "CLUSTER NODES");
}

void kw_migration_repair_begin_window(struct kw_migration *mig) {
    mig->parts.has_ack = false;
    kw_migration_repair_unknown_slots(mig);
    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->from, kw_lua_migration_begin);
    kw_migration_step_send(mig, &mig->from, &call, on_begun);
    kw_migration_batch_prepare(mig);
    kw_migration_libraries_copy(mig);
}

/* ---- ACCEPT */

/*
 * No leader waits out the extra time of a large repair, so the script also checks the attempt's ticket. Otherwise:
 *
 *   1. A repair lists a key as unsent, and is delayed on its way to the target.
 *   2. The next attempt makes its own repair, and moves that key.
 *   3. The first repair arrives before its deadline, and deletes the key.
 */
struct kw_node_command kw_migration_repair_script(struct kw_migration *mig, unsigned extra_ms) {
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_repair, extra_ms);
    kw_node_command_number(&call, mig->sending.ticket);
    return call;
}

static void repair(struct kw_migration *mig) {
    if (mig->repairs.count > 0) {
        unsigned transfer_ms =
            mig->repairs.bytes.len > LARGE_REPAIR_BYTES ? kw_migration_block_ms(mig->op.large_bytes) : 0;
        kw_log(KW_LOG_NOTICE, "migration: Repairing %u key%s that may be missing or incomplete on the target shard.",
               mig->repairs.count / 2, mig->repairs.count == 2 ? "" : "s");
        struct kw_node_command call = kw_migration_repair_script(mig, transfer_ms);
        kw_node_command_append(&call, &mig->repairs);
        kw_migration_step_send_asking(mig, &call, kw_migration_step_check_reply);
    }
    kw_migration_batch_release_failed(mig);
}

/* The repair waits for the replies to SETSLOT. A script that is pipelined after many could miss its deadline every
 * time. */
static void import_and_repair(struct kw_migration *mig) {
    kw_migration_step_set_slots(mig, &mig->to, &mig->op.window, "IMPORTING", mig->from.id);
    mig->after_replies = repair;
}

static bool contains(struct kw_arg line, const char *text) {
    return memmem(line.data, line.len, text, strlen(text)) != NULL;
}

/* Returns true for a line of CLIENT LIST that describes a connection of MIGRATE. */
static bool is_migrate_connection(struct kw_arg line) {
    if (contains(line, " cmd=restore-asking ")) return true;

    /* MIGRATE starts with SELECT, and its first key may have arrived only in part. */
    bool has_pending_input = !contains(line, " qbuf=0 ");
    return contains(line, " cmd=select ") && has_pending_input;
}

static bool on_clients(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_type(mig, reply, REDIS_REPLY_STRING)) return false;
    if (!kw_migration_step_can_continue(mig, &mig->to)) return false;

    kw_control_link_cork(mig->to.link, true);
    for (struct kw_arg rest = {reply->str, reply->len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (!is_migrate_connection(line)) continue;
        unsigned long long id = strtoull(line.data + strlen("id="), NULL, 10);
        kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "CLIENT KILL ID %llu", id);
    }
    import_and_repair(mig);
    kw_control_link_cork(mig->to.link, false);
    return true;
}

/* A ticket is a random number of exactly 62 bits. Modulo KW_SLOT_COUNT, it is the window's first slot. */
static void issue_ticket(struct kw_migration *mig) {
    long long unique = (long long)((kw_random_u64() >> 16) | 1ULL << 47);
    mig->sending.ticket = unique * KW_SLOT_COUNT + kw_slot_set_next(&mig->op.window, 0);
    kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "KW.IMPORT %lld", mig->sending.ticket);
}

/* The module sends a private message of the server, which is tested only on this series. */
void kw_migration_repair_keep_imports(struct kw_migration *mig) {
    enum { REDIS_8_8 = 808 };
    const struct kw_node_info *info = &kw_migration_probe(mig, &mig->to)->info;
    if (info->valkey[0] || kw_node_info_release(info) != REDIS_8_8) return;
    kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "KW.IMPORT KEEP");
}

/*
 * No MIGRATE of an earlier attempt may reach the target from now on. Otherwise:
 *
 *   1. The source is paused in the middle of a batch, or the batch is delayed in the network.
 *   2. The next attempt moves the same keys, and a client writes to one of them on the target.
 *   3. The old batch arrives, and replaces that key with its former value.
 *
 * A new ticket keeps out a MIGRATE that has yet to connect (module/migration/migrate_ticket.c). on_clients() then
 * closes the connections of those that have already presented the old ticket.
 */
void kw_migration_repair_accept_window(struct kw_migration *mig) {
    KW_ASSERT(mig->progress.marked && !mig->progress.unconfirmed);
    kw_migration_repair_keep_imports(mig);
    issue_ticket(mig);

    if (mig->has_failed_batch) {
        kw_migration_step_command(mig, &mig->to, on_clients, "CLIENT LIST TYPE normal");
    } else {
        import_and_repair(mig);
    }
}
