/*
 * Decodes GROUP records, whose value is a sequence of encoded records. All must be writes to distinct targets, so that
 * every precondition can be checked before the first write.
 */
#include <string.h>

#include "base/error.h"
#include "raft/state/record.h"

int kw_group_next(const struct kw_record *group, size_t *at, struct kw_record *out) {
    const unsigned char *bytes = group->value;
    size_t used = 0;
    if (*at == group->value_len) return 0;
    if (bytes[*at] == KW_RECORD_GROUP) return KW_EPROTOCOL; /* groups do not nest */
    int rc = kw_record_decode(out, bytes + *at, group->value_len - *at, &used);
    *at += used;
    return rc == 0 ? 1 : rc;
}

static bool is_map(const struct kw_record *record) {
    return record->type == KW_RECORD_MAP || record->type == KW_RECORD_DETACH;
}

static bool can_be_part(const struct kw_record *record) {
    bool write = record->type == KW_RECORD_PUT || record->type == KW_RECORD_DELETE || is_map(record);
    return write && !kw_record_has_id(record) && kw_record_check(record) == 0;
}

static bool same_target(const struct kw_record *a, const struct kw_record *b) {
    if (is_map(a) || is_map(b)) return is_map(a) && is_map(b);
    return a->table == b->table && a->key_len == b->key_len && memcmp(a->key, b->key, a->key_len) == 0;
}

int kw_group_read(struct kw_record parts[KW_GROUP_MAX], unsigned *count, const struct kw_record *group) {
    size_t at = 0;
    int rc;
    *count = 0;
    for (struct kw_record part; (rc = kw_group_next(group, &at, &part)) > 0; parts[(*count)++] = part) {
        if (*count == KW_GROUP_MAX || !can_be_part(&part)) return KW_EINVALID;
        for (unsigned i = 0; i < *count; i++) {
            if (same_target(&parts[i], &part)) return KW_EINVALID;
        }
    }
    return rc == 0 && *count > 0 ? 0 : KW_EINVALID;
}
