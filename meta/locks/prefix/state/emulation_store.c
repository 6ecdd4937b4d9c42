/*
 * Stores keys as table records: u8 database, name -> u8 type, u64 deadline, content. A record has the version of the
 * command that wrote it. If the type has the OWNED bit, u8 length and the name of the user who is charged for the key
 * precede the content.
 *
 * A command that finds an expired key deletes it through the log, so it cannot reappear after a leader change.
 * kw_emulation_store_expire_keys deletes the remaining expired keys incrementally.
 *
 * Each change is recorded in an undo log: u32 value length (NONE if the key did not exist), u64 version, u16 key
 * length, key, value, u32 entry length. The trailing length allows reading the log backward.
 */
#include <stdarg.h>
#include <string.h>

#include "meta/locks/prefix/state/emulation_internal.h"
#include "raft/pages/bytes.h"

enum {
    KEY_MAX = 1 + KW_EMULATION_NAME_MAX,
    HEADER = 9,
    PROVISIONAL = 0x40, /* in the type byte: only the command that wrote the key knows of its value */
    OWNED = 0x80,
    READ_WORK = 400, /* work units (emulation_meter.c) */
    WRITE_WORK = 1000,
    ELEMENT_BYTE_WORK = 2, /* commands scan or rebuild an entire hash or sorted set */
    UNDO_HEADER = 14,
    UNDO_TRAILER = 4,
    UNDO_LOG_MAX = 1024 * 1024, /* undo log of one command, in bytes */
};

#define NONE          UINT32_MAX
#define KEY_BYTES_MAX (UINT64_C(512) << 20) /* of all keys and values */

struct key {
    char data[KEY_MAX];
    size_t len;
};

/* ---- key names ---- */

static int print_len(const struct kw_arg *name) {
    return name->len < 64 ? (int)name->len : 64;
}

static bool check_prefix(struct kw_emulation_run *run, const struct kw_arg *name) {
    struct kw_arg prefixes = kw_meta_state_value(run->state, KW_META_CONFIG, KW_EMULATION_PREFIX_SETTING);
    bool fits = name->len <= KW_EMULATION_NAME_MAX;
    if (fits && !kw_emulation_meter_charge(run, READ_WORK + name->len * (8 + prefixes.len / 2))) return false;
    if (fits && kw_emulation_name_matches(&prefixes, name)) return true;
    kw_emulation_reject(
        run, "ERR '%.*s' is not on the lock prefix '%.*s'. Either all keys of a command or none must match the prefix",
        print_len(name), name->data, print_len(&prefixes), prefixes.data);
    return false;
}

static void build_key(const struct kw_emulation_run *run, const struct kw_arg *name, struct key *key) {
    key->data[0] = (char)run->db;
    if (name->len > 0) memcpy(key->data + 1, name->data, name->len);
    key->len = 1 + name->len;
}

/*
 * ---- quotas
 * Storage quotas on the lock prefix. Each key is charged to the ACL user who created it or last enlarged it. The usage
 * per user is derived from the keys: it is not part of a snapshot, and is rebuilt when one is loaded.
 *
 * The leader puts its quotas into each record, so members with different settings still reach the same result. A
 * command is checked after it has run, by its net effect. A command that frees as much as it stores always succeeds.
 */

enum { KEY_OVERHEAD = 64 }; /* bytes; more than a table adds to a record in a backup */

static uint64_t user_bytes(const struct kw_meta_state *state, const struct kw_arg *user) {
    struct kw_pages_table_item item;
    return user->len > 0 && kw_pages_table_get(state->emulation_usage, user->data, user->len, &item)
               ? kw_get64(item.value)
               : 0;
}

