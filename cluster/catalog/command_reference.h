/*
 * Generates docs/reference/redis-commands.md: how each command is routed and how it differs from standalone Redis 7.0.
 * The sources are the command table, the planner and deviation_table.inc.
 */
#ifndef KW_CLUSTER_CATALOG_COMMAND_REFERENCE_H
#define KW_CLUSTER_CATALOG_COMMAND_REFERENCE_H

#include <stdio.h>

/* Writes the page as Markdown. The caller checks the stream with ferror(). Not thread-safe. */
void kw_command_reference_write(FILE *out);

#endif
