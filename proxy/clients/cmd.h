/* What other files need of the CLIENT command. */
#pragma once

#include "proxy/meta/peer_task.h"

kw_command_handler kw_client_cmd_keyway_clients;
extern const struct kw_peer_command kw_client_unblock_command; /* in unblock.c */

/* Runs a CLIENT command, in RESP, that another proxy has received. Ignores an unknown one. Main thread. */
void kw_client_cmd_answer_peer(struct kw_server *server, uint64_t question_id, struct kw_arg question);
