/* A replica's side of seals: it tells the proxies and its primary which ones it has applied. Main thread only. */
#pragma once

#include "module/server/api.h"

#define KW_ARRIVED_COMMAND "kw.arrived"

rm_command_fn kw_seal_replica_applied_command; /* KW.APPLIED worker */
rm_command_fn kw_seal_replica_arrived_command; /* replaces a PING that carries a message of seal_stream.h */

/* Call it from the filter for each PING. Returns true if it has replaced the command. */
bool kw_seal_replica_filter_ping(rm_command *ping);

/* The server's events. */
void kw_seal_replica_on_role_change(void);
void kw_seal_replica_on_loading(void);
void kw_seal_replica_on_flush(void);
void kw_seal_replica_forget_client(uint64_t client_id);
