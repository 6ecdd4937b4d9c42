/*
 * Merges the INFO texts of several servers. Sections, fields and their order come from the first text, so the result
 * has the form of the servers' version. The values of the others are merged into it, each field by its own rule. Then
 * fields that describe the proxy get its values.
 */
#ifndef KW_PROXY_COMMANDS_INFO_MERGE_H
#define KW_PROXY_COMMANDS_INFO_MERGE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_info_line;

/* All zeros is the initial state. */
struct kw_info_merge {
    struct kw_info_line *lines; /* own; headers and fields in their order */
    size_t count, cap;
    unsigned answered; /* texts that were added */
};

/* Adds the INFO text of one server: `len` bytes, without the RESP header. */
void kw_info_merge_add(struct kw_info_merge *all, const char *text, size_t len);
/* Calculates ratios and human-readable sizes from the sums. Call it after the last text. */
void kw_info_merge_derive(struct kw_info_merge *all);
void kw_info_merge_deinit(struct kw_info_merge *all);

/* The value of a field; NULL when there is none. Valid until the text changes. */
const char *kw_info_merge_get(const struct kw_info_merge *all, const char *field);
/* Sets the value of a field. Does nothing when the servers do not have that field. */
void kw_info_merge_set(struct kw_info_merge *all, const char *field, const char *fmt, ...) KW_PRINTF(3, 4);
/* Replaces the address in each slaveN line. */
void kw_info_merge_set_replica_address(struct kw_info_merge *all, const char *host, unsigned port);
/*
 * Replaces all fields of a section, such as "Commandstats", by `lines` in the form "name:value\r\n". Does nothing when
 * there is no such section.
 */
void kw_info_merge_set_section(struct kw_info_merge *all, const char *section, const struct kw_str *lines);

/* Writes the text as the servers do, with an empty line between sections. */
void kw_info_merge_print(const struct kw_info_merge *all, struct kw_str *out);

/* Whether the arguments of INFO name the section, ignoring case. */
bool kw_info_names(const struct kw_arg *words, size_t count, const char *section);

#endif
