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

static const char *const stage_names[] = {
    [KW_STAGE_PREPARE] = "prepare", [KW_STAGE_COPY] = "copy",       [KW_STAGE_MOVE] = "move",
    [KW_STAGE_CLEAN] = "clean",     [KW_STAGE_DISCARD] = "discard",
};
static const struct kw_arg none;

uint64_t kw_family_mover_record_version(const struct kw_family_mover *mover, const char *key) {
    return kw_meta_state_version(kw_family_mover_metadata(mover), KW_META_FAMILIES, key);
}

struct kw_arg kw_family_mover_record_value(const struct kw_family_mover *mover, const char *key) {
    return kw_meta_state_value(kw_family_mover_metadata(mover), KW_META_FAMILIES, key);
}

struct kw_families *kw_family_mover_record_parse(struct kw_arg lines) {
    char why[160], *text = kw_strndup(lines.data, lines.len);
    struct kw_families *families = kw_families_new(text, why, sizeof(why));
    kw_free(text);
    return families;
}

uint64_t kw_family_mover_record_serial(const struct kw_family_mover *mover) {
    uint64_t change = kw_family_mover_record_version(mover, KW_FAMILIES_CHANGE);
    return change ? change : kw_family_mover_record_version(mover, KW_FAMILIES_ROW);
}

bool kw_family_mover_record_delays_slots(const struct kw_meta_state *state, const struct kw_probe *target) {
    if (kw_meta_state_version(state, KW_META_FAMILIES, KW_FAMILIES_CHANGE)) return true;

    bool has_families = kw_meta_state_value(state, KW_META_FAMILIES, KW_FAMILIES_ROW).len > 0;
    if (!has_families) return false;
    if (!target || !target->info.has_module) return false;
    return (uint64_t)target->info.families_serial != kw_meta_state_version(state, KW_META_FAMILIES, KW_FAMILIES_ROW);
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
        mover->outcome.in_doubt = code == KW_EINDOUBT || kw_family_mover_state_must_complete(mover->state);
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

    mover->task.refs++; /* on_recorded() releases it */
    on_recorded(mover, err, NULL);
}

static void add_write(struct kw_str *group, const struct kw_family_mover *mover, const char *key, struct kw_arg value) {
    uint64_t version = kw_family_mover_record_version(mover, key);
    struct kw_meta_record record = kw_meta_record_set(KW_META_FAMILIES, key, value.data, value.len, version);
    if (value.data || version) kw_meta_record_encode(group, &record);
}

