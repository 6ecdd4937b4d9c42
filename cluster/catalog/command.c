/*
 * Looks up commands by name. The first and last 8 bytes of the lowercased name form two integers, which are hashed into
 * a pregenerated open-addressing index. A lookup compares one or two entries as integers; only names longer than 16
 * bytes are compared bytewise. On a miss, the learned commands are searched. Never allocates.
 */
#include "cluster/catalog/command.h"

#include <stdatomic.h>
#include <strings.h>

#include "base/dialect.h"
#include "cluster/catalog/command_internal.h"
#include "cluster/catalog/repeat_rule.h"

static const struct kw_key_spec key_specs[] = {
#define KEY_SPEC(begin_, at_, keyword_, find_, a, b, c, flags_, notes_)                                                \
    {.begin = KW_BEGIN_##begin_,                                                                                       \
     .begin_at = at_,                                                                                                  \
     .keyword = keyword_,                                                                                              \
     .find = KW_FIND_##find_,                                                                                          \
     .numbers = {a, b, c},                                                                                             \
     .flags = flags_,                                                                                                  \
     .notes = notes_},
#include "cluster/catalog/command_table.inc"
};

static const char *const tips[] = {
#define TIP(text) text,
#include "cluster/catalog/command_table.inc"
};

/* Constant after startup: `serving`, `traits` and `single_key` are set before main(). */
static struct kw_command commands[KW_COMMAND_TABLE_COUNT] = {
#define COMMAND(id_, name_, len_, arity_, newer_, flags_, acl_, first_, last_, step_, simple_, extractor_, spec_,      \
                spec_n, tip_, tip_n, request_, response_, sub_, sub_n, parent_, origin_)                               \
    {.name = name_,                                                                                                    \
     .name_len = len_,                                                                                                 \
     .id = id_,                                                                                                        \
     .arity = arity_,                                                                                                  \
     .arity_newer = newer_,                                                                                            \
     .flags = flags_,                                                                                                  \
     .acl_categories = acl_,                                                                                           \
     .first_key = first_,                                                                                              \
     .last_key = last_,                                                                                                \
     .key_step = step_,                                                                                                \
     .keys_simple = simple_,                                                                                           \
     .extractor = KW_EXTRACT_##extractor_,                                                                             \
     .origin = KW_COMMAND_##origin_,                                                                                   \
     .key_specs = &key_specs[spec_],                                                                                   \
     .key_spec_count = spec_n,                                                                                         \
     .tips = &tips[tip_],                                                                                              \
     .tip_count = tip_n,                                                                                               \
     .request_policy = KW_REQ_##request_,                                                                              \
     .response_policy = KW_RESP_##response_,                                                                           \
     .container = (sub_n) > 0,                                                                                         \
     .subcommands = (sub_n) > 0 ? &commands[sub_] : NULL,                                                              \
     .subcommand_count = sub_n,                                                                                        \
     .parent = (parent_) < 0 ? NULL : &commands[(parent_) < 0 ? 0 : (parent_)]},
#include "cluster/catalog/command_table.inc"
};

/* An index entry. It holds everything needed for a comparison, so a hit touches only one cache line. */
struct index_slot {
    uint64_t head, tail;
    uint16_t scope; /* the container's id + 1, or 0 */
    uint16_t id;
    uint8_t len; /* 0 if the entry is empty */
};

enum { INDEX_SIZE = 1 << KW_COMMAND_INDEX_BITS };

static const struct index_slot command_index[INDEX_SIZE] = {
#define SLOT(place_, head_, tail_, scope_, len_, id_)                                                                  \
    [place_] = {.head = head_, .tail = tail_, .scope = scope_, .id = id_, .len = len_},
#include "cluster/catalog/command_table.inc"
};

/* Compares a name longer than 16 bytes in full, because the index lacks its middle bytes. */
static bool long_name_is(const struct kw_command *cmd, const char *name, size_t len) {
    size_t local_len;
    const char *local = kw_command_local_name(cmd, &local_len);
    return local_len == len && strncasecmp(local, name, len) == 0;
}

static KW_INLINE size_t home_slot(struct kw_packed_name packed, size_t len, unsigned scope) {
    return (size_t)(kw_name_hash(packed, len, scope, KW_COMMAND_INDEX_MULTIPLIER) >> (64 - KW_COMMAND_INDEX_BITS));
}

static KW_NOINLINE const struct kw_command *find(const char *name, size_t len, unsigned scope) {
    struct kw_packed_name packed = kw_packed_name(name, len);
    for (size_t at = home_slot(packed, len, scope);; at = (at + 1) % INDEX_SIZE) {
        const struct index_slot *slot = &command_index[at];
        if (KW_LIKELY(slot->head == packed.head && slot->tail == packed.tail && slot->len == len &&
                      slot->scope == scope)) {
            if (len <= 16 || long_name_is(&commands[slot->id], name, len)) return &commands[slot->id];
        }
        if (slot->len == 0) return kw_command_registry_find(name, len, scope);
    }
}

static bool is_single_key(const struct kw_command *cmd) {
    return cmd->keys_simple && cmd->first_key == 1 && cmd->last_key == 1 && cmd->serving->how == KW_SERVE_KEYS &&
           !(cmd->flags & (KW_CMD_NOSCRIPT | KW_CMD_MOVABLEKEYS | KW_CMD_BLOCKING)) &&
           !(cmd->traits & (KW_TRAIT_SCRIPT_WRAP | KW_TRAIT_CURSOR));
}

