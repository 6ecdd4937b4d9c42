/*
 * A change is recorded at the start of each stage (mover_internal.h). The record is
 *
 *   STAGE LARGEST-KEY-BYTES DESCRIPTION, the lines of the old families, a line "->", and the new lines
 *
 * The version of the latest record is the serial of the nodes' state, so they reject a former leader.
 */
#include <inttypes.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "cluster/keyspace/family_change.h"
#include "meta/families/mover_internal.h"

#define SEPARATOR "\n->\n"

static const char *const stage_names[] = {"prepare", "copy", "move", "clean", "discard"};
static const struct kw_arg none;

uint64_t kw_family_mover_record_version(const struct kw_family_mover *mover, const char *key) {
    return kw_meta_state_version(kw_family_mover_state(mover), KW_META_FAMILIES, key);
}

struct kw_arg kw_family_mover_record_value(const struct kw_family_mover *mover, const char *key) {
    return kw_meta_state_value(kw_family_mover_state(mover), KW_META_FAMILIES, key);
}

struct kw_families *kw_family_mover_record_parse(struct kw_arg lines) {
    char why[160], *text = kw_strndup(lines.data, lines.len);
    struct kw_families *families = kw_families_new(text, why, sizeof(why));
    kw_free(text);
    return families;
}

bool kw_family_mover_record_delays_slots(const struct kw_meta_state *state, const struct kw_probe *target) {
    uint64_t version = kw_meta_state_version(state, KW_META_FAMILIES, KW_FAMILIES_ROW);
    bool has_families = kw_meta_state_value(state, KW_META_FAMILIES, KW_FAMILIES_ROW).len > 0;
    return kw_meta_state_version(state, KW_META_FAMILIES, KW_FAMILIES_CHANGE) ||
           (has_families && target && target->info.has_module && (uint64_t)target->info.families_serial != version);
}

/* After a failure, the committed records decide how to go on, as they do for a new leader. */
static void on_recorded(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_family_mover *mover = ctx;
    KW_ASSERT(mover->is_recording);
    mover->is_recording = false;
    mover->recorded_ms = kw_clock_ms();
    if (!code && result) code = result->code;
    mover->has_caught_up = code == 0;
    if (code && !mover->task.closing) {
        kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "the metadata service cannot record the change (%s)",
                                   kw_error_text(code));
        mover->outcome.in_doubt =
            code == KW_EINDOUBT || mover->stage == KW_STAGE_MOVE || mover->stage == KW_STAGE_CLEAN;
        mover->restarts = false;
        kw_family_mover_end_change(mover);
    }
    kw_task_schedule(&mover->task, code ? KW_MOVER_RETRY_MS : 0);
    kw_task_unref(&mover->task);
}

void kw_family_mover_record_submit(struct kw_family_mover *mover, const struct kw_meta_record *record) {
    KW_ASSERT(!mover->is_recording);
    mover->is_recording = true;
    int err = kw_task_submit(&mover->task, record, NULL, 0, on_recorded, mover);
    if (!err) return;
    mover->task.refs++;
    on_recorded(mover, err, NULL);
}

static void add_write(struct kw_str *group, const struct kw_family_mover *mover, const char *key, struct kw_arg value) {
    uint64_t version = kw_family_mover_record_version(mover, key);
    struct kw_meta_record record = kw_meta_record_set(KW_META_FAMILIES, key, value.data, value.len, version);
    if (value.data || version) kw_meta_record_encode(group, &record);
}

void kw_family_mover_record_write(struct kw_family_mover *mover, enum kw_mover_step step, struct kw_arg event,
                                  struct kw_arg active, struct kw_arg change) {
    struct kw_str group = {0};
    if (event.data) add_write(&group, mover, KW_FAMILIES_EVENT, event);
    if (active.data) add_write(&group, mover, KW_FAMILIES_ROW, active);
    add_write(&group, mover, KW_FAMILIES_CHANGE, change);
    mover->step = step;
    mover->deadline_ms = 0;
    kw_family_mover_record_submit(
        mover, &(struct kw_meta_record){.type = KW_META_RECORD_GROUP, .value = group.data, .value_len = group.len});
    kw_str_deinit(&group);
}

