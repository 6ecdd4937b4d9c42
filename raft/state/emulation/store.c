/*
 * Keys as records of their table: u8 database, name -> u8 type, u64 deadline, content. The version of a record is that
 * of the command that wrote it. If the type has the OWNED bit, u8 length and the name of the user who is charged for
 * the key (quota.c) come before the content.
 *
 * A key that is over is not seen any more. Who meets it removes it, which is a change: so after a change of leaders it
 * cannot be there again. Those that nobody meets are removed little by little (kw_recipe_clean).
 *
 * What a command changes is noted in `before`: u32 bytes of the value (NONE: there was no such key), u64 version, u16
 * bytes of the key, the key, the value, u32 bytes of all these. So it can be read from its end.
 */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "raft/state/bytes.h"
#include "raft/state/emulation/internal.h"

enum {
    KEY_MAX = 1 + KW_RECIPE_NAME_MAX,
    HEADER = 9,
    PROVISIONAL = 0x40, /* in the type byte: only the command that wrote the key knows of its value */
    OWNED = 0x80,
    READ_WORK = 400, /* work units (meter.c) */
    WRITE_WORK = 1000,
    ELEMENT_BYTE_WORK = 2, /* commands scan or rebuild an entire hash or sorted set */
    NOTE_HEADER = 14,
    NOTE_SIZE = 4,
    NOTES_MAX = 1024 * 1024, /* bytes of keys that one command changes */
};

#define NONE          UINT32_MAX
#define KEY_BYTES_MAX (UINT64_C(512) << 20) /* of all keys and values */

struct key {
    char data[KEY_MAX];
    size_t len;
};

void kw_recipe_refuse(struct kw_recipe_run *run, const char *fmt, ...) {
    char text[256];
    va_list args;
    if (run->refusal.len > 0) return;
    va_start(args, fmt);
    vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    kw_str_append_text(&run->refusal, text);
}

/* ---- names ---- */

static int shown(const struct kw_arg *name) {
    return name->len < 64 ? (int)name->len : 64;
}

struct kw_arg kw_recipe_prefixes(const struct kw_recipe_run *run) {
    static const char setting[] = KW_RECIPE_PREFIX_SETTING;
    struct kw_ptable_item item;
    bool set = kw_ptable_get(run->state->tables[KW_META_CONFIG], setting, sizeof(setting) - 1, &item);
    return (struct kw_arg){set ? item.value : "", set ? item.value_len : 0};
}

static bool is_served(struct kw_recipe_run *run, const struct kw_arg *name) {
    struct kw_arg prefixes = kw_recipe_prefixes(run);
    bool fits = name->len <= KW_RECIPE_NAME_MAX;
    if (fits && !kw_recipe_charge(run, READ_WORK + name->len * (8 + prefixes.len / 2))) return false;
    if (fits && kw_recipe_name_matches(&prefixes, name)) return true;
    kw_recipe_refuse(
        run, "ERR '%.*s' is not on the lock prefix '%.*s'. Either all keys of a command or none must match the prefix",
        shown(name), name->data, shown(&prefixes), prefixes.data);
    return false;
}

static void make_key(const struct kw_recipe_run *run, const struct kw_arg *name, struct key *key) {
    key->data[0] = (char)run->db;
    if (name->len > 0) memcpy(key->data + 1, name->data, name->len);
    key->len = 1 + name->len;
}

/* ---- records ---- */

static bool decode(struct kw_recipe_value *value, const struct kw_ptable_item *item) {
    const char *bytes = item->value;
    if (item->value_len < HEADER) return false;
    unsigned type = (unsigned char)bytes[0];
    size_t at = HEADER;
    *value =
        (struct kw_recipe_value){.type = type & ~(unsigned)(OWNED | PROVISIONAL), .deadline_ms = kw_get64(bytes + 1)};
    if (type & OWNED) {
        size_t len = item->value_len > at ? (unsigned char)bytes[at] : 0;
        if (len == 0 || item->value_len - at <= len) return false;
        value->owner = (struct kw_arg){bytes + at + 1, len};
        at += 1 + len;
    }
    value->content = (struct kw_arg){bytes + at, item->value_len - at};
    return true;
}

static void encode(struct kw_str *out, const struct kw_recipe_value *value, const struct kw_arg *owner) {
    kw_str_clear(out);
    kw_str_append_number(out, 1, value->type | (owner->len > 0 ? OWNED : 0));
    kw_str_append_number(out, 8, value->deadline_ms);
    if (owner->len > 0) {
        kw_str_append_number(out, 1, owner->len);
        kw_str_append(out, owner->data, owner->len);
    }
    kw_str_append(out, value->content.data, value->content.len);
}

static bool find(const struct kw_recipe_run *run, const struct key *key, struct kw_ptable_item *item) {
    return kw_ptable_get(run->state->tables[KW_META_RECIPE_KEYS], key->data, key->len, item);
}

/* A key keeps its owner unless it grows, so that renewing or releasing a lock never adds to a user's usage. */
static struct kw_arg next_owner(const struct kw_recipe_run *run, const struct key *key, size_t content_len) {
    struct kw_ptable_item item;
    struct kw_recipe_value old;
    bool keeps = find(run, key, &item) && decode(&old, &item) && content_len <= old.content.len;
    return keeps ? old.owner : run->user;
}

