/* Judges the follower's record. The record only gets older once the follower is dead, so that needs no other signal. */
#include "cluster/backup_log.h"

#include "base/json.h"
#include "base/printable.h"

/* deploy/monitoring/alerts.yml has the same limits. An upload is normally up to 20 seconds behind, with its report. */
enum { LATE_S = 40, GAP_SHOWN_S = 3600, TEXT_SIZE = 400 };

static json_t *parse(struct kw_arg record) {
    return record.len > 0 ? json_loadb(record.data, record.len, 0, NULL) : NULL;
}

static int64_t time_of(const json_t *record, const char *name) {
    int64_t time_ms = json_integer_value(json_object_get(record, name));
    return time_ms > 0 ? time_ms : 0;
}

static long long age_s(int64_t time_ms, int64_t now_ms) {
    return now_ms > time_ms ? (now_ms - time_ms) / 1000 : 0;
}

static struct kw_backup_log_ages ages_of(const json_t *record, int64_t now_ms) {
    struct kw_backup_log_ages ages = {-1, -1, -1};
    if (!json_is_object(record)) return ages;
    int64_t started_ms = time_of(record, "started"), point_ms = time_of(record, "point");
    int64_t uploaded_ms = time_of(record, "uploaded"), gap_ms = time_of(record, "gap");
    ages.point_s = age_s(point_ms > 0 ? point_ms : started_ms, now_ms);
    if (json_object_get(record, "uploaded") != NULL)
        ages.upload_s = age_s(uploaded_ms > 0 ? uploaded_ms : started_ms, now_ms);
    if (gap_ms > 0) ages.gap_s = age_s(gap_ms, now_ms);
    return ages;
}

struct kw_backup_log_ages kw_backup_log_ages(struct kw_arg record, int64_t now_ms) {
    json_t *parsed = parse(record);
    struct kw_backup_log_ages ages = ages_of(parsed, now_ms);
    json_decref(parsed);
    return ages;
}

static const char *text_of(const json_t *record, const char *name, char out[TEXT_SIZE]) {
    const char *text = json_string_value(json_object_get(record, name));
    kw_printable_copy(out, TEXT_SIZE, kw_arg_of(text != NULL ? text : ""));
    return out;
}

static enum kw_backup_log_state warn(const json_t *record, int64_t now_ms, struct kw_str *out) {
    char host[TEXT_SIZE], obstacle[TEXT_SIZE];
    struct kw_backup_log_ages ages = ages_of(record, now_ms);
    (void)text_of(record, "host", host);
    (void)text_of(record, "obstacle", obstacle);
    if (ages.point_s > LATE_S && now_ms - time_of(record, "updated") >= KW_BACKUP_LOG_SILENT_MS) {
        kw_str_printf(
            out,
            "The backup log has had no restore point for %llds, because its follower on host %s is not running "
            "or is cut off. The writes since then cannot be restored. Start `keyway-cli backup follow` again, "
            "or run `keyway-cli backup unfollow` if you no longer want a log.",
            ages.point_s, host);
    } else if (ages.point_s > LATE_S) {
        kw_str_printf(out,
                      "The backup log has had no restore point for %llds%s%s. The writes since then cannot be restored "
                      "yet. Check the output of `keyway-cli backup follow` on host %s.",
                      ages.point_s, obstacle[0] != '\0' ? ", because " : "", obstacle, host);
    } else if (ages.upload_s > LATE_S) {
        kw_str_printf(out,
                      "The upload of the backup log is %llds behind. If this site is lost, so are the writes since "
                      "then. Check the output of `keyway-cli backup follow` on host %s.",
                      ages.upload_s, host);
    } else if (ages.gap_s >= 0 && ages.gap_s < GAP_SHOWN_S) {
        kw_str_printf(out,
                      "The backup log had a gap %llds ago, so the times just before that cannot be restored. "
                      "`keyway-cli backup list` shows them. The output of `keyway-cli backup follow` on host %s has "
                      "the cause.",
                      ages.gap_s, host);
        return KW_BACKUP_LOG_HAD_GAP;
    } else {
        return KW_BACKUP_LOG_FINE;
    }
    return KW_BACKUP_LOG_BEHIND;
}

enum kw_backup_log_state kw_backup_log_warn(struct kw_arg record, int64_t now_ms, struct kw_str *out) {
    json_t *parsed = parse(record);
    enum kw_backup_log_state state = warn(parsed, now_ms, out);
    json_decref(parsed);
    return state;
}
