/* Generates the reference pages in Markdown, for `./dev docs`. The caller checks the stream with ferror(). */
#pragma once

#include <stdio.h>

#include "base/config/config.h"

/*
 * Writes docs/reference/redis-commands.md: how each command is routed and how it differs from standalone Redis 7.0. The
 * sources are the command table, the planner and deviation_table.inc.
 */
void kw_command_reference_write(FILE *out);

/* Prints the directives of each topic as Markdown. Every name in `topics` must be a directive of `cfg`. */
void kw_config_reference(const struct kw_config *cfg, const struct kw_config_topic *topics, FILE *to);
