/* An epoch ends with a list of the clients that are inside MULTI. Later transactions cannot keep it from settling. */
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

void kw_queued_commands_update(bool closes) {
    struct kw_arena arena = {0};
    struct kw_builder listed = {.arena = &arena}, remaining = {.arena = &arena};
    if (kw_server_pause_has_postponed() || (multis.may_exist && !kw_server_client_list_multis(&listed))) {
        kw_arena_deinit(&arena);
        return;
    }
    struct kw_text_list current = kw_builder_list(&listed);
    for (size_t i = 0; i < current.count; i++) {
        for (size_t known = 0; known < multis.clients.count; known++) {
            if (!kw_text_equals(current.items[i], multis.clients.items[known])) continue;
            kw_builder_push(&remaining, current.items[i]);
            if (closes && kw_server_clock_us() - multis.since_us > MULTI_MAX_US) close_client(current.items[i]);
        }
    }
    kw_arena_deinit(&multis.arena);
    multis.arena = arena;
    multis.may_exist = current.count > 0;
    multis.clients = remaining.len ? kw_builder_list(&remaining) : current;
    if (remaining.len) return;
    multis.since_us = kw_server_clock_us();
    kw_queued_commands_settled = kw_queued_commands_epoch++ - multis.may_exist;
}
