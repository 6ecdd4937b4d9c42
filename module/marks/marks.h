/*
 * Marks tell a proxy which writes of a lost connection are missing from this node's data. proxy/upstream/marks.h has
 * the proxy's side, and docs/internals/durability.md the design. Main thread only.
 *
 * A proxy gives a connection a random ID, and sends a numbered mark before each batch of writes. The primary passes
 * the mark on to its replicas, in the same stream as the writes.
 *
 * Invariant: a primary whose last mark of a connection is N has everything that the connection ran before mark N, has
 * nothing that it ran after mark N + 1, and will get no more. Forgetting a connection is always safe. Skipping one of
 * its marks is not.
 */
#pragma once

#include "module/marks/seal_stream.h"
#include "module/server/api.h"

#define KW_MARK_COMMAND "kw.mark"
#define KW_MARKS_NO_ID  "ERR this connection has no ID"

rm_command_fn kw_module_marks_link_command; /* KW.LINK id: gives this connection its ID, and mark 0 */
/* KW.USERLINK id: the same for a user whose ACL rules may deny KW.LINK. It needs a provable login (server/client.h). */
rm_command_fn kw_module_marks_user_link_command;
rm_command_fn kw_module_marks_query_command; /* KW.LASTMARK id: closes that connection, and returns its last mark */

struct kw_marked_link {
    uint64_t id; /* 0 if the connection has none */
    uint64_t mark;
    bool is_trusted; /* its user may run KW.LINK, so what it says about the replicas counts for other clients too */
};

struct kw_marked_link kw_module_marks_link_of(uint64_t client_id);
/* Sets the mark of the calling connection, replicates it, and replies as KW.MARK does. */
int kw_module_marks_set(rm_context *context, const rm_string *number_text);
/* Replicates a mark from the filter, before its command runs. That makes the server reply before it replicates. */
void kw_module_marks_send_early(rm_command *command, uint64_t link_id, uint64_t number);
/*
 * Sets the mark that ends a batch of the calling connection, which must have an ID. No write follows it without a new
 * mark, so the replicas can do without it. They get it only in `seal`, which this replicates unless it is NULL.
 */
void kw_module_marks_close(rm_context *context, uint64_t number, const struct kw_streamed *seal);
/* Takes back a closing connection's last mark if that is `number`, because nothing has run after it. */
void kw_module_marks_retract(uint64_t client_id, uint64_t number);

bool kw_module_marks_can_replicate(void);
/* Replicates a message. Returns false if the node cannot do that now. A command may send only one. */
bool kw_module_marks_stream(rm_context *context, const struct kw_streamed *message);

/* Set while the replicas lack a mark that writes may follow. Only marks.c changes it. */
extern bool kw_module_marks_are_owed;

/*
 * Call this from the filter while that flag is set. Returns false if the command may follow a mark that a pause keeps
 * from being replicated. The filter must then reject a write, which would otherwise run unseen at the end of the pause.
 */
bool kw_module_marks_before_command(rm_command *command);
/* Call this from the filter for each PING, which may carry marks of the primary. */
void kw_module_marks_on_ping(rm_command *ping);

/* The server's events. */
void kw_module_marks_on_loop(void);
void kw_module_marks_on_replica_online(void);
void kw_module_marks_on_loading(uint64_t phase);
void kw_module_marks_on_flush(void);
void kw_module_marks_forget_client(uint64_t client_id);

/* Adds the bytes that marks and seals have taken in the replication stream. A replica that lacks only those is up to
 * date. */
void kw_module_marks_print_info(rm_info_context *info);