/* Adds a record of the key table to a user's usage, or subtracts it. Does nothing for an empty user. */
static void usage_update(struct kw_meta_state *state, const struct kw_arg *user, size_t record_bytes, bool add) {
    unsigned char value[8];
    if (user->len == 0) return;
    uint64_t before = user_bytes(state, user), change = record_bytes + KEY_OVERHEAD;
    uint64_t after = add ? before + change : before - change;
    kw_put64(value, after);
    if (after > 0)
        kw_pages_table_put(state->emulation_usage, user->data, user->len, value, sizeof(value), 0);
    else
        kw_pages_table_delete(state->emulation_usage, user->data, user->len);
}

uint64_t kw_emulation_store_total_bytes(const struct kw_meta_state *state, const struct kw_emulation_header *head) {
    return head->key_bytes + kw_pages_table_count(state->tables[KW_META_EMULATION_KEYS]) * KEY_OVERHEAD;
}

uint64_t kw_emulation_store_largest_user(const struct kw_meta_state *state, struct kw_arg *user) {
    struct kw_pages_table_item item;
    uint64_t largest = 0;
    *user = (struct kw_arg){"", 0};
    for (uint64_t cursor = 0; kw_pages_table_next(state->emulation_usage, &cursor, &item);) {
        if (kw_get64(item.value) <= largest) continue;
        largest = kw_get64(item.value);
        *user = (struct kw_arg){item.key, item.key_len};
    }
    return largest;
}

struct kw_emulation_usage kw_emulation_store_usage(const struct kw_emulation_run *run) {
    return (struct kw_emulation_usage){kw_emulation_store_total_bytes(run->state, &run->head),
                                       user_bytes(run->state, &run->user)};
}

/* Some libraries, such as Redisson, write a marker key when they release a lock. Releases may use a reserve for it. */
static bool exceeds(const struct kw_emulation_run *run, uint64_t before, uint64_t after, uint64_t quota) {
    uint64_t reserve = run->releases ? quota / KW_EMULATION_RESERVE_DIVISOR : 0;
    return after > before && after > quota + reserve;
}

void kw_emulation_store_check_quota(struct kw_emulation_run *run, const struct kw_emulation_usage *before,
                                    const struct kw_emulation_usage *quota) {
    if (run->user.len == 0) return;
    struct kw_emulation_usage after = kw_emulation_store_usage(run);
    if (exceeds(run, before->user_bytes, after.user_bytes, quota->user_bytes)) {
        kw_emulation_reject(run,
                            "OOM this user's quota of %llu bytes on the lock prefix is used up. No changes were made. "
                            "Delete keys, or raise 'lock-prefix-user-quota' on the metadata nodes",
                            (unsigned long long)quota->user_bytes);
    } else if (exceeds(run, before->total_bytes, after.total_bytes, quota->total_bytes)) {
        kw_emulation_reject(run,
                            "OOM the total quota of %llu bytes on the lock prefix is used up. No changes were made. "
                            "Delete unused keys",
                            (unsigned long long)quota->total_bytes);
    }
}

/* ---- records ---- */

static bool decode(struct kw_emulation_value *value, const struct kw_pages_table_item *item) {
    const char *bytes = item->value;
    if (item->value_len < HEADER) return false;
    unsigned type = (unsigned char)bytes[0];
    size_t at = HEADER;
    *value = (struct kw_emulation_value){.type = type & ~(unsigned)(OWNED | PROVISIONAL),
                                         .deadline_ms = kw_get64(bytes + 1)};
    if (type & OWNED) {
        size_t len = item->value_len > at ? (unsigned char)bytes[at] : 0;
        if (len == 0 || item->value_len - at <= len) return false;
        value->owner = (struct kw_arg){bytes + at + 1, len};
        at += 1 + len;
    }
    value->content = (struct kw_arg){bytes + at, item->value_len - at};
    return true;
}

static void encode(struct kw_str *out, const struct kw_emulation_value *value, const struct kw_arg *owner) {
    kw_str_clear(out);
    kw_str_append_number(out, 1, value->type | (owner->len > 0 ? OWNED : 0));
    kw_str_append_number(out, 8, value->deadline_ms);
    if (owner->len > 0) kw_str_append_sized(out, 1, *owner);
    kw_str_append(out, value->content.data, value->content.len);
}

