/*
 * A selector limits a node's KEYS, SCAN, DBSIZE or RANDOMKEY to one database. It is the command's last argument, and
 * the module's filter recognizes it (module/keyspace/listing.h). A node without the module replies with an error.
 *
 *   KW.DB:{db3q}          the numbered database whose stored names have this prefix
 *   KW.DB:!{db1h}<db2s>   database 0, which is every key but those of these databases and Keyway's own
 *   KW.DB:+{db1h}<db2s>   the same, with Keyway's own keys
 *
 * lua/scripts/database/ and lua/scripts/keyspace/database.lua build selectors too.
 */
#pragma once

#define KW_DATABASE_SELECTOR "KW.DB:"
