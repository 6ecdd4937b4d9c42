/*
 * Merges the INFO output of several servers. The first one determines the sections, the fields and their order, so the
 * result matches the servers' version. Later values are combined by a per-field rule. The caller then overrides the
 * fields that describe the proxy. No I/O.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_info_line;

/* Zero-initialize before use. */
struct kw_info_merge {
    struct kw_info_line *lines; /* owned; headers and fields in output order */
    size_t count, cap;
    unsigned merged;   /* number of outputs merged */
    unsigned replicas; /* online replicas of the server that has the fewest */
};

/* Merges one server's INFO output: `len` bytes, without the RESP header. */
void kw_info_merge_add(struct kw_info_merge *merge, const char *text, size_t len);
/* Recomputes ratios and human-readable sizes from the sums. Call after the last kw_info_merge_add(). */
void kw_info_merge_derive(struct kw_info_merge *merge);
void kw_info_merge_deinit(struct kw_info_merge *merge);

/* Returns a field's value, or NULL if it is missing. The pointer is valid until the next modification. */
const char *kw_info_merge_get(const struct kw_info_merge *merge, const char *field);
/* Sets a field's value. Does nothing if the servers do not have that field. */
void kw_info_merge_set(struct kw_info_merge *merge, const char *field, const char *fmt, ...) KW_PRINTF(3, 4);
/*
 * Replaces the fields of a section, such as "Commandstats", with `lines` in the form "name:value\r\n". Does nothing if
 * the section is missing.
 */
void kw_info_merge_set_section(struct kw_info_merge *merge, const char *section, const struct kw_str *lines);

/* Appends the result in INFO format, with an empty line between sections. */
void kw_info_merge_print(const struct kw_info_merge *merge, struct kw_str *out);

/* Returns true if the INFO arguments include `section`, ignoring case. */
bool kw_info_merge_wants_section(const struct kw_arg *argv, size_t count, const char *section);