static bool find(const struct kw_emulation_run *run, const struct key *key, struct kw_pages_table_item *item) {
    return kw_pages_table_get(run->state->tables[KW_META_EMULATION_KEYS], key->data, key->len, item);
}

/* A key keeps its owner unless it grows, so that renewing or releasing a lock never adds to a user's usage. */
static struct kw_arg next_owner(const struct kw_emulation_run *run, const struct key *key, size_t content_len) {
    struct kw_pages_table_item item;
    struct kw_emulation_value old;
    bool keeps = find(run, key, &item) && decode(&old, &item) && content_len <= old.content.len;
    return keeps ? old.owner : run->user;
}

/* Adds a record to the totals in `head` and to its owner's usage, or subtracts it. */
static void account(struct kw_meta_state *state, struct kw_emulation_header *head,
                    const struct kw_pages_table_item *item, bool add) {
    struct kw_emulation_value value;
    bool ok = decode(&value, item);
    KW_ASSERT(ok);
    uint64_t bytes = item->key_len + item->value_len, expiring = value.deadline_ms != 0;
    head->key_bytes = add ? head->key_bytes + bytes : head->key_bytes - bytes;
    head->expiring = add ? head->expiring + expiring : head->expiring - expiring;
    usage_update(state, &value.owner, bytes, add);
}

static bool erase(struct kw_emulation_run *run, const struct key *key) {
    struct kw_pages_table_item item;
    if (!find(run, key, &item)) return false;
    account(run->writable, &run->head, &item, false);
    return kw_pages_table_delete(run->writable->tables[KW_META_EMULATION_KEYS], key->data, key->len);
}

static void write(struct kw_emulation_run *run, const struct key *key, const void *bytes, size_t len,
                  uint64_t version) {
    struct kw_pages_table_item item = {key->data, key->len, bytes, len, version};
    struct kw_pages_table_item old;
    if (find(run, key, &old)) account(run->writable, &run->head, &old, false);
    account(run->writable, &run->head, &item, true);
    kw_pages_table_put(run->writable->tables[KW_META_EMULATION_KEYS], key->data, key->len, bytes, len, version);
}

/* ---- undo log ---- */

static void log_undo(struct kw_emulation_run *run, const struct key *key) {
    struct kw_str *out = &run->undo;
    struct kw_pages_table_item item = {0};
    bool found = find(run, key, &item);
    if (run->version == 0) run->version = kw_meta_state_next_version(run->writable);
    if (found && item.version == run->version) return; /* already logged */
    size_t start = out->len;
    kw_str_append_number(out, 4, found ? item.value_len : NONE);
    kw_str_append_number(out, 8, item.version);
    kw_str_append_number(out, 2, key->len);
    kw_str_append(out, key->data, key->len);
    if (found) kw_str_append(out, item.value, item.value_len);
    kw_str_append_number(out, UNDO_TRAILER, out->len - start);
    if (out->len > UNDO_LOG_MAX) kw_emulation_reject(run, "ERR the command changes too much data on the lock prefix");
}

/* Reads the key of the undo entry that ends at `*end`, and moves `*end` to the start of that entry. */
static void previous_key(const char *undo, size_t *end, struct key *key) {
    *end -= kw_get32(undo + *end - UNDO_TRAILER) + UNDO_TRAILER;
    key->len = kw_get16(undo + *end + 12);
    memcpy(key->data, undo + *end + UNDO_HEADER, key->len);
}

unsigned kw_emulation_store_undo(struct kw_emulation_run *run, const struct kw_arg *undo, uint64_t since) {
    struct kw_pages_table_item item;
    struct key key;
    unsigned count = 0;
    for (size_t end = undo->len; end > 0;) {
        previous_key(undo->data, &end, &key);
        const char *entry = undo->data + end;
        if (since && (!find(run, &key, &item) || item.version != since)) continue;
        if (kw_get32(entry) == NONE)
            erase(run, &key);
        else
            write(run, &key, entry + UNDO_HEADER + key.len, kw_get32(entry), kw_get64(entry + 4));
        count++;
    }
    return count;
}

