/* Writes and reads records. They are short, so each lookup scans them. */
#include "base/record.h"
#include "base/args.h"

#include <stdio.h>

void kw_record_put(struct kw_args *record, const char *field, struct kw_arg value) {
    kw_args_add_text(record, field);
    kw_args_add(record, &value, 1);
}

void kw_record_put_flag(struct kw_args *record, const char *field, bool on) {
    if (on) kw_record_put(record, field, kw_arg_of(""));
}

void kw_record_put_text(struct kw_args *record, const char *field, const char *text) {
    if (text) kw_record_put(record, field, kw_arg_of(text));
}

void kw_record_put_number(struct kw_args *record, const char *field, unsigned long long number) {
    char text[24];
    snprintf(text, sizeof(text), "%llu", number);
    kw_record_put_text(record, field, text);
}

void kw_record_put_bytes(struct kw_args *record, const char *field, struct kw_str *bytes) {
    if (bytes->len) kw_record_put(record, field, (struct kw_arg){bytes->data, bytes->len});
    kw_str_deinit(bytes);
}

const struct kw_arg *kw_record_next(struct kw_record *rest, const char *field) {
    while (rest->end - rest->at >= 2) {
        rest->at += 2;
        if (kw_arg_equals(rest->at[-2], field)) return &rest->at[-1];
    }
    return NULL;
}

const struct kw_arg *kw_record_find(struct kw_record record, const char *field) {
    return kw_record_next(&record, field);
}

uint64_t kw_record_number(struct kw_record record, const char *field) {
    const struct kw_arg *value = kw_record_find(record, field);
    uint64_t number;
    return value && kw_arg_uint(*value, UINT64_MAX, &number) ? number : 0;
}
