/*
 * A change is recorded twice: before the nodes search for its keys, and before the first key moves. A new leader
 * abandons it after the first record, and completes it after the second. The record is
 *
 *   prepare|move LARGEST-KEY-BYTES DESCRIPTION, the lines of the old families, a line "->", and the new lines
 *
 * The version of the latest record is the serial of the nodes' state, so they reject a former leader.
 */
#include <inttypes.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "meta/families/move_internal.h"

#define SEPARATOR "\n->\n"

const struct kw_meta_state *kw_mover_state(const struct kw_family_mover *mover) {
    return kw_raft_node_state(mover->task.raft_node);
}

uint64_t kw_mover_version(const struct kw_family_mover *mover, const char *key) {
    return kw_meta_state_version(kw_mover_state(mover), KW_META_FAMILIES, key);
}

struct kw_arg kw_mover_value(const struct kw_family_mover *mover, const char *key) {
    return kw_meta_state_value(kw_mover_state(mover), KW_META_FAMILIES, key);
}

struct kw_families *kw_mover_parse(struct kw_arg lines) {
    char why[160], *text = kw_strndup(lines.data, lines.len);
    struct kw_families *families = kw_families_new(text, why, sizeof(why));
    kw_free(text);
    return families;
}

bool kw_families_delay_slots(const struct kw_meta_state *state, const struct kw_probe *target) {
    uint64_t version = kw_meta_state_version(state, KW_META_FAMILIES, KW_FAMILIES_ROW);
    bool has_families = kw_meta_state_value(state, KW_META_FAMILIES, KW_FAMILIES_ROW).len > 0;
    return kw_meta_state_version(state, KW_META_FAMILIES, KW_FAMILIES_CHANGE) ||
           (has_families && target && target->info.has_module && (uint64_t)target->info.families_serial != version);
}

/* After a failure, the committed records decide how to go on, as they do for a new leader. */
static void on_recorded(void *ctx, int code, const struct kw_record_result *result) {
    struct kw_family_mover *mover = ctx;
    KW_ASSERT(mover->is_recording);
    mover->is_recording = false;
    if (!code && result) code = result->code;
    mover->has_caught_up = code == 0;
    if (code && !mover->task.closing) {
        kw_mover_reject(mover, KW_FAMILY_BUSY, "the metadata service cannot record the change (%s)",
                        kw_error_text(code));
        mover->outcome.in_doubt = code == KW_EINDOUBT || mover->step >= KW_MOVER_DECIDING;
        kw_mover_end_change(mover);
    }
    kw_task_schedule(&mover->task, code ? KW_MOVER_RETRY_MS : 0);
    kw_task_unref(&mover->task);
}

void kw_mover_submit(struct kw_family_mover *mover, const struct kw_record *record) {
    KW_ASSERT(!mover->is_recording);
    mover->is_recording = true;
    int err = kw_task_submit(&mover->task, record, NULL, 0, on_recorded, mover);
    if (!err) return;
    mover->task.refs++;
    on_recorded(mover, err, NULL);
}

static void add_write(struct kw_str *group, const struct kw_family_mover *mover, const char *key, struct kw_arg value) {
    uint64_t version = kw_mover_version(mover, key);
    struct kw_record record = kw_record_set(KW_META_FAMILIES, key, value.data, value.len, version);
    if (value.data || version) kw_record_encode(group, &record);
}

void kw_mover_record(struct kw_family_mover *mover, enum kw_mover_step step, struct kw_arg event, struct kw_arg active,
                     struct kw_arg change) {
    struct kw_str group = {0};
    if (event.data) add_write(&group, mover, KW_FAMILIES_EVENT, event);
    if (active.data) add_write(&group, mover, KW_FAMILIES_ROW, active);
    add_write(&group, mover, KW_FAMILIES_CHANGE, change);
    mover->step = step;
    mover->deadline_ms = 0;
    kw_mover_submit(mover, &(struct kw_record){.type = KW_RECORD_GROUP, .value = group.data, .value_len = group.len});
    kw_str_deinit(&group);
}

void kw_mover_record_change(struct kw_family_mover *mover, enum kw_mover_step step) {
    KW_ASSERT(step == KW_MOVER_PREPARING || step == KW_MOVER_DECIDING);
    static const struct kw_arg none;
    struct kw_str text = {0};
    kw_str_printf(&text, "%s %" PRIu64 " %s\n%s" SEPARATOR "%s", step == KW_MOVER_DECIDING ? "move" : "prepare",
                  mover->largest, mover->description.data, kw_families_text(mover->from), kw_families_text(mover->to));
    /* A proxy must not store its configured families in the meantime. */
    kw_mover_record(mover, step, none, kw_mover_version(mover, KW_FAMILIES_ROW) ? none : kw_arg_of(""),
                    (struct kw_arg){text.data, text.len});
    kw_str_deinit(&text);
}

void kw_mover_record_result(struct kw_family_mover *mover) {
    static const struct kw_arg none;
    struct kw_family_outcome *outcome = &mover->outcome;
    if (outcome->error) {
        kw_log(KW_LOG_NOTICE, "families: Abandoned a change: %s.", outcome->error);
        kw_mover_record(mover, KW_MOVER_FINISHING, none, kw_arg_of(kw_families_text(mover->from)), none);
        return;
    }
    if (mover->original) { /* no proxy has used the new names, so they need not stay reserved */
        kw_families_free(mover->to);
        mover->to = mover->original;
        mover->original = NULL;
    }
    outcome->pause_ms = mover->paused_ms ? kw_clock_ms() - mover->paused_ms : 0;
    if (outcome->keys) {
        kw_str_printf(&mover->description, " Moved %" PRIu64 " %s, which paused for %" PRIu64 " ms.", outcome->keys,
                      outcome->keys == 1 ? "key" : "keys", outcome->pause_ms);
    }
    kw_log(KW_LOG_NOTICE, "families: %s", mover->description.data);
    kw_mover_record(mover, KW_MOVER_FINISHING, kw_arg_of(mover->description.data),
                    kw_arg_of(kw_families_text(mover->to)), none);
}

bool kw_mover_load_change(struct kw_family_mover *mover, struct kw_arg rest, bool *is_decided) {
    *is_decided = kw_arg_equals(kw_arg_cut(&rest, ' '), "move");
    bool is_valid = kw_arg_uint(kw_arg_cut(&rest, ' '), UINT64_MAX, &mover->largest);
    struct kw_arg description = kw_arg_cut(&rest, '\n');
    const char *separator = memmem(rest.data, rest.len, SEPARATOR, strlen(SEPARATOR));
    if (!is_valid || !separator) return false;
    size_t first = (size_t)(separator - rest.data), second = first + strlen(SEPARATOR);
    kw_str_append(&mover->description, description.data, description.len);
    mover->from = kw_mover_parse((struct kw_arg){rest.data, first});
    mover->to = kw_mover_parse((struct kw_arg){rest.data + second, rest.len - second});
    return mover->from && mover->to;
}

void kw_mover_resume(struct kw_family_mover *mover, struct kw_arg change) {
    bool is_decided;
    if (!kw_mover_load_change(mover, change, &is_decided)) {
        kw_mover_end_change(mover);
    } else if (is_decided) {
        mover->paused_ms = kw_clock_ms();
        kw_mover_record_change(mover, KW_MOVER_DECIDING);
    } else {
        kw_mover_reject(mover, KW_FAMILY_BUSY, "the metadata leader changed");
        kw_mover_record_result(mover);
    }
}