/* ---- provisional grants ---- */

static bool is_provisional(const struct kw_pages_table_item *item) {
    return *(const unsigned char *)item->value & PROVISIONAL;
}

/* Rewrites the key with the same version, which invalidates `item`. */
static void set_provisional(struct kw_emulation_run *run, const struct key *key, const struct kw_pages_table_item *item,
                            bool provisional) {
    struct kw_str copy = {0};
    kw_str_append(&copy, item->value, item->value_len);
    copy.data[0] = (char)(provisional ? copy.data[0] | PROVISIONAL : copy.data[0] & ~PROVISIONAL);
    write(run, key, copy.data, copy.len, item->version);
    kw_str_deinit(&copy);
}

void kw_emulation_store_mark_provisional(struct kw_emulation_run *run) {
    struct kw_pages_table_item item;
    struct key key;
    for (size_t end = run->undo.len; end > 0;) {
        previous_key(run->undo.data, &end, &key);
        if (find(run, &key, &item)) set_provisional(run, &key, &item, true);
    }
}

bool kw_emulation_store_is_provisional(const struct kw_emulation_run *run, const struct kw_arg *undo,
                                       uint64_t version) {
    struct kw_pages_table_item item;
    struct key key;
    for (size_t end = undo->len; end > 0;) {
        previous_key(undo->data, &end, &key);
        if (!find(run, &key, &item) || item.version != version || !is_provisional(&item)) return false;
    }
    return true;
}

/* The reader may conclude that it holds the lock, so the grant becomes permanent through the log. Updates `item`. */
static void confirm(struct kw_emulation_run *run, const struct key *key, struct kw_pages_table_item *item) {
    if (run->blind || !is_provisional(item)) return;
    run->changes = true;
    if (!run->writable) return;
    set_provisional(run, key, item, false);
    find(run, key, item);
}

/* ---- key access ---- */

bool kw_emulation_store_get(struct kw_emulation_run *run, const struct kw_arg *name, struct kw_emulation_value *value) {
    struct kw_pages_table_item item;
    struct key key;
    *value = (struct kw_emulation_value){.type = KW_EMULATION_NONE};
    if (!check_prefix(run, name)) return false;
    build_key(run, name, &key);
    if (!find(run, &key, &item)) return false;
    confirm(run, &key, &item);
    bool ok = decode(value, &item);
    KW_ASSERT(ok);
    size_t len = value->content.len;
    kw_emulation_meter_charge(run, value->type == KW_EMULATION_STRING ? len / 2 : len * ELEMENT_BYTE_WORK);
    if (value->deadline_ms == 0 || run->now_ms <= value->deadline_ms) return true;
    run->changes = true;
    if (run->writable) {
        log_undo(run, &key);
        erase(run, &key);
    }
    *value = (struct kw_emulation_value){.type = KW_EMULATION_NONE};
    return false;
}

void kw_emulation_store_put(struct kw_emulation_run *run, const struct kw_arg *name,
                            const struct kw_emulation_value *value) {
    struct key key;
    if (!check_prefix(run, name)) return;
    if (value->content.len > KW_EMULATION_VALUE_MAX)
        kw_emulation_reject(run, "ERR a value on the lock prefix is limited to %d bytes", KW_EMULATION_VALUE_MAX);
    kw_emulation_meter_charge(run, WRITE_WORK + value->content.len);
    run->changes = true;
    if (!run->writable || run->rejection.len > 0) return;
    build_key(run, name, &key);
    log_undo(run, &key);
    struct kw_str *bytes = &run->writable->scratch;
    const struct kw_arg owner = next_owner(run, &key, value->content.len);
    encode(bytes, value, &owner);
    size_t count = kw_pages_table_count(run->writable->tables[KW_META_EMULATION_KEYS]);
    bool full =
        count >= kw_meta_tables[KW_META_EMULATION_KEYS].count_max || run->head.key_bytes + bytes->len > KEY_BYTES_MAX;
    if (full && run->user.len == 0) /* otherwise the quotas apply, which allow renewals */
        kw_emulation_reject(run, "OOM the storage limit for the lock prefix has been reached");
    else
        write(run, &key, bytes->data, bytes->len, run->version);
}

