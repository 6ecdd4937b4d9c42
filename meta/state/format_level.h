/*
 * Format levels define which records and snapshots a metadata node can read. Level 1 is the original format. A new
 * format gets a higher level and is written only after an operator has finalized the upgrade (raft/node_level.c).
 * Older formats always remain readable. See docs/internals/metadata.md.
 */
#pragma once

#include "base/base.h"

enum { KW_FORMAT_LEVEL_USERS = 2 };    /* the first level with KW_META_RECORD_USERS */
enum { KW_FORMAT_LEVEL_OPT_OUTS = 2 }; /* the first with the values of meta/proxies/opt_out_gate.h */
enum { KW_FORMAT_LEVEL_REPEATS = 2 };  /* the first that folds repeated events */
enum { KW_FORMAT_LEVEL = 2 };          /* highest level that this build supports; each has a row in format_level.c */

/* Returns the highest level that this process supports. */
unsigned kw_format_level(void);

/*
 * Sets the supported level, to simulate another build in upgrade tests. Call it before reading any data. Ignores NULL,
 * and anything but 1 to KW_FORMAT_LEVEL + 1.
 */
void kw_format_level_simulate(const char *level);

/*
 * Returns the first Keyway version that supports a level (0x010203 is 1.2.3), or 0 for level 1 and unknown levels. It
 * is stored with the data, so that an older version can report which version is required.
 */
uint32_t kw_format_level_since(unsigned level);

/* Formats the end of an error message that names the required version. */
void kw_format_level_advice(char *out, size_t size, uint32_t since);
