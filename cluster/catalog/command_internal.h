/* Internals shared by command*.c: packed names and learned commands. */
#pragma once

#include <string.h>

#include "cluster/catalog/command.h"

/* A lowercased name packed into two integers. This is lossless for names of up to 16 bytes. */
struct kw_packed_name {
    uint64_t head; /* first 8 bytes, zero padded, little endian */
    uint64_t tail; /* last 8 bytes of a longer name, otherwise 0 */
};

/* Lowercases the ASCII letters in all 8 bytes at once. */
static inline uint64_t kw_name_fold(uint64_t word) {
    const uint64_t ones = 0x0101010101010101ULL;
    uint64_t low = word & (ones * 0x7f);
    uint64_t from_a = low + ones * (0x80 - 'A');
    uint64_t after_z = low + ones * (0x80 - 'Z' - 1);
    return word | ((((from_a ^ after_z) & ~word) & (ones * 0x80)) >> 2);
}

static KW_INLINE uint64_t kw_name_load(const char *bytes, size_t len) {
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
    if (len == 3) {
        uint16_t low;
        memcpy(&low, bytes, 2);
        return low | (uint64_t)(unsigned char)bytes[2] << 16;
    }
#endif
    for (size_t i = 0; i < len && i < 8; i++) word |= (uint64_t)(unsigned char)bytes[i] << (8 * i);
    return word;
}

static inline struct kw_packed_name kw_packed_name(const char *name, size_t len) {
    return (struct kw_packed_name){
        .head = kw_name_fold(kw_name_load(name, len)),
        .tail = len > 8 ? kw_name_fold(kw_name_load(name + len - 8, 8)) : 0,
    };
}

/* Hashes a name within a scope (0, or the container's ID + 1). Use the top bits. Must match gen_commands.py. */
static KW_INLINE uint64_t kw_name_hash(struct kw_packed_name packed, size_t len, unsigned scope, uint64_t multiplier) {
    uint64_t mixed = ((packed.head ^ (packed.tail << 1 | packed.tail >> 63)) + scope + len) * multiplier;
    return (mixed ^ mixed >> 29) * multiplier;
}

/* Returns the name without its container: "get" for "config|get". */
static inline const char *kw_command_local_name(const struct kw_command *cmd, size_t *len) {
    size_t skip = cmd->parent ? cmd->parent->name_len + 1 : 0;
    *len = cmd->name_len - skip;
    return cmd->name + skip;
}

/* Accessors for learned commands. Thread-safe. */
unsigned kw_command_registry_count(void);
const struct kw_command *kw_command_registry_at(unsigned n);
const struct kw_command *kw_command_registry_find(const char *name, size_t len, unsigned scope);

/* Records that a node has this built-in command, with these ACL categories. The caller holds the learning lock. */
void kw_command_mark_reported(const struct kw_command *cmd, uint64_t categories);
