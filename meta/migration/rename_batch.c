/*
 * LOCK, INSTALL and SEND for the small keys that were copied before their slot opened. The target renames the copies of
 * a locked batch, and the source deletes the keys once the target's replicas have them. Until then, the backup key
 * lists them as unsent, so an interrupted batch is repaired like any other. module/mover/small_keys.h has the nodes'
 * side.
 */
#include <sys/param.h>

#include "base/args.h"
#include "cluster/redis_reply.h"
#include "meta/migration/internal.h"

enum { KEYS_PER_MS = 200, BATCH_KEYS_MAX = 5000 };
enum { LOCKED_ID, LOCKED_FIRST_LIST };
enum { SENT_KEPT, SENT_COUNT, SENT_FIELDS };

static struct kw_node_command begin_call(struct kw_migration *mig, struct kw_migration_peer *peer, const char *verb) {
    struct kw_node_command call = kw_migration_step_script(mig, peer, kw_lua_migration_small_keys, 0);
    kw_node_command_words(&call, "%s %s %d", verb, peer == &mig->to ? mig->from.id : mig->to.id, mig->parts.slot);
    if (peer == &mig->from) kw_node_command_text(&call, mig->backup_key);
    return call;
}

/* The reply is an ID and lists of keys, an empty array if no copy is left to rename, or 0 if LOCK must be repeated. */
static bool on_locked(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_reply(mig, reply)) return false;
    kw_migration_step_record_work(mig, 0);
    mig->step_achieved = kw_redis_reply_len(reply) > LOCKED_FIRST_LIST;
    if (reply->type == REDIS_REPLY_ARRAY && reply->elements == 0) mig->progress.has_small_copies = false;
    if (!mig->step_achieved) return true;
    kw_args_deinit(&mig->sending.locked);
    KW_REDIS_REPLY_FOREACH (value, reply)
        kw_args_add(&mig->sending.locked, &(struct kw_arg){value->str, value->len}, 1);
    mig->sending.has_renamed = true;
    return true;
}

void kw_migration_rename_batch_lock(struct kw_migration *mig) {
    long long keys = mig->options.settings->migration.max_block_ms * KEYS_PER_MS;
    struct kw_node_command call = begin_call(mig, &mig->from, "LOCK");
    kw_node_command_number(&call, MIN(keys, BATCH_KEYS_MAX));
    mig->sending.batch = mig->op.window;
    kw_migration_step_send(mig, &mig->from, &call, on_locked);
}

static bool on_installed(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_type(mig, reply, REDIS_REPLY_STRING)) return false;
    kw_str_append(&mig->sending.installed, reply->str, reply->len);
    return true;
}

/*
 * With several scripts, the target's replicas apply one while it runs the next. If a late one repeats the step, the
 * keys that are already renamed count as missing. SEND then deletes them from the target, and they stay on the source.
 */
void kw_migration_rename_batch_install(struct kw_migration *mig) {
    const struct kw_args *locked = &mig->sending.locked;
    kw_str_clear(&mig->sending.installed);
    for (size_t i = LOCKED_FIRST_LIST; i < locked->argc; i++) {
        struct kw_node_command call = begin_call(mig, &mig->to, "INSTALL");
        kw_node_command_arg(&call, locked->argv[LOCKED_ID].data, locked->argv[LOCKED_ID].len);
        kw_node_command_arg(&call, locked->argv[i].data, locked->argv[i].len);
        kw_migration_step_send_asking(mig, &call, on_installed);
    }
}

/*
 * The source has committed, so SEND cannot be repeated if this script is late. Clearing `is_late` restarts the window
 * instead, and ACCEPT makes the same repair from the backup key.
 */
static bool on_repaired(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply);
    mig->is_late = false;
    return ok;
}

/*
 * The source keeps the keys whose copies were outdated or missing, and the target must delete those before UNLOCK.
 * Otherwise, a client could delete such a key on the source, and the next read would be redirected to the old copy.
 */
static bool on_committed(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_reply(mig, reply)) return false;
    if (kw_redis_reply_len(reply) != SENT_FIELDS) return false;
    if (!kw_migration_step_can_continue(mig, &mig->to)) return false;

    mig->keys += (unsigned long long)kw_redis_reply_int(reply->element[SENT_COUNT], 0);
    mig->stall = (struct kw_migration_stall){0};
    kw_migration_step_record_work(mig, 0);

    const redisReply *kept = reply->element[SENT_KEPT]; /* a string that holds a RESP array of names */
    if (kw_redis_reply_text_is(kept, "*0\r\n")) return true;
    struct kw_node_command call = kw_migration_repair_script(mig, 0);
    kw_node_command_text(&call, "");
    kw_node_command_arg(&call, kept->str, kept->len);
    kw_migration_step_send_asking(mig, &call, on_repaired);
    return true;
}

void kw_migration_rename_batch_commit(struct kw_migration *mig) {
    struct kw_node_command call = begin_call(mig, &mig->from, "COMMIT");
    kw_node_command_arg(&call, mig->sending.installed.data, mig->sending.installed.len);
    kw_migration_step_send(mig, &mig->from, &call, on_committed);
}
