/* An epoch ends with a list of the clients that are inside MULTI. Later transactions cannot keep it from settling. */
#include "module/mover/queued_commands.h"

#include "module/server/calls.h"
#include "module/server/clients.h"
#include "module/server/clock.h"

enum { MULTI_MAX_US = 3 * 1000 * 1000 };

uint64_t kw_queued_epoch = 1, kw_queued_settled;

static struct {
    kw_arena arena;
    kw_list clients; /* the IDs of those that the previous epoch waits for */
    uint64_t since_us;
    bool may_exist; /* any transaction, including later ones */
} multis;

void kw_queued_note_multi(void) {
    multis.may_exist = true;
}

static void close_client(kw_text id) {
    rm.Log(kw_context, "warning", "Closing client %.*s, whose open MULTI delays a migration.", (int)id.length,
           id.bytes);
    (void)kw_call_succeeded(rm.Call(kw_context, "CLIENT", "ccb", "KILL", "ID", id.bytes, id.length), "close a client");
}

void kw_queued_update(bool closes) {
    kw_arena arena = {0};
    kw_buffer listed = {.arena = &arena}, remaining = {.arena = &arena};
    if (kw_pause_has_postponed() || (multis.may_exist && !kw_client_list_multis(&listed))) {
        kw_arena_clear(&arena);
        return;
    }
    kw_list current = kw_buffer_list(&listed);
    for (size_t i = 0; i < current.count; i++) {
        for (size_t known = 0; known < multis.clients.count; known++) {
            if (!kw_text_equals(current.items[i], multis.clients.items[known])) continue;
            kw_buffer_push(&remaining, current.items[i]);
            if (closes && kw_server_clock_us() - multis.since_us > MULTI_MAX_US) close_client(current.items[i]);
        }
    }
    kw_arena_clear(&multis.arena);
    multis.arena = arena;
    multis.may_exist = current.count > 0;
    multis.clients = remaining.length ? kw_buffer_list(&remaining) : current;
    if (remaining.length) return;
    multis.since_us = kw_server_clock_us();
    kw_queued_settled = kw_queued_epoch++ - multis.may_exist;
}
