/* Whether the append-only file has every write that this node has confirmed. */
#pragma once

#include "module/server/api.h"

/* Call it when the server starts to load data, and when it has finished. */
void kw_aof_on_loading(bool finished);
void kw_aof_on_shutdown(void);
/* Records the writes that a REPLCONF confirms. If that fails on a primary, rewrites it so that it confirms nothing. */
void kw_aof_on_replconf(rm_command *replconf);
/* Requests an update of the record, and reports a rewrite that has failed. Call it periodically. */
void kw_aof_on_cron(void);
/* Runs the requested update, if any. Call it before the server sends its replies. */
void kw_aof_update(void);
/* Stores the record for the writes so far. kw_lease_file_is_unsaved() tells whether that has failed. */
void kw_aof_record_now(void);
/* Call it for WAIT. It only saves work: the record is also stored in time without it. */
void kw_aof_on_wait(void);
/* Returns a primary's replication offset, and may update the record. */
long long kw_aof_read_offset(void);
void kw_aof_print_info(rm_info_context *info);
