/* Who has sent a flush. A proxy passes this to the metadata service, which stores it as an event. Thread-safe. */
#pragma once

#include "base/arg.h"
#include "base/str.h"

enum kw_flush_kind {
    KW_FLUSH_ALL,
    KW_FLUSH_DATABASE,
    KW_FLUSH_SCRIPT, /* a script or function that can call either command */
    KW_FLUSH_KINDS,
};

struct kw_flush_report {
    enum kw_flush_kind kind;
    unsigned database;
    struct kw_arg address, user; /* borrowed; of the client */
};

/* Appends "KIND DATABASE ADDRESS USER". The event history stores this text. */
void kw_flush_report_encode(const struct kw_flush_report *report, struct kw_str *out);
/* Returns false if `text` does not have that form. The report borrows from it. */
bool kw_flush_report_parse(struct kw_flush_report *report, struct kw_arg text);

/* Appends a sentence for operators. */
void kw_flush_report_describe(const struct kw_flush_report *report, struct kw_str *out);

/* Returns a hash of everything but the client's port, to recognize an application that flushes routinely. */
uint32_t kw_flush_report_fingerprint(const struct kw_flush_report *report);