void kw_family_mover_record_write(struct kw_family_mover *mover, struct kw_arg event, struct kw_arg active,
                                  struct kw_arg change) {
    struct kw_str group = {0};
    if (event.data) add_write(&group, mover, KW_FAMILIES_EVENT, event);
    if (active.data) add_write(&group, mover, KW_FAMILIES_ROW, active);
    add_write(&group, mover, KW_FAMILIES_CHANGE, change);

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

/* Writes the change record of the current state, and the active families unless they are NULL. */
static void write_change(struct kw_family_mover *mover, struct kw_arg event, const struct kw_families *active) {
    enum kw_mover_stage stage = kw_family_mover_state_stage(mover->state);
    KW_ASSERT(mover->state == kw_family_mover_state_first_of(stage));

    struct kw_str text = {0};
    kw_str_printf(&text, "%s %" PRIu64 " %s\n%s" SEPARATOR "%s", stage_names[stage], mover->largest,
                  mover->description.data, kw_families_text(mover->from), kw_families_text(mover->to));
    struct kw_arg lines = active ? kw_arg_of(kw_families_text(active)) : none;
    kw_family_mover_record_write(mover, event, lines, (struct kw_arg){text.data, text.len});
    kw_str_deinit(&text);
}

void kw_family_mover_record_change(struct kw_family_mover *mover, enum kw_mover_state state) {
    bool decides_outcome = kw_family_mover_state_is_deleting(state) && !kw_family_mover_state_is_deleting(mover->state);
    struct kw_arg event = none;
    if (decides_outcome) event = announce(mover);
    kw_family_mover_state_enter(mover, state);

    if (event.data) {
        /* The change has succeeded. One atomic write activates the new families and condemns the originals. */
        write_change(mover, event, mover->to);
    } else if (!kw_family_mover_record_version(mover, KW_FAMILIES_ROW)) {
        /* A proxy stores its configured families if none are recorded, which must not happen during a change. */
        write_change(mover, none, mover->from);
    } else if (state == KW_MOVER_RECORDING_COPY) {
        /* The proxies keep the old families, but reserve the new names, which hides the copies. */
        struct kw_families *reserving = kw_family_change_succeed(mover->to, mover->from);
        write_change(mover, none, reserving);
        kw_families_free(reserving);
    } else {
        write_change(mover, none, NULL);
    }
}

void kw_family_mover_record_result(struct kw_family_mover *mover) {
    bool is_announced = kw_family_mover_state_is_deleting(mover->state);
    struct kw_arg event = none;
    if (!is_announced) event = announce(mover);

    bool has_moved = mover->state == KW_MOVER_CLEANING;
    kw_family_mover_state_enter(mover, has_moved ? KW_MOVER_RECORDING_MOVED : KW_MOVER_RECORDING_UNMOVED);

    const struct kw_families *result = mover->outcome.error ? mover->from : mover->to;
    kw_family_mover_record_write(mover, event, kw_arg_of(kw_families_text(result)), none);
}

/* Before the copy, any key under a new name belongs to a client, so the nodes must not discard anything. */
void kw_family_mover_record_failure(struct kw_family_mover *mover) {
    KW_ASSERT(mover->outcome.error);
    if (kw_family_mover_state_stage(mover->state) == KW_STAGE_PREPARE)
        kw_family_mover_record_result(mover);
    else
        kw_family_mover_record_change(mover, KW_MOVER_RECORDING_DISCARD);
}

static enum kw_mover_stage parse_stage(struct kw_arg name) {
    for (unsigned stage = KW_STAGE_PREPARE; stage < KW_ARRAY_LEN(stage_names); stage++)
        if (kw_arg_equals(name, stage_names[stage])) return (enum kw_mover_stage)stage;
    return KW_STAGE_NONE;
}

/* Reads a change record into the mover. Returns its stage, or KW_STAGE_NONE if a newer version wrote it. */
static enum kw_mover_stage load_change(struct kw_family_mover *mover, struct kw_arg rest) {
    enum kw_mover_stage stage = parse_stage(kw_arg_cut(&rest, ' '));
    if (stage == KW_STAGE_NONE) return KW_STAGE_NONE;

    bool has_size = kw_arg_uint(kw_arg_cut(&rest, ' '), UINT64_MAX, &mover->largest);
    struct kw_arg description = kw_arg_cut(&rest, '\n');
    const char *separator = memmem(rest.data, rest.len, SEPARATOR, strlen(SEPARATOR));
    if (!has_size || !separator) return KW_STAGE_NONE;

    size_t from_len = (size_t)(separator - rest.data);
    size_t to_offset = from_len + strlen(SEPARATOR);
    kw_str_append(&mover->description, description.data, description.len);
    mover->from = kw_family_mover_record_parse((struct kw_arg){rest.data, from_len});
    mover->to = kw_family_mover_record_parse((struct kw_arg){rest.data + to_offset, rest.len - to_offset});
    if (!mover->from || !mover->to) return KW_STAGE_NONE;
    return stage;
}

/*
 * Always writes a record, even if the stage stays the same. That raises the serial, so a node that has heard from this
 * leader rejects any delayed command of the former one.
 */
void kw_family_mover_record_resume(struct kw_family_mover *mover, struct kw_arg change) {
    enum kw_mover_stage stage = load_change(mover, change);
    if (stage == KW_STAGE_NONE) {
        kw_family_mover_end_change(mover);
        return;
    }

    enum kw_mover_state recorded = kw_family_mover_state_first_of(stage);
    if (kw_family_mover_state_must_complete(recorded)) {
        if (recorded == KW_MOVER_RECORDING_MOVE) mover->paused_ms = kw_clock_ms();
        kw_family_mover_state_enter(mover, recorded);
        kw_family_mover_record_change(mover, recorded);
    } else {
        kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "the metadata leader changed");
        kw_family_mover_state_enter(mover, recorded);
        kw_family_mover_record_failure(mover);
    }
}
