/*
 * The format of records and of groups of records. A record is
 *
 *   u8 type, u8 version, u16 flags, u32 length of the rest
 *   [16-byte request ID, if flagged]
 *   [u64 expect] [u16 table, u16 key length, key] [value: the remaining bytes]
 *
 * `layouts` lists the parts of each type. A new type or version needs a new format level (format_level.h). Decoding
 * does not copy.
 */
#include "meta/state/record.h"

#include <string.h>

#include "base/error.h"
#include "cluster/acl/user_change.h"
#include "raft/pages/bytes.h"

enum { FLAG_REQUEST_ID = 1, FLAGS_KNOWN = FLAG_REQUEST_ID, HEADER = 8 };

const struct kw_meta_table_limits kw_meta_tables[KW_META_TABLE_COUNT] = {
#define X(id, text, key, value, count) {text, key, value, count},
    KW_META_TABLES(X)
#undef X
};

enum part { PART_EXPECT = 1, PART_KEY = 2, PART_VALUE = 4 };

struct layout {
    unsigned char type, version;
    unsigned parts;
};

/* One row per type and version. The newest version of a type comes last. */
static const struct layout layouts[] = {
    {KW_META_RECORD_PUT, 1, PART_EXPECT | PART_KEY | PART_VALUE},
    {KW_META_RECORD_DELETE, 1, PART_EXPECT | PART_KEY},
    {KW_META_RECORD_MAP, 1, PART_EXPECT | PART_VALUE},
    {KW_META_RECORD_DETACH, 1, PART_EXPECT},
    {KW_META_RECORD_RESTORE, 1, PART_VALUE},
    {KW_META_RECORD_NOP, 1, PART_VALUE},
    {KW_META_RECORD_GROUP, 1, PART_VALUE},
    {KW_META_RECORD_LEVEL, 1, PART_VALUE},
    {KW_META_RECORD_LOCK, 1, PART_VALUE},
    {KW_META_RECORD_LOCK_PREFIX, 1, PART_VALUE},
    {KW_META_RECORD_MERGE, 1, PART_VALUE},
    {KW_META_RECORD_USERS, 1, PART_EXPECT | PART_VALUE},
};

/* Returns the layout for a type and version (0: the newest), or NULL. */
static const struct layout *layout_find(unsigned type, unsigned version) {
    const struct layout *found = NULL;
    for (size_t i = 0; i < KW_ARRAY_LEN(layouts); i++) {
        const struct layout *row = &layouts[i];
        if (row->type == type && (version == 0 || row->version == version)) found = row;
    }
    return found;
}

enum kw_meta_table kw_meta_record_find_table(const char *name, size_t len) {
    unsigned i = 0;
    while (i < KW_META_TABLE_COUNT && !kw_arg_is(&(struct kw_arg){name, len}, kw_meta_tables[i].name)) i++;
    return (enum kw_meta_table)i;
}

bool kw_meta_record_has_id(const struct kw_meta_record *record) {
    static const unsigned char none[KW_REQUEST_ID_SIZE];
    return memcmp(record->request_id, none, sizeof(none)) != 0;
}

/* Validates the value of a GROUP, USERS or LEVEL record. */
static int check_value(const struct kw_meta_record *record) {
    struct kw_meta_record parts[KW_GROUP_MAX];
    unsigned level, count;
    uint32_t since;
    if (record->type == KW_META_RECORD_GROUP) return kw_meta_record_group_read(parts, &count, record);
    if (record->type == KW_META_RECORD_USERS)
        return kw_user_change_is_valid((struct kw_arg){record->value, record->value_len}) ? 0 : KW_EINVALID;
    bool valid = record->type != KW_META_RECORD_LEVEL || kw_meta_record_level_read(record, &level, &since);
    return valid ? 0 : KW_EINVALID;
}

