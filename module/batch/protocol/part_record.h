/*
 * Reads the records of base/batch_wire.h, and names their keys. Every function accepts any bytes, and none allocates.
 *
 * A node keeps one string, keyway:{TAG}part:ID, for each part that writes. Other releases read it, so its format must
 * not change. It is one of these:
 *
 *   A record      as the proxy has sent it
 *   A marker      the record's header, followed by the reply to a repeated APPLY
 *   A tombstone   nothing but the state
 *
 * The state takes the place of KW_RECORD_FORMAT, and is equal to it until the part changes. Its bytes are the format,
 * the kw_part_kind, the kw_part_state_flags and a zero. The last four have the number of entries that have run.
 */
#pragma once

#include "base/batch_wire.h"
#include "module/lib/key.h"
#include "module/server/catalog.h"

enum kw_part_kind { KW_PART_RECORD, KW_PART_MARKER, KW_PART_TOMBSTONE, KW_PART_UNREAD, KW_PART_KINDS };

enum kw_part_state_flag {
    KW_PART_TAKEN = 1 << 0,     /* ABORT cannot delete the record */
    KW_PART_ATTEMPTED = 1 << 1, /* a node has inherited the record, and may have started its scripts */
    KW_PART_EXPIRES = 1 << 2,   /* the marker has a tombstone's lifetime */
};

struct kw_part_state {
    enum kw_part_kind kind; /* KW_PART_UNREAD is never stored */
    unsigned flags;
    uint32_t progress;
};

enum { KW_PART_STATE_SIZE = 8, KW_PART_NAME_SIZE = sizeof("keyway:{@@@@}part:") - 1 + 32 };

/* One node can have several parts of a batch, because markers migrate. */
struct kw_part_name {
    struct kw_batch_id id;
    int slot;
};

struct kw_part_header {
    struct kw_part_name name;
    unsigned flags; /* enum kw_batch_flag */
    uint64_t patience_ms, since_ms, reserve_ms;
    size_t size; /* with the participants */
};

struct kw_part_step {
    enum kw_batch_verb verb;
    struct kw_part_name name;
    uint64_t attempt;
};

/* Returns the name of the part's key, in `buffer`. */
struct kw_text kw_part_record_key(struct kw_part_name name, char buffer[KW_PART_NAME_SIZE]);
void kw_part_record_print_state(struct kw_part_state state, char bytes[KW_PART_STATE_SIZE]);

/* These return false if the text is not valid. The header's function ignores the state. */
bool kw_part_record_parse_key(struct kw_text key, struct kw_part_name *name);
bool kw_part_record_parse_state(struct kw_text value, struct kw_part_state *state);
bool kw_part_record_parse_header(struct kw_text value, struct kw_part_header *header);
bool kw_part_record_parse_step(struct kw_text text, struct kw_part_step *step);

/* ---- Entries */

struct kw_part_entry {
    unsigned flags; /* enum kw_batch_entry_flag */
    struct kw_text name;
    struct kw_text arguments; /* valid bulk strings, without the name */
    size_t argument_count;
    bool is_script;
};

/* Removes an entry from the start of the text. Returns false if there is no valid one. */
bool kw_part_record_read_entry(struct kw_text *entries, struct kw_part_entry *entry);
/* Returns an argument, from 0, or an empty text. The cost grows with the index. */
struct kw_text kw_part_record_argument(const struct kw_part_entry *entry, size_t index);

typedef const struct kw_server_command *kw_part_describe_fn(struct kw_text_list argv);

/* Remembers the commands of one record. Set `describe`, and leave the rest zero. */
struct kw_part_commands {
    kw_part_describe_fn *describe;
    struct {
        struct kw_text name;
        const struct kw_server_command *info;
    } recent[8];
};

/* The keys of an entry that have not been read yet. */
struct kw_part_keys {
    const struct kw_server_command *info;
    bool are_written;
    struct kw_text rest;
    size_t count, step;
};

/* Returns false, and leaves no keys, unless the entry is a command that a part can have. */
bool kw_part_record_find_keys(struct kw_part_commands *commands, const struct kw_part_entry *entry,
                              struct kw_part_keys *keys);
/* Returns false after the last key. */
bool kw_part_record_next_key(struct kw_part_keys *keys, struct kw_text *key);
