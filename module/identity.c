/*
 * Keeps a replica from copying a node that has taken over its primary's address.
 *
 * The replication handshake has no field for the node that the replica expects, so the replica appends its primary's ID
 * to 'replica-announce-ip'. The node that it reaches closes the connection unless the ID is its own, and otherwise
 * removes the ID before the server sees it.
 */
#include "module/module.h"

#include <stdio.h>
#include <string.h>

#define SETTING "replica-announce-ip"
#define MARKER  "/keyway:"

enum { LOG_INTERVAL_US = 10 * 1000 * 1000 };

static bool stale = true;

void kw_identity_invalidate(void) {
    stale = true;
}

/* Returns the part before the marker. Sets `id` to the part after it, which is empty without a marker. */
static kw_text split(kw_text value, kw_text *id) {
    const char *marker = memmem(value.bytes, value.length, MARKER, strlen(MARKER));
    kw_text address = {value.bytes, marker ? (size_t)(marker - value.bytes) : value.length};
    *id = (kw_text){value.bytes + address.length, value.length - address.length};
    (void)kw_text_skip(id, MARKER);
    return address;
}

static bool is_id(kw_text text, const kw_node_id *id) {
    return kw_text_equals(text, (kw_text){id->bytes, strlen(id->bytes)});
}

void kw_identity_announce(void) {
    if (!stale || !kw_own_id.bytes[0]) return;
    stale = false;
    char value[KW_SETTING_SIZE], wanted[KW_SETTING_SIZE + sizeof MARKER + KW_RULE_ID_LEN];
    kw_text id, address = split(kw_setting_get(SETTING, value), &id);
    if (is_id(id, &kw_primary_id)) return;
    snprintf(wanted, sizeof wanted, "%.*s%s%s", (int)address.length, address.bytes,
             kw_primary_id.bytes[0] ? MARKER : "", kw_primary_id.bytes);
    if (kw_call_succeeded(rm.Call(kw_context, "CONFIG", "ccc", "SET", SETTING, wanted), "set '" SETTING "'")) return;
    rm.Log(kw_context, "warning",
           "This replica could copy another node that takes over its primary's address. Do not rename the CONFIG "
           "command.");
}

static void put(rm_command *command, int index, kw_text text) {
    rm.CommandFilterArgReplace(command, index, rm.CreateString(NULL, text.bytes, text.length));
}

static void refuse(rm_command *command, kw_text id) {
    static uint64_t logged_us;
    if (!logged_us || rm.MonotonicMicroseconds() - logged_us >= LOG_INTERVAL_US) {
        logged_us = rm.MonotonicMicroseconds();
        rm.Log(kw_context, "warning", "Rejecting a replica of node %.*s, which had this node's address before.",
               (int)id.length, id.bytes);
    }
    put(command, 0, (kw_text){"QUIT", strlen("QUIT")});
}

/* Without an address of its own, the option becomes a capability that the server ignores. */
void kw_identity_check(rm_command *replconf) {
    for (int i = 1; i + 1 < rm.CommandFilterArgsCount(replconf); i += 2) {
        if (!kw_text_is(kw_text_of(rm.CommandFilterArgGet(replconf, i)), "ip-address")) continue;
        kw_text id, address = split(kw_text_of(rm.CommandFilterArgGet(replconf, i + 1)), &id);
        if (id.length != KW_RULE_ID_LEN) continue;
        if (!is_id(id, &kw_own_id)) {
            refuse(replconf, id);
        } else if (address.length > 0) {
            put(replconf, i + 1, address);
        } else {
            put(replconf, i, (kw_text){"capa", strlen("capa")});
        }
    }
}
