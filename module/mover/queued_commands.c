/*
 * When an epoch ends, this file lists the clients that are inside MULTI. The epoch is settled once each of them has
 * been seen outside MULTI. Other clients' later transactions cannot keep it from settling.
 */
#include "module/mover/queued_commands.h"

#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/pause.h"

enum { MULTI_MAX_US = 3 * 1000 * 1000 };

uint64_t kw_queued_commands_epoch = 1, kw_queued_commands_settled;

static struct {
    struct kw_arena arena;
    struct kw_text_list clients; /* the IDs of those that the previous epoch waits for */
    uint64_t since_us;
    bool may_exist; /* any transaction, including later ones */
} multis;

void kw_queued_commands_note_multi(void) {
    multis.may_exist = true;
}

static void close_client(struct kw_text id) {
    rm.Log(kw_context, "warning", "Closing client %.*s, whose open MULTI delays a migration.", (int)id.len, id.data);
    (void)kw_server_call_succeeded(rm.Call(kw_context, "CLIENT", "ccb", "KILL", "ID", id.data, id.len),
                                   "close a client");
}

static bool is_awaited(struct kw_text id) {
    for (size_t i = 0; i < multis.clients.count; i++)
        if (kw_text_equals(id, multis.clients.items[i])) return true;
    return false;
}

/* Settles the previous epoch, and ends the current one. That one is settled too, unless clients are inside MULTI. */
static void end_epoch(struct kw_text_list open_multis) {
    multis.clients = open_multis;
    multis.since_us = kw_server_clock_us();
    kw_queued_commands_settled = open_multis.count ? kw_queued_commands_epoch - 1 : kw_queued_commands_epoch;
    kw_queued_commands_epoch++;
}

void kw_queued_commands_update(bool closes) {
    if (kw_server_pause_has_postponed()) return;

    struct kw_arena arena = {0};
    struct kw_builder listed = {.arena = &arena}, remaining = {.arena = &arena};
    bool is_known = true;
    if (multis.may_exist) is_known = kw_server_client_list_multis(&listed);
    if (!is_known) {
        kw_arena_deinit(&arena);
        return;
    }

    struct kw_text_list current = kw_builder_list(&listed);
    for (size_t i = 0; i < current.count; i++) {
        if (!is_awaited(current.items[i])) continue;
        kw_builder_push(&remaining, current.items[i]);
        if (closes && kw_server_clock_us() - multis.since_us > MULTI_MAX_US) close_client(current.items[i]);
    }

    kw_arena_deinit(&multis.arena);
    multis.arena = arena;
    multis.may_exist = current.count > 0;
    if (remaining.len)
        multis.clients = kw_builder_list(&remaining);
    else
        end_epoch(current);
}
