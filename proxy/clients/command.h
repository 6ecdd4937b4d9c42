/* What other files need of the CLIENT command. */
#pragma once

#include "proxy/meta/call.h"

kw_command_handler kw_cmd_keyway_clients;
extern const struct kw_peer_command kw_client_unblock_command; /* in unblock.c */

/* Runs a CLIENT command, in RESP, that another proxy has received. Ignores an unknown one. Main thread. */
void kw_clients_answer(struct kw_server *server, uint64_t question_id, struct kw_arg question);
