/* Builds the calls of the migration scripts. lua/scripts/migration/prologue.lua describes the spare's content. */
#include "meta/migration/scripts.h"

#include "base/base.h"
#include "cluster/slot.h"
#include "lua/scripts/embedded.h"
#include "meta/leader/deadline.h"

static const char *const scripts[KW_SCRIPTS] = {
    [KW_SCRIPT_MEASURE] = kw_lua_migration_measure, [KW_SCRIPT_BEGIN] = kw_lua_migration_begin,
    [KW_SCRIPT_MARK] = kw_lua_migration_mark,       [KW_SCRIPT_EMPTY] = kw_lua_migration_empty,
    [KW_SCRIPT_SEND] = kw_lua_migration_send,       [KW_SCRIPT_FIX_EXPIRY] = kw_lua_migration_fix_expiry,
    [KW_SCRIPT_TOUCH] = kw_lua_migration_touch,     [KW_SCRIPT_CLEAR] = kw_lua_migration_clear,
    [KW_SCRIPT_REPAIR] = kw_lua_migration_repair,   [KW_SCRIPT_TAKE] = kw_lua_migration_take,
    [KW_SCRIPT_BUMP] = kw_lua_failover_bump_epoch,  [KW_SCRIPT_MARKER] = kw_lua_migration_marker,
    [KW_SCRIPT_COUNT] = kw_lua_migration_count,     [KW_SCRIPT_ATOMIC] = kw_lua_migration_atomic,
    [KW_SCRIPT_LOCK] = kw_lua_migration_lock,       [KW_SCRIPT_UNLOCK] = kw_lua_migration_unlock,
    [KW_SCRIPT_PURGE] = kw_lua_migration_purge,     [KW_SCRIPT_FORGET] = kw_lua_migration_forget,
};

void kw_migration_call_slots(struct kw_node_command *call, const struct kw_slot_set *slots) {
    unsigned slot = kw_slot_set_next(slots, 0);
    for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) kw_node_command_number(call, slot);
}

void kw_migration_call_script(struct kw_node_command *call, enum kw_migration_script script,
                              const struct kw_probe *node, unsigned expire_ms) {
    KW_ASSERT(call->count == 0 && script < KW_SCRIPTS);
    /* A node that has paused writes postpones EVAL. */
    kw_node_command_text(call, script == KW_SCRIPT_ATOMIC ? "EVAL_RO" : "EVAL");
    struct kw_str text = {0};
    if (node->info.has_module && script != KW_SCRIPT_ATOMIC) kw_str_append_text(&text, kw_lua_migration_enter);
    kw_str_append_text(&text, scripts[script]);
    kw_node_command_arg(call, text.data, text.len);
    kw_str_deinit(&text);
    kw_node_command_text(call, "0");
    kw_node_command_number(call, kw_deadline_us(node, expire_ms));
}

void kw_migration_call_login(struct kw_node_command *call, const struct kw_control_link_auth *auth) {
    enum { SLOWLOG_SHOWS = 128 };
    struct kw_str login = {0};
    kw_str_printf(&login, "%*s", SLOWLOG_SHOWS, "");
    if (auth && auth->password && auth->password[0]) {
        bool named = auth->user && auth->user[0];
        kw_str_printf(&login, named ? "\nAUTH2\n%s\n%s" : "\nAUTH%s\n%s", named ? auth->user : "", auth->password);
    }
    kw_node_command_arg(call, login.data, login.len);
    kw_str_deinit(&login);
}
