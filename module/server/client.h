/* What the server's clients are doing, as far as the module API does not tell. */
#pragma once

#include "module/lib/arena.h"
#include "module/lib/builder.h"
#include "module/server/api.h"

/* Returns false if no client is inside MULTI. The cost grows with the number of clients. */
bool kw_server_client_list_may_have_multi(void);
/* Appends the IDs of those clients to a list. Returns false if they are unknown. Has the same cost. */
bool kw_server_client_list_multis(struct kw_builder *ids);
/* Calls `visit` with the socket of each client and replica, or of none if CLIENT fails. Has the same cost. */
void kw_server_client_list_sockets(void (*visit)(int fd));
/* Returns the client's socket, which the server owns, or -1 if it has none or CLIENT fails. */
int kw_server_client_socket(uint64_t id);
/* Returns false if every CLUSTER command that has passed the filter has run or failed. Visits every client. */
bool kw_server_client_list_may_delay_cluster_command(bool counts_multi); /* otherwise, only blocked clients count */
/* Returns true if the sender of the command in the filter is known to have logged in. */
bool kw_server_client_has_logged_in(rm_command *command, bool has_sent_multi);

#define KW_NOT_AUTHENTICATED "NOAUTH Log in as a user other than 'default', or send HELLO 3 after logging in."

/* For a command that is exempt from authentication. Returns true if its caller is known to have logged in. */
bool kw_server_client_is_authenticated(rm_context *context);
/* Returns true if the ACL rules of the calling client allow this command, which has no keys. */
bool kw_server_client_may_run(rm_context *context, const char *command);
