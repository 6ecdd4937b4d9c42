/* Encodes and words the report of a flush. */
#include "cluster/flush_report.h"

#include "base/hash.h"

static const char *const kind_names[KW_FLUSH_KINDS] = {"FLUSHALL", "FLUSHDB", "script"};

void kw_flush_report_encode(const struct kw_flush_report *report, struct kw_str *out) {
    kw_str_printf(out, "%s %u %.*s %.*s", kind_names[report->kind], report->database, (int)report->address.len,
                  report->address.data, (int)report->user.len, report->user.data);
}

bool kw_flush_report_parse(struct kw_flush_report *report, struct kw_arg text) {
    struct kw_arg name = kw_arg_cut(&text, ' ');
    uint64_t database;
    if (!kw_arg_uint(kw_arg_cut(&text, ' '), UINT8_MAX, &database)) return false;
    struct kw_arg address = kw_arg_cut(&text, ' ');
    for (enum kw_flush_kind kind = 0; kind < KW_FLUSH_KINDS; kind++) {
        if (!kw_arg_equals(name, kind_names[kind])) continue;
        *report = (struct kw_flush_report){kind, (unsigned)database, address, text};
        return true;
    }
    return false;
}

void kw_flush_report_describe(const struct kw_flush_report *report, struct kw_str *out) {
    kw_str_printf(out, "User '%.*s' at %.*s ", (int)report->user.len, report->user.data, (int)report->address.len,
                  report->address.data);
    switch (report->kind) {
    case KW_FLUSH_ALL: kw_str_append_text(out, "sent FLUSHALL."); break;
    case KW_FLUSH_DATABASE: kw_str_printf(out, "sent FLUSHDB in database %u.", report->database); break;
    default: kw_str_printf(out, "ran a script in database %u that can call FLUSHDB or FLUSHALL.", report->database);
    }
}

uint32_t kw_flush_report_fingerprint(const struct kw_flush_report *report) {
    struct kw_flush_report sender = *report;
    const char *colon = memrchr(sender.address.data, ':', sender.address.len);
    if (colon) sender.address.len = (size_t)(colon - sender.address.data);

    struct kw_str text = {0};
    kw_flush_report_encode(&sender, &text);
    uint32_t hash = kw_fnv1a_text(KW_FNV1A_INIT, text.data);
    kw_str_deinit(&text);
    return hash;
}
