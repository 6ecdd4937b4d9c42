/*
 * Tells a proxy whether a blocking pop may have taken an element before its connection was lost.
 * proxy/request/blocking/lost_pop.h has the proxy's side. Main thread only.
 */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

void kw_lost_pops_init(void);

/*
 * KW.POPS NAME id                            Gives this connection an ID.
 * KW.POPS QUIET id node_id key [key ...]     Closes that connection if it is open. Returns for how many microseconds
 *                                            it has certainly taken nothing from the keys in this node's data.
 */
rm_command_fn kw_lost_pops_command;

/* Call it from the filter for a command in whose form a replica gets a pop, or a delivery to a consumer group. */
void kw_lost_pops_note_command(rm_command *command, struct kw_text name);

/* The server's events. */
void kw_lost_pops_on_disconnect(const rm_client_info *client);
void kw_lost_pops_on_role_change(void);
void kw_lost_pops_on_primary_link(void);
void kw_lost_pops_on_loading(void);
