/*
 * Format levels: which records and snapshots a metadata node can read. Level 1 is all that was there before levels
 * were. What is new belongs to a higher one and is written only once every member has said that it reads it
 * (raft/store/node_level.c); older formats always stay readable. See
 * docs/decisions/0009-format-levels.md. Pure.
 */
#ifndef KW_RAFT_STATE_LEVEL_H
#define KW_RAFT_STATE_LEVEL_H

#include <stddef.h>
#include <stdint.h>

enum { KW_FORMAT_LEVEL = 6 }; /* the highest that this build reads; a new one has a row in level.c */

/* The level that this process reads. */
unsigned kw_format_level(void);

/* For tests of upgrades: the process reads no more than `level`, like a build of that time. Before it reads anything.
 * NULL, or no level that there is: as it was. */
void kw_format_pretend(const char *level);

/* The first version of Keyway that reads a level: 0x010203 is 1.2.3. It travels with what needs that level, so that a
 * version that cannot read it can say which one does. 0: level 1, or not known. */
uint32_t kw_format_since(unsigned level);

/* "it was written by a newer version: run Keyway 1.2.3 or newer on this node", for the end of an error. */
void kw_format_advice(char *out, size_t size, uint32_t since);

#endif