bool kw_emulation_store_delete(struct kw_emulation_run *run, const struct kw_arg *name) {
    struct kw_emulation_value value;
    struct key key;
    if (!kw_emulation_store_get(run, name, &value)) return false;
    kw_emulation_meter_charge(run, WRITE_WORK);
    run->changes = true;
    if (!run->writable) return true;
    build_key(run, name, &key);
    log_undo(run, &key);
    return erase(run, &key);
}

void kw_emulation_store_expire_keys(struct kw_emulation_run *run, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        uint64_t here = run->head.cursor;
        struct kw_pages_table_item item;
        struct kw_emulation_value value;
        struct key key;
        if (!kw_pages_table_next(run->state->tables[KW_META_EMULATION_KEYS], &run->head.cursor, &item)) {
            run->head.cursor = 0;
            return;
        }
        if (!decode(&value, &item) || value.deadline_ms == 0 || run->now_ms <= value.deadline_ms) continue;
        key.len = item.key_len;
        memcpy(key.data, item.key, item.key_len);
        erase(run, &key);
        run->head.cursor = here; /* the next key has moved into this position */
    }
}

/* ---- snapshot validation ---- */

static bool key_is_valid(const struct kw_pages_table_item *item, const struct kw_emulation_value *value) {
    const unsigned char *key = item->key;
    if (item->key_len == 0 || item->key_len > KEY_MAX || key[0] >= KW_EMULATION_DATABASES) return false;
    if (value->content.len > KW_EMULATION_VALUE_MAX || item->version == 0) return false;
    if (value->type == KW_EMULATION_STRING) return true;
    return (value->type == KW_EMULATION_HASH || value->type == KW_EMULATION_ZSET) &&
           kw_emulation_sets_elements_valid(value->type, &value->content);
}

bool kw_emulation_store_undo_is_valid(struct kw_arg undo) {
    while (undo.len >= UNDO_HEADER) {
        struct kw_emulation_value value;
        bool existed = kw_get32(undo.data) != NONE;
        size_t key_len = kw_get16(undo.data + 12), value_len = existed ? kw_get32(undo.data) : 0;
        uint64_t len = (uint64_t)UNDO_HEADER + key_len + value_len;
        if (key_len > KEY_MAX || len + UNDO_TRAILER > undo.len || kw_get32(undo.data + len) != len) return false;
        const char *key = undo.data + UNDO_HEADER;
        struct kw_pages_table_item item = {key, key_len, key + key_len, value_len, kw_get64(undo.data + 4)};
        if (existed && (!decode(&value, &item) || !key_is_valid(&item, &value))) return false;
        undo = (struct kw_arg){undo.data + len + UNDO_TRAILER, undo.len - len - UNDO_TRAILER};
    }
    return undo.len == 0;
}

bool kw_emulation_store_adopt(struct kw_meta_state *state, const struct kw_emulation_header *head) {
    struct kw_emulation_header sum = {0};
    struct kw_emulation_value value;
    struct kw_pages_table_item item;
    for (uint64_t cursor = 0; kw_pages_table_next(state->tables[KW_META_EMULATION_KEYS], &cursor, &item);) {
        if (!decode(&value, &item) || !key_is_valid(&item, &value)) return false;
        account(state, &sum, &item, true);
    }
    return sum.key_bytes == head->key_bytes && sum.expiring == head->expiring;
}
