/*
 * A record is a list of field names and values, which passes state to another process. A field may repeat, and a flag
 * is present or absent. A reader ignores the fields that it does not know. Any thread.
 */
#pragma once

#include "base/arg.h"
#include "base/args.h"
#include "base/str.h"

/* These append a copy of a field. A flag that is off, a NULL text and empty bytes are left out. */
void kw_record_put(struct kw_args *record, const char *field, struct kw_arg value);
void kw_record_put_flag(struct kw_args *record, const char *field, bool on);
void kw_record_put_text(struct kw_args *record, const char *field, const char *text);
void kw_record_put_number(struct kw_args *record, const char *field, unsigned long long number);
/* Also frees `bytes`. */
void kw_record_put_bytes(struct kw_args *record, const char *field, struct kw_str *bytes);

/* A borrowed range of names and values. */
struct kw_record {
    const struct kw_arg *at, *end;
};

/* Returns the field's next value and advances past it, or returns NULL. */
const struct kw_arg *kw_record_next(struct kw_record *rest, const char *field);
/* Returns the field's first value, or NULL. */
const struct kw_arg *kw_record_find(struct kw_record record, const char *field);
/* Returns 0 if the field is missing or invalid. */
uint64_t kw_record_number(struct kw_record record, const char *field);