/* Points each command at its serve table row, or its container's, to avoid lookups by name later. */
__attribute__((constructor)) static void fill_serving(void) {
    const struct kw_serving *row;
    for (size_t n = 0; (row = kw_serving_row(n)); n++) {
        const struct kw_command *cmd = kw_command_by_full_name(row->name, strlen(row->name));
        if (cmd) commands[cmd->id].serving = row;
    }
    /* A container comes before its subcommands. */
    for (unsigned id = 0; id < KW_COMMAND_TABLE_COUNT; id++) {
        struct kw_command *cmd = &commands[id];
        if (!cmd->serving) cmd->serving = cmd->parent ? cmd->parent->serving : &kw_serving_by_keys;
        cmd->traits = cmd->serving->traits | (cmd->parent ? cmd->parent->traits : 0);
        cmd->single_key = is_single_key(cmd);
        cmd->is_batchable = kw_repeat_rule_is_batchable(cmd);
    }
}

KW_INLINE const struct kw_command *kw_command_lookup(const char *name, size_t len) {
    if (KW_LIKELY(len >= 3 && len <= 8)) {
        /* Try the first entry with a cheaper case folding. It also changes "@[\]^_", into bytes that no name has. */
        uint64_t word = kw_name_load(name, len);
        struct kw_packed_name packed = {.head = word | (word & 0x4040404040404040ULL) >> 1};
        const struct index_slot *slot = &command_index[home_slot(packed, len, 0)];
        if (KW_LIKELY(slot->head == packed.head && slot->len == len && slot->scope == 0)) return &commands[slot->id];
    }
    return len ? find(name, len, 0) : NULL;
}

const struct kw_command *kw_command_lookup_sub(const struct kw_command *container, const char *sub, size_t len) {
    return container->container && len ? find(sub, len, container->id + 1) : NULL;
}

const struct kw_command *kw_command_resolve(const struct kw_arg *argv, size_t argc) {
    if (argc == 0 || !argv[0].data) return NULL;
    const struct kw_command *cmd = kw_command_lookup(argv[0].data, argv[0].len);
    if (KW_LIKELY(!cmd || !cmd->container) || argc < 2 || !argv[1].data) return cmd;
    const struct kw_command *sub = kw_command_lookup_sub(cmd, argv[1].data, argv[1].len);
    return sub ? sub : cmd;
}

const struct kw_command *kw_command_by_full_name(const char *name, size_t len) {
    const char *bar = memchr(name, '|', len);
    if (!bar) return kw_command_lookup(name, len);
    size_t container_len = (size_t)(bar - name);
    const struct kw_command *container = kw_command_lookup(name, container_len);
    return container ? kw_command_lookup_sub(container, bar + 1, len - container_len - 1) : NULL;
}

unsigned kw_command_table_count(void) {
    return KW_COMMAND_TABLE_COUNT;
}

unsigned kw_command_count(void) {
    return KW_COMMAND_TABLE_COUNT + kw_command_registry_count();
}

const struct kw_command *kw_command_by_id(unsigned id) {
    if (id < KW_COMMAND_TABLE_COUNT) return &commands[id];
    return kw_command_registry_at(id - KW_COMMAND_TABLE_COUNT);
}

static KW_INLINE bool arity_allows(int arity, size_t argc) {
    return arity >= 0 ? argc == (size_t)arity : argc >= (size_t)-arity;
}

static atomic_bool newer_accepted = true;

void kw_command_accept_newer(bool on) {
    atomic_store_explicit(&newer_accepted, on, memory_order_relaxed);
}

bool kw_command_accepts_newer(void) {
    return atomic_load_explicit(&newer_accepted, memory_order_relaxed);
}

KW_INLINE bool kw_command_is_accepted(const struct kw_command *cmd) {
    if (KW_LIKELY(cmd->origin != KW_COMMAND_VALKEY)) return true;
    return kw_command_accepts_newer() &&
           !(cmd->traits & KW_TRAIT_VALKEY_ONLY && kw_dialect_has(KW_DIALECT_REDIS_BRAND));
}

KW_INLINE bool kw_command_arity_ok(const struct kw_command *cmd, size_t argc) {
    if (KW_LIKELY(arity_allows(cmd->arity, argc))) return true;
    return arity_allows(cmd->arity_newer, argc) && kw_command_accepts_newer();
}

/* By command ID; 0 until a node reports the command. Every command is at least @fast or @slow. */
static _Atomic uint64_t reported_categories[KW_COMMAND_TABLE_COUNT];

static uint64_t reported(const struct kw_command *cmd) {
    if (cmd->id >= KW_COMMAND_TABLE_COUNT) return 0;
    return atomic_load_explicit(&reported_categories[cmd->id], memory_order_acquire);
}

void kw_command_mark_reported(const struct kw_command *cmd, uint64_t categories) {
    if (cmd->id >= KW_COMMAND_TABLE_COUNT || cmd->origin == KW_COMMAND_OWN || !categories) return;
    if (kw_command_categories(cmd) != cmd->acl_categories) return;
    atomic_store_explicit(&reported_categories[cmd->id], categories, memory_order_release);
}

bool kw_command_is_listed(const struct kw_command *cmd) {
    if (cmd->origin != KW_COMMAND_VALKEY) return cmd->origin != KW_COMMAND_OWN;
    return reported(cmd) != 0 || (kw_command_accepts_newer() && !kw_dialect_has(KW_DIALECT_REDIS_BRAND));
}

uint64_t kw_command_categories(const struct kw_command *cmd) {
    uint64_t categories = reported(cmd);
    return categories ? categories : cmd->acl_categories;
}

bool kw_command_is_hidden(const char *name, size_t len) {
    return len >= 3 && strncasecmp(name, "kw.", 3) == 0;
}
