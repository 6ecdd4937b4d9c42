/*
 * KEYS, SCAN, DBSIZE and RANDOMKEY for one database, at a cost that follows that database. They take and return stored
 * names. A caller adds a selector (base/database_selector.h) to the server's own command, and the filter renames that
 * to KW.KEYS, KW.SCAN, KW.DBSIZE or KW.RANDOMKEY. Whatever restricts a script's calls therefore applies to these too.
 *
 * With the argument EXPIRING, DBSIZE returns how many of a numbered database's keys have a TTL. For more than 1,000
 * keys, that is an estimate. It can be one second old.
 */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* Takes the key families' functions for the keys that a change hides. */
void kw_listing_init(bool (*is_hidden)(struct kw_text name), long long (*count_hidden)(void));

rm_command_fn kw_listing_keys_command, kw_listing_scan_command, kw_listing_dbsize_command, kw_listing_randomkey_command;

/* Call it last in the filter, for a command that has had one of the eight names. */
void kw_listing_filter(rm_command *command);
/* Call it for each keyspace event other than "new". */
void kw_listing_on_key_event(rm_context *context, int type, const char *event, rm_string *key);
/* Call it periodically. */
void kw_listing_tick(void);
/* Adds the section keyway_databases. `hidden_keys` is negative unless a change of the key families may hide some. */
void kw_listing_print_info(rm_info_context *info, long long hidden_keys);
