/*
 * The page about commands (docs/reference/redis-commands.md): how each is served, and how it differs from a single
 * Redis 7.0. It is made from the command table, the decisions of the planner, and the texts of deviation_table.inc.
 */
#ifndef KW_CLUSTER_CATALOG_COMMAND_REFERENCE_H
#define KW_CLUSTER_CATALOG_COMMAND_REFERENCE_H

#include <stdio.h>

/* Writes the page as Markdown. The caller checks the stream with ferror(). One thread. */
void kw_command_reference(FILE *to);

#endif
