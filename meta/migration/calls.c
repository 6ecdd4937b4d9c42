/* Builds migration commands and script calls. lua/scripts/migration/prologue.lua describes the spare's content. */
#include "meta/migration/calls.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/slot.h"
#include "lua/scripts/embedded.h"
#include "meta/leader/expiry.h"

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

/* ---- commands */

void kw_migration_call_deinit(struct kw_migration_call *call) {
    kw_str_deinit(&call->bytes);
    kw_free(call->lens);
    *call = (struct kw_migration_call){0};
}

void kw_migration_call_arg(struct kw_migration_call *call, const void *arg, size_t len) {
    if ((call->count & (call->count + 1)) == 0) { /* grow by doubling */
        call->lens = kw_realloc(call->lens, (2 * (size_t)call->count + 2) * sizeof(*call->lens));
    }
    kw_str_append(&call->bytes, arg, len);
    call->lens[call->count++] = len;
}

void kw_migration_call_text(struct kw_migration_call *call, const char *text) {
    kw_migration_call_arg(call, text, strlen(text));
}

void kw_migration_call_number(struct kw_migration_call *call, long long number) {
    char text[24];
    snprintf(text, sizeof(text), "%lld", number);
    kw_migration_call_text(call, text);
}

void kw_migration_call_slots(struct kw_migration_call *call, const struct kw_slot_set *slots) {
    unsigned slot = kw_slot_set_next(slots, 0);
    for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) kw_migration_call_number(call, slot);
}

void kw_migration_call_append(struct kw_migration_call *call, const struct kw_migration_call *other) {
    const char *at = other->bytes.data;
    for (unsigned i = 0; i < other->count; at += other->lens[i++]) kw_migration_call_arg(call, at, other->lens[i]);
}

int kw_migration_call_send(struct kw_migration_call *call, struct kw_control_link *link, kw_control_link_reply_fn *fn,
                           void *ctx) {
    KW_ASSERT(call->count > 0);
    const char **argv = (const char **)kw_calloc(call->count, sizeof(char *));
    const char *at = call->bytes.data;
    for (unsigned i = 0; i < call->count; i++) {
        argv[i] = at;
        at += call->lens[i];
    }
    int err = kw_control_link_command(link, fn, ctx, (int)call->count, argv, call->lens);
    kw_free((void *)argv);
    kw_migration_call_deinit(call);
    return err;
}

/* ---- scripts and their arguments */

void kw_migration_call_script(struct kw_migration_call *call, enum kw_migration_script script,
                              const struct kw_probe *node, unsigned expire_ms) {
    KW_ASSERT(call->count == 0 && script < KW_SCRIPTS);
    /* A node that has paused writes postpones EVAL. */
    kw_migration_call_text(call, script == KW_SCRIPT_ATOMIC ? "EVAL_RO" : "EVAL");
    struct kw_str text = {0};
    if (node->info.has_module && script != KW_SCRIPT_ATOMIC) kw_str_append_text(&text, kw_lua_migration_enter);
    kw_str_append_text(&text, scripts[script]);
    kw_migration_call_arg(call, text.data, text.len);
    kw_str_deinit(&text);
    kw_migration_call_text(call, "0");
    kw_migration_call_number(call, kw_expiry_us(node, expire_ms));
}

void kw_migration_call_login(struct kw_migration_call *call, const struct kw_control_link_auth *auth) {
    enum { SLOWLOG_SHOWS = 128 };
    struct kw_str login = {0};
    kw_str_printf(&login, "%*s", SLOWLOG_SHOWS, "");
    if (auth && auth->password && auth->password[0]) {
        bool named = auth->user && auth->user[0];
        kw_str_printf(&login, named ? "\nAUTH2\n%s\n%s" : "\nAUTH%s\n%s", named ? auth->user : "", auth->password);
    }
    kw_migration_call_arg(call, login.data, login.len);
    kw_str_deinit(&login);
}
