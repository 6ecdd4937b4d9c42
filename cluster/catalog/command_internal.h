/* What the files command*.c share: names as integers, extractors of keys, learned commands, and parts of replies. */
#ifndef KW_CLUSTER_CATALOG_COMMAND_INTERNAL_H
#define KW_CLUSTER_CATALOG_COMMAND_INTERNAL_H

#include <string.h>

#include "base/base.h"
#include "cluster/catalog/command.h"

/* A name as two integers, in lower case. For names of up to 16 bytes they are equal exactly when the names are. */
struct kw_name_words {
    uint64_t head; /* first 8 bytes, zero padded, little endian */
    uint64_t tail; /* last 8 bytes of a longer name, else 0 */
};

/* Turns ASCII upper case into lower case in each of the 8 bytes. Other bytes stay as they are. */
static inline uint64_t kw_name_fold(uint64_t word) {
    const uint64_t ones = 0x0101010101010101ULL;
    uint64_t low = word & (ones * 0x7f);
    uint64_t from_a = low + ones * (0x80 - 'A');
    uint64_t after_z = low + ones * (0x80 - 'Z' - 1);
    return word | ((((from_a ^ after_z) & ~word) & (ones * 0x80)) >> 2);
}

static inline uint64_t kw_name_load(const char *bytes, size_t len) {
    uint64_t word = 0;
#if __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__
    if (len >= 8) {
        memcpy(&word, bytes, 8);
        return word;
    }
    if (len >= 4) {
        uint32_t low, high;
        memcpy(&low, bytes, 4);
        memcpy(&high, bytes + len - 4, 4);
        return low | (uint64_t)high << (8 * (len - 4));
    }
#endif
    for (size_t i = 0; i < len && i < 8; i++) word |= (uint64_t)(unsigned char)bytes[i] << (8 * i);
    return word;
}

static inline struct kw_name_words kw_name_words(const char *name, size_t len) {
    return (struct kw_name_words){
        .head = kw_name_fold(kw_name_load(name, len)),
        .tail = len > 8 ? kw_name_fold(kw_name_load(name + len - 8, 8)) : 0,
    };
}

/*
 * Hashes a name within a scope: 0, or its container's id + 1. Use the top bits. gen_commands.py has the same function.
 */
static inline uint64_t kw_name_hash(struct kw_name_words words, size_t len, unsigned scope, uint64_t multiplier) {
    uint64_t mixed = ((words.head ^ (words.tail << 1 | words.tail >> 63)) + scope + len) * multiplier;
    return (mixed ^ mixed >> 29) * multiplier;
}

/* The name within the scope: "get" for "config|get". */
static inline const char *kw_command_own_name(const struct kw_command *cmd, size_t *len) {
    size_t skip = cmd->parent ? cmd->parent->name_len + 1 : 0;
    *len = cmd->name_len - skip;
    return cmd->name + skip;
}

/* The learned commands: their number, the n-th one, and one by name. Any thread. */
unsigned kw_command_learned_count(void);
const struct kw_command *kw_command_learned_at(unsigned n);
const struct kw_command *kw_command_learned_find(const char *name, size_t len, unsigned scope);
/* The name of the n-th learned ACL category, which is never freed; NULL after the last. Any thread. */
const char *kw_command_learned_category(unsigned n);

/* Decides how to serve a learned command, whose other fields must be set. Any thread. */
struct kw_serving kw_declared_serving(const struct kw_command *cmd);

/* Records that a node has the table's command, with these ACL categories. The caller holds the learning lock. */
void kw_command_note_reported(const struct kw_command *cmd, uint64_t categories);
/* Whether a node has reported the table's command. Any thread. */
bool kw_command_is_reported(const struct kw_command *cmd);

/* ---- Parts of the replies to COMMAND (command_reply.c, command_docs.c). */

/*
 * Writes a set of status replies, one for each bit that is set and has a name. `sigil` is put in front of each ("@" or
 * "").
 */
void kw_put_bits(struct kw_str *out, int resp, uint64_t bits, const char *const *names, unsigned count,
                 const char *sigil);

/* Writes a key and its value in a map. A NULL text is left out with its key. */
void kw_put_text_field(struct kw_str *out, const char *key, const char *text);

/*
 * Iterates over the commands that COMMAND shows: the subcommands of `parent`, or all others when it is NULL. Starts at
 * id *at; NULL at the end.
 */
const struct kw_command *kw_command_next_shown(const struct kw_command *parent, unsigned *at);
size_t kw_command_count_shown(const struct kw_command *parent);

/* Finds a command by its full name; NULL when it is unknown or not shown. */
const struct kw_command *kw_command_find_shown(const struct kw_arg *name);

#endif
