/* Test helper that applies records to the state machine one at a time. */
#pragma once

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/str.h"
#include "meta/machine/machine.h"
#include "meta/state/entry.h"
#include "meta/state/format_level.h"
#include "meta/state/record.h"
#include "meta/state/state.h"

static void store_result(void *ctx, unsigned nth, const struct kw_meta_record_result *result) {
    assert_int_equal(nth, 0);
    *(struct kw_meta_record_result *)ctx = *result;
}

/* Applies the record as the next entry of the log. */
static struct kw_meta_record_result next(struct kw_meta_state *meta, const struct kw_meta_record *record) {
    struct kw_str entry = {0};
    struct kw_meta_record_result result = {.code = 1};
    kw_entry_begin(&entry, 0);
    kw_meta_record_encode(&entry, record);
    kw_entry_end(&entry, 1);
    assert_int_equal(
        kw_meta_machine_apply(meta, kw_meta_state_index(meta) + 1, entry.data, entry.len, store_result, &result), 0);
    kw_str_deinit(&entry);
    return result;
}