int kw_meta_record_check(const struct kw_meta_record *record) {
    const struct layout *layout = layout_find((unsigned)record->type, 0);
    if (!layout) return KW_EINVALID;
    if (layout->parts & PART_KEY) {
        if (record->table >= KW_META_TABLE_COUNT) return KW_EINVALID;
        const struct kw_meta_table_limits *limits = &kw_meta_tables[record->table];
        if (record->key_len == 0 || record->key_len > limits->key_max) return KW_EINVALID;
        if ((layout->parts & PART_VALUE) && record->value_len > limits->value_max) return KW_EINVALID;
    }
    bool fits = !(layout->parts & PART_VALUE) || record->value_len <= KW_META_RECORD_BYTES_MAX - 64;
    return fits ? check_value(record) : KW_EINVALID;
}

void kw_meta_record_encode(struct kw_str *out, const struct kw_meta_record *record) {
    const struct layout *layout = layout_find((unsigned)record->type, 0);
    size_t start = out->len;
    bool id = kw_meta_record_has_id(record);
    KW_ASSERT(layout && (!(layout->parts & PART_KEY) || record->key_len <= UINT16_MAX));

    kw_str_append_number(out, 1, layout->type);
    kw_str_append_number(out, 1, layout->version);
    kw_str_append_number(out, 2, id ? FLAG_REQUEST_ID : 0);
    kw_str_append_number(out, 4, 0); /* length, filled in later */
    if (id) kw_str_append(out, record->request_id, sizeof(record->request_id));
    if (layout->parts & PART_EXPECT) kw_str_append_number(out, 8, record->expect);
    if (layout->parts & PART_KEY) {
        kw_str_append_number(out, 2, record->table);
        kw_str_append_number(out, 2, record->key_len);
        kw_str_append(out, record->key, record->key_len);
    }
    if (layout->parts & PART_VALUE) kw_str_append(out, record->value, record->value_len);
    size_t bytes = out->len - start;
    KW_ASSERT(bytes <= KW_META_RECORD_BYTES_MAX);
    kw_put32(out->data + start + 4, (uint32_t)(bytes - HEADER));
}

static int decode_body(struct kw_meta_record *out, const struct layout *layout, unsigned flags,
                       struct kw_reader *body) {
    if (flags & FLAG_REQUEST_ID) {
        const unsigned char *id = kw_reader_take(body, KW_REQUEST_ID_SIZE);
        if (id) memcpy(out->request_id, id, KW_REQUEST_ID_SIZE);
    }
    if (layout->parts & PART_EXPECT) out->expect = kw_reader_number(body, 8);
    if (layout->parts & PART_KEY) {
        out->table = (unsigned)kw_reader_number(body, 2);
        out->key_len = (size_t)kw_reader_number(body, 2);
        out->key = kw_reader_take(body, out->key_len);
    }
    if (layout->parts & PART_VALUE) {
        out->value_len = kw_reader_left(body);
        out->value = kw_reader_take(body, out->value_len);
    }
    bool id_as_flagged = kw_meta_record_has_id(out) == ((flags & FLAG_REQUEST_ID) != 0);
    return body->bad || kw_reader_left(body) > 0 || !id_as_flagged ? KW_EPROTOCOL : 0;
}

struct kw_meta_record kw_meta_record_level(unsigned char value[KW_LEVEL_VALUE], unsigned level) {
    kw_put32(value, level);
    kw_put32(value + 4, kw_format_level_since(level));
    return (struct kw_meta_record){.type = KW_META_RECORD_LEVEL, .value = value, .value_len = KW_LEVEL_VALUE};
}

bool kw_meta_record_level_read(const struct kw_meta_record *record, unsigned *level, uint32_t *since) {
    const unsigned char *value = record->value;
    if (record->type != KW_META_RECORD_LEVEL || record->value_len != KW_LEVEL_VALUE) return false;
    *level = kw_get32(value);
    *since = kw_get32(value + 4);
    return *level > 1;
}

static int group_next(const struct kw_meta_record *group, size_t *at, struct kw_meta_record *out);