/* Adds a record to the totals in `head`, or subtracts it. Unless `state` is NULL, also updates its owner's usage. */
static void account(struct kw_meta_state *state, struct kw_recipe_head *head, const struct kw_ptable_item *item,
                    bool in) {
    struct kw_recipe_value value;
    bool ok = decode(&value, item);
    KW_ASSERT(ok);
    uint64_t bytes = item->key_len + item->value_len, mortal = value.deadline_ms != 0;
    head->key_bytes = in ? head->key_bytes + bytes : head->key_bytes - bytes;
    head->mortal = in ? head->mortal + mortal : head->mortal - mortal;
    if (state) kw_recipe_usage_update(state, &value.owner, bytes, in);
}

static bool erase(struct kw_recipe_run *run, const struct key *key) {
    struct kw_ptable_item item;
    if (!find(run, key, &item)) return false;
    account(run->to, &run->head, &item, false);
    return kw_ptable_delete(run->to->tables[KW_META_RECIPE_KEYS], key->data, key->len);
}

static void write(struct kw_recipe_run *run, const struct key *key, const void *bytes, size_t len, uint64_t version) {
    struct kw_ptable_item item = {key->data, key->len, bytes, len, version};
    struct kw_ptable_item old;
    if (find(run, key, &old)) account(run->to, &run->head, &old, false);
    account(run->to, &run->head, &item, true);
    kw_ptable_put(run->to->tables[KW_META_RECIPE_KEYS], key->data, key->len, bytes, len, version);
}

/* ---- what was there before ---- */

static void note(struct kw_recipe_run *run, const struct key *key) {
    struct kw_str *out = &run->before;
    struct kw_ptable_item item = {0};
    bool there = find(run, key, &item);
    if (run->version == 0) run->version = kw_meta_next_version(run->to);
    if (there && item.version == run->version) return; /* noted already */
    size_t start = out->len;
    kw_str_append_number(out, 4, there ? item.value_len : NONE);
    kw_str_append_number(out, 8, item.version);
    kw_str_append_number(out, 2, key->len);
    kw_str_append(out, key->data, key->len);
    if (there) kw_str_append(out, item.value, item.value_len);
    kw_str_append_number(out, NOTE_SIZE, out->len - start);
    if (out->len > NOTES_MAX) kw_recipe_refuse(run, "ERR the command changes too much data on the lock prefix");
}

/* Reads the key of the note that ends at `*end`, and moves `*end` to the start of that note. */
static void previous_key(const char *before, size_t *end, struct key *key) {
    *end -= kw_get32(before + *end - NOTE_SIZE) + NOTE_SIZE;
    key->len = kw_get16(before + *end + 12);
    memcpy(key->data, before + *end + NOTE_HEADER, key->len);
}

unsigned kw_recipe_put_back(struct kw_recipe_run *run, const struct kw_arg *before, uint64_t since) {
    struct kw_ptable_item item;
    struct key key;
    unsigned count = 0;
    for (size_t end = before->len; end > 0;) {
        previous_key(before->data, &end, &key);
        const char *entry = before->data + end;
        if (since && (!find(run, &key, &item) || item.version != since)) continue;
        if (kw_get32(entry) == NONE)
            erase(run, &key);
        else
            write(run, &key, entry + NOTE_HEADER + key.len, kw_get32(entry), kw_get64(entry + 4));
        count++;
    }
    return count;
}

/* ---- provisional grants ---- */

static bool is_provisional(const struct kw_ptable_item *item) {
    return *(const unsigned char *)item->value & PROVISIONAL;
}

/* Rewrites the key with the same version, which invalidates `item`. */
static void set_provisional(struct kw_recipe_run *run, const struct key *key, const struct kw_ptable_item *item,
                            bool provisional) {
    struct kw_str copy = {0};
    kw_str_append(&copy, item->value, item->value_len);
    copy.data[0] = (char)(provisional ? copy.data[0] | PROVISIONAL : copy.data[0] & ~PROVISIONAL);
    write(run, key, copy.data, copy.len, item->version);
    kw_str_deinit(&copy);
}

void kw_recipe_mark_provisional(struct kw_recipe_run *run) {
    struct kw_ptable_item item;
    struct key key;
    for (size_t end = run->before.len; end > 0;) {
        previous_key(run->before.data, &end, &key);
        if (find(run, &key, &item)) set_provisional(run, &key, &item, true);
    }
}

bool kw_recipe_is_provisional(const struct kw_recipe_run *run, const struct kw_arg *before, uint64_t version) {
    struct kw_ptable_item item;
    struct key key;
    for (size_t end = before->len; end > 0;) {
        previous_key(before->data, &end, &key);
        if (!find(run, &key, &item) || item.version != version || !is_provisional(&item)) return false;
    }
    return true;
}