/* Logs the outcome, and returns the event, if any. */
static struct kw_arg announce(struct kw_family_mover *mover) {
    struct kw_family_outcome *outcome = &mover->outcome;
    uint64_t pause_ms = mover->paused_ms ? kw_clock_ms() - mover->paused_ms : 0;
    mover->paused_ms = mover->failing_ms = mover->largest = 0;
    if (outcome->error) {
        kw_log(KW_LOG_NOTICE, "families: Abandoned a change: %s.", outcome->error);
        return none;
    }
    if (outcome->keys) {
        kw_str_printf(&mover->description, " Moved %" PRIu64 " %s, which paused for %" PRIu64 " ms.", outcome->keys,
                      outcome->keys == 1 ? "key" : "keys", pause_ms);
    }
    kw_log(KW_LOG_NOTICE, "families: %s", mover->description.data);
    return kw_arg_of(mover->description.data);
}

/*
 * While there are copies, the proxies reserve their names, which hides them. A proxy must not store its configured
 * families during a change, so the active ones always exist.
 */
void kw_family_mover_record_change(struct kw_family_mover *mover, enum kw_mover_stage stage) {
    struct kw_arg event = stage >= KW_STAGE_CLEAN && mover->stage < KW_STAGE_CLEAN ? announce(mover) : none;
    struct kw_families *guard = stage == KW_STAGE_COPY ? kw_family_change_succeed(mover->to, mover->from) : NULL;
    const struct kw_families *active = event.data                                               ? mover->to
                                       : kw_family_mover_record_version(mover, KW_FAMILIES_ROW) ? guard
                                                                                                : mover->from;
    struct kw_str text = {0};
    kw_str_printf(&text, "%s %" PRIu64 " %s\n%s" SEPARATOR "%s", stage_names[stage], mover->largest,
                  mover->description.data, kw_families_text(mover->from), kw_families_text(mover->to));
    mover->stage = stage;
    kw_family_mover_record_write(mover, KW_MOVER_RECORDING, event, active ? kw_arg_of(kw_families_text(active)) : none,
                                 (struct kw_arg){text.data, text.len});
    kw_str_deinit(&text);
    kw_families_free(guard);
}

void kw_family_mover_record_result(struct kw_family_mover *mover) {
    struct kw_arg event = mover->stage < KW_STAGE_CLEAN ? announce(mover) : none;
    kw_family_mover_record_write(mover, KW_MOVER_FINISHING, event,
                                 kw_arg_of(kw_families_text(mover->outcome.error ? mover->from : mover->to)), none);
}

/* Returns false if a newer version wrote the record. */
static bool load_change(struct kw_family_mover *mover, struct kw_arg rest) {
    struct kw_arg stage = kw_arg_cut(&rest, ' ');
    for (mover->stage = KW_STAGE_PREPARE; !kw_arg_equals(stage, stage_names[mover->stage]); mover->stage++)
        if (mover->stage == KW_STAGE_DISCARD) return false;
    bool is_valid = kw_arg_uint(kw_arg_cut(&rest, ' '), UINT64_MAX, &mover->largest);
    struct kw_arg description = kw_arg_cut(&rest, '\n');
    const char *separator = memmem(rest.data, rest.len, SEPARATOR, strlen(SEPARATOR));
    if (!is_valid || !separator) return false;
    size_t first = (size_t)(separator - rest.data), second = first + strlen(SEPARATOR);
    kw_str_append(&mover->description, description.data, description.len);
    mover->from = kw_family_mover_record_parse((struct kw_arg){rest.data, first});
    mover->to = kw_family_mover_record_parse((struct kw_arg){rest.data + second, rest.len - second});
    return mover->from && mover->to;
}

void kw_family_mover_record_resume(struct kw_family_mover *mover, struct kw_arg change) {
    if (!load_change(mover, change)) {
        kw_family_mover_end_change(mover);
    } else if (mover->stage == KW_STAGE_MOVE || mover->stage == KW_STAGE_CLEAN) {
        mover->paused_ms = mover->stage == KW_STAGE_MOVE ? kw_clock_ms() : 0;
        kw_family_mover_record_change(mover, mover->stage);
    } else {
        kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "the metadata leader changed");
        if (mover->stage == KW_STAGE_PREPARE)
            kw_family_mover_record_result(mover);
        else
            kw_family_mover_record_change(mover, KW_STAGE_DISCARD);
    }
}
