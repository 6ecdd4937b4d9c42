/*
 * Reads and rewrites PSYNC and REPLCONF. The handshake has no field for a module's data, so a replica appends its note
 * to 'replica-announce-ip', and the primary removes it before the server sees it.
 */
#include "module/server/replication.h"

#include <stdio.h>
#include <string.h>

#include "base/module_version.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/context.h"
#include "module/server/info.h"
#include "module/server/safety.h"
#include "module/server/settings.h"

#define SETTING "replica-announce-ip"
#define MARKER  "/keyway:"

bool kw_replication_is_psync(rm_command *command) {
    if (rm.CommandFilterArgsCount(command) < 3) return false;
    struct kw_text history = kw_argument(command, 1);
    return history.len == RM_NODE_ID_LEN || kw_text_is(history, "?");
}

/* Cluster mode rejects REPLICAOF. PSYNC FAILOVER has the same effect, and the invalid offset stops it there. */
void kw_replication_leave_history(void) {
    struct kw_replication_info own = kw_server_info_replication(true);
    rm_reply *reply = rm.Call(kw_context, "PSYNC", "bcc", own.history, sizeof(own.history), "none", "FAILOVER");
    if (reply) rm.FreeCallReply(reply);
    kw_safety_report(KW_SAFETY_LEAVE_HISTORY, kw_context_is_replica());
}

/* The ID that the node failed to change. Other nodes have it too, but with other data at the same offset. */
static char abandoned_history[RM_NODE_ID_LEN];

void kw_replication_change_history(void) {
    if (kw_safety_check_call(KW_SAFETY_CHANGE_HISTORY, rm.Call(kw_context, "DEBUG", "c", "CHANGE-REPL-ID"))) return;
    struct kw_replication_info own = kw_server_info_replication(false);
    memcpy(abandoned_history, own.history, sizeof(abandoned_history));
}

bool kw_replication_has_abandoned_history(void) {
    return kw_server_info_has_history(abandoned_history);
}

/* A replica that continued from that ID would never receive the writes that this node's offset omits. */
void kw_replication_guard_psync(rm_command *command) {
    if (!kw_safety_has_failed(KW_SAFETY_CHANGE_HISTORY) || !kw_replication_is_psync(command)) return;
    struct kw_text abandoned = {abandoned_history, sizeof(abandoned_history)};
    if (kw_text_equals(kw_argument(command, 1), abandoned)) kw_argument_replace(command, 1, KW_TEXT("?"));
}

/* AddressSanitizer would move the array off the stack. */
__attribute__((no_sanitize_address)) KW_NOINLINE void kw_replication_zero_stack(void) {
    char frame[1024]; /* that of Valkey's function takes about a third of this */
    explicit_bzero(frame, sizeof(frame));
}

/*
 * Newer servers send them after any call, but Redis 7.0 only after a module's command. It would abort if a pause or an
 * eviction began while they are still queued.
 */
void kw_replication_flush(void) {
    (void)kw_server_call_succeeded(rm.Call(kw_context, KW_MODULE_VERSION_COMMAND, "!"), NULL);
}

/* ---- Acknowledgments */

bool kw_replication_is_ack_request(rm_command *replconf) {
    return kw_argument_is(replconf, 1, "getack");
}

/* A replica ignores an ACK that it receives. */
void kw_replication_ignore_ack_request(rm_command *replconf) {
    kw_argument_replace(replconf, 1, KW_TEXT("ack"));
}

bool kw_replication_read_ack(rm_command *replconf, uint64_t *offset) {
    return rm.CommandFilterArgsCount(replconf) > 2 && kw_argument_is(replconf, 1, "ack") &&
           kw_text_to_number(kw_argument(replconf, 2), INT64_MAX, offset);
}

/* A primary ignores an offset of 0. A second offset is that of the replica's append-only file. */
void kw_replication_void_ack(rm_command *replconf) {
    for (int i = 2; i < rm.CommandFilterArgsCount(replconf); i += 2) kw_argument_replace(replconf, i, KW_TEXT("0"));
}

/* ---- Notes */

/* Returns the part before the marker. Sets `note` to the part after it, which is empty without a marker. */
static struct kw_text split(struct kw_text value, struct kw_text *note) {
    const char *marker = memmem(value.data, value.len, MARKER, strlen(MARKER));
    struct kw_text address = {value.data, marker ? (size_t)(marker - value.data) : value.len};
    *note = (struct kw_text){value.data + address.len, value.len - address.len};
    (void)kw_text_skip(note, MARKER);
    return address;
}

void kw_replication_set_note(const char *note) {
    char value[KW_SETTING_SIZE], wanted[2 * KW_SETTING_SIZE];
    struct kw_text old, address = split(kw_server_settings_get(SETTING, value), &old);
    snprintf(wanted, sizeof(wanted), "%.*s%s%s", (int)address.len, address.data, note[0] ? MARKER : "", note);
    bool is_set =
        strcmp(wanted, value) == 0 ||
        kw_safety_check_call(KW_SAFETY_IDENTITY, rm.Call(kw_context, "CONFIG", "ccc", "SET", SETTING, wanted));
    kw_safety_report(KW_SAFETY_IDENTITY, !is_set);
}

/* Without an address of its own, the option becomes a capability that the server ignores. */
void kw_replication_take_notes(rm_command *replconf, bool (*accepts)(struct kw_text note)) {
    for (int i = 1; i + 1 < rm.CommandFilterArgsCount(replconf); i += 2) {
        if (!kw_argument_is(replconf, i, "ip-address")) continue;
        struct kw_text note, address = split(kw_argument(replconf, i + 1), &note);
        if (note.len < RM_NODE_ID_LEN) continue;
        if (!accepts(note))
            kw_argument_replace(replconf, 0, KW_TEXT("QUIT"));
        else if (address.len > 0)
            kw_argument_replace(replconf, i + 1, address);
        else
            kw_argument_replace(replconf, i, KW_TEXT("capa"));
    }
}