/* The reader may conclude that it holds the lock, so the grant becomes permanent through the log. Updates `item`. */
static void confirm(struct kw_recipe_run *run, const struct key *key, struct kw_ptable_item *item) {
    if (run->blind || !is_provisional(item)) return;
    run->changes = true;
    if (!run->to) return;
    set_provisional(run, key, item, false);
    find(run, key, item);
}

/* ---- what commands call ---- */

bool kw_recipe_get(struct kw_recipe_run *run, const struct kw_arg *name, struct kw_recipe_value *value) {
    struct kw_ptable_item item;
    struct key key;
    *value = (struct kw_recipe_value){.type = KW_RECIPE_NONE};
    if (!is_served(run, name)) return false;
    make_key(run, name, &key);
    if (!find(run, &key, &item)) return false;
    confirm(run, &key, &item);
    bool ok = decode(value, &item);
    KW_ASSERT(ok);
    size_t len = value->content.len;
    kw_recipe_charge(run, value->type == KW_RECIPE_STRING ? len / 2 : len * ELEMENT_BYTE_WORK);
    if (value->deadline_ms == 0 || run->now_ms <= value->deadline_ms) return true;
    run->changes = true;
    if (run->to) {
        note(run, &key);
        erase(run, &key);
    }
    *value = (struct kw_recipe_value){.type = KW_RECIPE_NONE};
    return false;
}

void kw_recipe_put(struct kw_recipe_run *run, const struct kw_arg *name, const struct kw_recipe_value *value) {
    struct key key;
    if (!is_served(run, name)) return;
    if (value->content.len > KW_RECIPE_VALUE_MAX)
        kw_recipe_refuse(run, "ERR a value on the lock prefix is limited to %d bytes", KW_RECIPE_VALUE_MAX);
    kw_recipe_charge(run, WRITE_WORK + value->content.len);
    run->changes = true;
    if (!run->to || run->refusal.len > 0) return;
    make_key(run, name, &key);
    note(run, &key);
    struct kw_str *bytes = &run->to->scratch;
    const struct kw_arg owner = next_owner(run, &key, value->content.len);
    encode(bytes, value, &owner);
    size_t count = kw_ptable_count(run->to->tables[KW_META_RECIPE_KEYS]);
    bool full =
        count >= kw_meta_tables[KW_META_RECIPE_KEYS].count_max || run->head.key_bytes + bytes->len > KEY_BYTES_MAX;
    if (full && run->user.len == 0) /* otherwise the quotas apply, which allow renewals */
        kw_recipe_refuse(run, "OOM the storage limit for the lock prefix has been reached");
    else
        write(run, &key, bytes->data, bytes->len, run->version);
}

bool kw_recipe_delete(struct kw_recipe_run *run, const struct kw_arg *name) {
    struct kw_recipe_value value;
    struct key key;
    if (!kw_recipe_get(run, name, &value)) return false;
    kw_recipe_charge(run, WRITE_WORK);
    run->changes = true;
    if (!run->to) return true;
    make_key(run, name, &key);
    note(run, &key);
    return erase(run, &key);
}

void kw_recipe_clean(struct kw_recipe_run *run, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        uint64_t here = run->head.cursor;
        struct kw_ptable_item item;
        struct kw_recipe_value value;
        struct key key;
        if (!kw_ptable_next(run->state->tables[KW_META_RECIPE_KEYS], &run->head.cursor, &item)) {
            run->head.cursor = 0;
            return;
        }
        if (!decode(&value, &item) || value.deadline_ms == 0 || run->now_ms <= value.deadline_ms) continue;
        key.len = item.key_len;
        memcpy(key.data, item.key, item.key_len);
        erase(run, &key);
        run->head.cursor = here; /* another one stands there now */
    }
}

/* ---- after loading ---- */

static bool is_possible(const struct kw_ptable_item *item, const struct kw_recipe_value *value) {
    const unsigned char *key = item->key;
    if (item->key_len == 0 || item->key_len > KEY_MAX || key[0] >= KW_RECIPE_DATABASES) return false;
    if (value->content.len > KW_RECIPE_VALUE_MAX || item->version == 0) return false;
    if (value->type == KW_RECIPE_STRING) return true;
    return (value->type == KW_RECIPE_HASH || value->type == KW_RECIPE_ZSET) &&
           kw_recipe_elements_valid(value->type, &value->content);
}

bool kw_recipe_keys_valid(const struct kw_meta_state *state, uint64_t *bytes, uint64_t *mortal) {
    struct kw_recipe_head sum = {0};
    struct kw_recipe_value value;
    struct kw_ptable_item item;
    for (uint64_t cursor = 0; kw_ptable_next(state->tables[KW_META_RECIPE_KEYS], &cursor, &item);) {
        if (!decode(&value, &item) || !is_possible(&item, &value)) return false;
        account(NULL, &sum, &item, true);
    }
    *bytes = sum.key_bytes;
    *mortal = sum.mortal;
    return true;
}

void kw_recipe_usage_rebuild(struct kw_meta_state *state) {
    struct kw_recipe_head sum = {0};
    struct kw_ptable_item item;
    for (uint64_t cursor = 0; kw_ptable_next(state->tables[KW_META_RECIPE_KEYS], &cursor, &item);)
        account(state, &sum, &item, true);
}