/* Returns true if the record announces or contains a format that this process does not support. */
static bool needs_newer_format(const struct kw_meta_record *record) {
    struct kw_meta_record part;
    unsigned level;
    uint32_t since;
    int rc = 0;
    if (kw_meta_record_level_read(record, &level, &since)) return level > kw_format_level();
    if (record->type != KW_META_RECORD_GROUP) return false;
    for (size_t at = 0; (rc = group_next(record, &at, &part)) > 0;) continue;
    return rc == KW_EUNKNOWN;
}

int kw_meta_record_decode(struct kw_meta_record *out, const void *bytes, size_t len, size_t *used) {
    struct kw_reader reader = kw_reader_of(bytes, len);
    unsigned type = (unsigned)kw_reader_number(&reader, 1), version = (unsigned)kw_reader_number(&reader, 1);
    unsigned flags = (unsigned)kw_reader_number(&reader, 2);
    size_t body_len = (size_t)kw_reader_number(&reader, 4);
    const unsigned char *body = kw_reader_take(&reader, body_len);

    if (!body || type == 0 || version == 0 || body_len > KW_META_RECORD_BYTES_MAX - HEADER) return KW_EPROTOCOL;
    const struct layout *layout = layout_find(type, version);
    if (!layout || (flags & ~(unsigned)FLAGS_KNOWN) != 0) return KW_EUNKNOWN;
    *out = (struct kw_meta_record){.type = (enum kw_meta_record_type)type};
    *used = HEADER + body_len;
    struct kw_reader parts = {body, body + body_len, false};
    int rc = decode_body(out, layout, flags, &parts);
    return rc == 0 && needs_newer_format(out) ? KW_EUNKNOWN : rc;
}

/*
 * ---- groups
 * The value of a GROUP is a sequence of encoded records. All must be writes to distinct targets, so that every
 * precondition can be checked before the first write.
 */

/* Decodes the next record of a GROUP. `*at` starts at 0. Returns 1, 0 at the end, or a decoding error. */
static int group_next(const struct kw_meta_record *group, size_t *at, struct kw_meta_record *out) {
    const unsigned char *bytes = group->value;
    size_t used = 0;
    if (*at == group->value_len) return 0;
    if (bytes[*at] == KW_META_RECORD_GROUP) return KW_EPROTOCOL; /* groups do not nest */
    int rc = kw_meta_record_decode(out, bytes + *at, group->value_len - *at, &used);
    *at += used;
    return rc == 0 ? 1 : rc;
}

static bool is_map(const struct kw_meta_record *record) {
    return record->type == KW_META_RECORD_MAP || record->type == KW_META_RECORD_DETACH;
}

static bool can_be_part(const struct kw_meta_record *record) {
    bool write = record->type == KW_META_RECORD_PUT || record->type == KW_META_RECORD_DELETE || is_map(record);
    return write && !kw_meta_record_has_id(record) && kw_meta_record_check(record) == 0;
}

static bool same_target(const struct kw_meta_record *a, const struct kw_meta_record *b) {
    if (is_map(a) || is_map(b)) return is_map(a) && is_map(b);
    if (a->table != b->table || a->key_len != b->key_len) return false;
    return a->key_len == 0 || memcmp(a->key, b->key, a->key_len) == 0;
}

int kw_meta_record_group_read(struct kw_meta_record parts[KW_GROUP_MAX], unsigned *count,
                              const struct kw_meta_record *group) {
    size_t at = 0;
    int rc;
    *count = 0;
    for (struct kw_meta_record part; (rc = group_next(group, &at, &part)) > 0; parts[(*count)++] = part) {
        if (*count == KW_GROUP_MAX || !can_be_part(&part)) return KW_EINVALID;
        for (unsigned i = 0; i < *count; i++) {
            if (same_target(&parts[i], &part)) return KW_EINVALID;
        }
    }
    return rc == 0 && *count > 0 ? 0 : KW_EINVALID;
}
