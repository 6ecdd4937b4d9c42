/* The tickets of MIGRATE, on the target of a migration that moves key by key. */
#pragma once

#include "module/server/api.h"

rm_command_fn kw_migrate_ticket_command; /* KW.IMPORT ticket | CHECK ticket | KEEP */
void kw_migrate_ticket_revoke_all(void);
/* Returns true if it has rewritten a SELECT with a ticket. A valid one selects database 0, and any other disconnects.
 */
bool kw_migrate_ticket_filter_select(rm_command *command);
