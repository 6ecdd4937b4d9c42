/*
 * BEGIN and ACCEPT: open a window on the target, and repair what an interrupted attempt has left there. The source's
 * spare (batch.c) lists the keys that were not sent completely, which are deleted from the target, and has
 * the keys that a replaced target may have lost, which are restored. The others get their exact expiry times back.
 */
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/random.h"
#include "meta/failover/handover.h"
#include "meta/migration/internal.h"

enum { LARGE_REPAIR_BYTES = 4 << 20 }; /* more than this may not arrive before the usual deadline */

/* ---- BEGIN */

static bool on_begun(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && reply->type == REDIS_REPLY_ARRAY;
    kw_node_command_deinit(&mig->repairs);
    mig->has_failed_batch = ok && reply->elements > 0;
    if (ok && !mig->has_failed_batch) kw_node_command_deinit(&mig->sending.expiries);
    mig->sending.batch = mig->op.window;
    for (size_t i = 0; ok && i + 1 < reply->elements; i += 2) {
        const redisReply *key = reply->element[i], *value = reply->element[i + 1];
        if (kw_arg_equals((struct kw_arg){key->str, key->len}, mig->spare)) continue;
        kw_node_command_arg(&mig->repairs, key->str, key->len);
        kw_node_command_arg(&mig->repairs, value->str, value->len);
    }
    return ok;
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
    struct kw_topology_view *view =
        kw_migration_step_can_continue(mig, &mig->to) ? kw_migration_step_parse_view(reply) : NULL;
    const struct kw_slot_set *window = &mig->op.window;
    struct kw_slot_set unknown = {0};
    if (!view) return false;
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
    struct kw_node_command call = kw_migration_step_spare_script(mig, &mig->from, kw_lua_migration_begin);
    kw_migration_step_send(mig, &mig->from, &call, on_begun);
    kw_migration_batch_prepare(mig);
    kw_migration_atomic_copy_libraries(mig);
}

/* ---- ACCEPT */

static void repair(struct kw_migration *mig) {
    if (mig->repairs.count > 0) {
        unsigned transfer_ms =
            mig->repairs.bytes.len > LARGE_REPAIR_BYTES ? kw_migration_block_ms(mig->op.large_bytes) : 0;
        kw_log(KW_LOG_NOTICE, "migration: Repairing %u key%s that may be missing or incomplete on the target shard.",
               mig->repairs.count / 2, mig->repairs.count == 2 ? "" : "s");
        struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_repair, transfer_ms);
        kw_node_command_append(&call, &mig->repairs);
        kw_migration_step_send_asking(mig, &call, kw_migration_step_check_reply);
    }
    kw_migration_batch_release_failed(mig);
}

/*
 * A script that is pipelined after the SETSLOT commands could miss its deadline every time. Without the module's locks,
 * however, only that keeps clients from running in between. Valkey serves them during each SETSLOT anyway.
 */
static void import_and_repair(struct kw_migration *mig) {
    const struct kw_probe *source = kw_migration_probe(mig, &mig->from);
    kw_migration_step_set_slots(mig, &mig->to, &mig->op.window, "IMPORTING", mig->from.id);
    if ((source && source->info.has_module) || kw_migration_is_valkey(mig, &mig->to))
        mig->after_replies = repair;
    else
        repair(mig);
}

/* Returns true for a line of CLIENT LIST that describes a connection of MIGRATE, which starts with SELECT. */
static bool is_migrate_connection(const char *line, size_t len) {
    static const char restore[] = " cmd=restore-asking ", select[] = " cmd=select ", idle[] = " qbuf=0 ";
    return memmem(line, len, restore, sizeof(restore) - 1) ||
           (memmem(line, len, select, sizeof(select) - 1) && !memmem(line, len, idle, sizeof(idle) - 1));
}

/* The rest of the failed batch may still be in the network. It would undo the repair, and overwrite later writes. */
static bool on_clients(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_reply(mig, reply) || reply->type != REDIS_REPLY_STRING ||
        !kw_migration_step_can_continue(mig, &mig->to))
        return false;
    kw_control_link_cork(mig->to.link, true);
    for (struct kw_arg rest = {reply->str, reply->len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (is_migrate_connection(line.data, line.len))
            kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "CLIENT KILL ID %llu",
                                      strtoull(line.data + strlen("id="), NULL, 10));
    }
    import_and_repair(mig);
    kw_control_link_cork(mig->to.link, false);
    return true;
}

/* Keeps out an earlier batch that has yet to connect (module/handover_guard.c). Then closes the connections of the
 * others.
 */
void kw_migration_repair_accept_window(struct kw_migration *mig) {
    const struct kw_probe *target = kw_migration_probe(mig, &mig->to);
    mig->sending.ticket = 0;
    kw_migration_atomic_keep_imports(mig);
    if (target->info.has_module) {
        long long unique = (long long)((kw_random_u64() >> 16) | 1ULL << 47);
        mig->sending.ticket = unique * KW_SLOT_COUNT + kw_slot_set_next(&mig->op.window, 0);
        kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "KW.IMPORT %lld", mig->sending.ticket);
    }
    if (mig->has_failed_batch) {
        kw_migration_step_command(mig, &mig->to, on_clients, "CLIENT LIST TYPE normal");
    } else {
        import_and_repair(mig);
    }
}
