/* Handlers for CLIENT and KEYWAY CLIENTS. See proxy/session/call.h. */
#ifndef KW_PROXY_CLIENTS_HANDLERS_H
#define KW_PROXY_CLIENTS_HANDLERS_H

#include "proxy/clients/pause.h"
#include "proxy/clients/unblock.h"

kw_command_handler kw_cmd_client_id, kw_cmd_client_getname, kw_cmd_client_no_evict, kw_cmd_client_no_touch,
    kw_cmd_client_capa, kw_cmd_client_reply, kw_cmd_client_info, kw_cmd_client_list, kw_cmd_keyway_clients,
    kw_cmd_client_kill;

/* Runs a CLIENT command, in RESP, that another proxy has received. Ignores an unknown one. Main thread. */
void kw_clients_answer(struct kw_server *server, uint64_t question_id, struct kw_arg question);

#endif
