/*
 * Learns the commands of modules and newer servers, which the nodes report at startup. Each unknown command in a
 * COMMAND reply is copied and published.
 *
 * Readers are lock-free: entries are immutable, and each index bucket is written once with a release store. Writers
 * share a mutex. Entries are never freed, so their number (KW_COMMAND_LEARNED_MAX) and string lengths are limited.
 */
#include <ctype.h>
#include <pthread.h>
#include <stdatomic.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/error.h"
#include "cluster/catalog/command_internal.h"
#include "cluster/catalog/repeat_rule.h"
#include "cluster/redis_reply.h"

enum {
    INDEX_BITS = 13,
    INDEX_SIZE = 1 << INDEX_BITS, /* twice KW_COMMAND_LEARNED_MAX */
    NAME_MAX_BYTES = 128,
    TEXT_MAX_BYTES = 512,
    LIST_MAX = 64,          /* key specs or tips per command */
    POSITION_MAX = 1 << 20, /* largest number in a key spec */
    SUBCOMMANDS_MAX = 1024, /* per container */
};

static const uint64_t multiplier = 0x9e3779b97f4a7c15ULL;

static pthread_mutex_t learn_lock = PTHREAD_MUTEX_INITIALIZER;
static _Atomic(const struct kw_command *) learned[KW_COMMAND_LEARNED_MAX];
static atomic_uint learned_count;
static _Atomic uint16_t learned_index[INDEX_SIZE]; /* index in learned[] + 1; 0: empty */

#define X(name, text) text,
static const char *const command_flag_names[] = {KW_COMMAND_FLAG_MAP(X)};
static const char *const key_flag_names[] = {KW_KEY_FLAG_MAP(X)};
static _Atomic(const char *) categories[KW_ACL_CATEGORIES_MAX] = {KW_ACL_CATEGORY_MAP(X)}; /* learned ones follow */
#undef X

/* ---- Serving. */

/*
 * Decides how to serve a learned command from its COMMAND metadata: flags, ACL categories, key specs, and request and
 * response policies. A row in serve_table.inc takes precedence.
 *
 * A wrong guess would lose data: a write sent to the wrong shard is acknowledged but never found again. A command that
 * changes connection state would affect all clients, because they share backend connections. A command is therefore
 * rejected unless the server declares it safe.
 */

/*
 * Returns true if the key specs locate all keys. If a module finds keys with its own function (movable keys, variable
 * flags), only the node can determine them.
 */
static bool has_complete_key_specs(const struct kw_command *cmd) {
    bool module = cmd->flags & KW_CMD_MODULE;
    if (cmd->key_spec_count == 0) return !(cmd->flags & KW_CMD_MOVABLEKEYS);
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        const struct kw_key_spec *spec = &cmd->key_specs[i];
        if (spec->begin == KW_BEGIN_UNKNOWN || spec->find == KW_FIND_UNKNOWN) return false;
        if (spec->flags & KW_KEY_INCOMPLETE) return false;
        if (module && spec->flags & KW_KEY_VARIABLE_FLAGS) return false;
    }
    return true;
}

/* Returns true and sets `merge` if the proxy implements the command's response policy. */
static bool select_merge(const struct kw_command *cmd, enum kw_merge *merge) {
    switch (cmd->response_policy) {
    case KW_RESP_DEFAULT: *merge = KW_MERGE_CONCAT; return cmd->flags & KW_CMD_READONLY; /* others return no list */
    case KW_RESP_ALL_SUCCEEDED: *merge = KW_MERGE_FIRST; return true;
    case KW_RESP_AGG_SUM: *merge = KW_MERGE_SUM; return true;
    case KW_RESP_AGG_MIN: *merge = KW_MERGE_MIN; return true;
    case KW_RESP_AGG_MAX: *merge = KW_MERGE_MAX; return true;
    default: return false;
    }
}

static struct kw_serving rejected(const char *why) {
    return (struct kw_serving){.how = KW_SERVE_REJECTED, .why = why};
}

static struct kw_serving served(enum kw_serve how) {
    return (struct kw_serving){.how = how};
}

static struct kw_serving stateful(void) {
    struct kw_serving serving = rejected("it may keep state on the connection, and clients share backend connections");
    serving.traits = KW_TRAIT_STATE;
    return serving;
}

/* A module does not have to declare that it suspends a connection. Those for JSON and probabilistic types never do. */
static bool may_suspend(const struct kw_command *cmd) {
    static const char *const prompt[] = {"json.", "bf.", "cf.", "cms.", "topk.", "tdigest."};
    for (size_t i = 0; i < KW_ARRAY_LEN(prompt); i++) {
        if (kw_starts_with(cmd->name, cmd->name_len, prompt[i])) return false;
    }
    return cmd->flags & KW_CMD_MODULE;
}

static struct kw_serving by_keys(const struct kw_command *cmd) {
    if (!has_complete_key_specs(cmd)) return rejected("the server does not declare all of its key positions");
    if (!(cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE))) {
        return rejected("the server does not declare whether it reads or writes");
    }
    return served(cmd->flags & KW_CMD_BLOCKING ? KW_SERVE_BLOCKING : KW_SERVE_KEYS);
}

static struct kw_serving without_keys(const struct kw_command *cmd) {
    bool is_help = kw_command_is_help(cmd);
    if (cmd->flags & KW_CMD_BLOCKING) return rejected("it can block, but has no key to select a shard");
    /* No flag declares connection state. But a command that acts on neither data nor the server has no other target. */
    if (!(cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE | KW_CMD_ADMIN)) && !is_help && !cmd->container)
        return stateful();
    if (cmd->request_policy == KW_REQ_ALL_SHARDS || cmd->request_policy == KW_REQ_ALL_NODES) {
        enum kw_merge merge;
        if (select_merge(cmd, &merge)) return (struct kw_serving){.how = KW_SERVE_SHARDS, .merge = merge};
        return rejected("it must run on every shard, but the server does not declare how to merge the replies");
    }
    if (cmd->request_policy != KW_REQ_DEFAULT) {
        return rejected("the server declares a special routing policy that Keyway does not implement");
    }
    if (is_help) return served(KW_SERVE_ANY);
    if (cmd->flags & KW_CMD_READONLY && !(cmd->flags & KW_CMD_ADMIN)) {
        /* Subcommands inherit the traits, but have their own routing. */
        return (struct kw_serving){.how = KW_SERVE_ANY, .traits = cmd->container ? 0 : KW_TRAIT_UNROUTED};
    }
    return rejected("it has no key, and the server does not declare which shards must run it");
}

/* Decides how to serve a learned command, whose other fields must be set. */
static struct kw_serving declared_serving(const struct kw_command *cmd) {
    const struct kw_serving *row = kw_serving_find(cmd->name);
    if (row) return *row;
    /* The row of a container also decides about the subcommands that are learned later. */
    const struct kw_serving *container = cmd->parent && cmd->parent->serving->name ? cmd->parent->serving : NULL;
    if (container && container->why) return rejected(container->why);
    if (container && container->how == KW_SERVE_LOCAL)
        return rejected("the proxy handles this command itself and does not implement this subcommand");
    const uint32_t connection_categories = KW_ACL_CONNECTION | KW_ACL_TRANSACTION | KW_ACL_PUBSUB;
    const uint64_t connection_flags = KW_CMD_NO_AUTH | KW_CMD_NO_MULTI | KW_CMD_ASKING | KW_CMD_PUBSUB;
    if (cmd->acl_categories & connection_categories || cmd->flags & connection_flags) {
        return rejected("it affects connection state, and clients share backend connections");
    }
    bool keyed = cmd->first_key > 0 || cmd->key_spec_count > 0 || cmd->flags & KW_CMD_MOVABLEKEYS;
    return keyed ? by_keys(cmd) : without_keys(cmd);
}

/* ---- Lookup. */

const char *kw_command_registry_category_name(unsigned bit) {
    return bit < KW_ACL_CATEGORIES_MAX ? atomic_load_explicit(&categories[bit], memory_order_acquire) : NULL;
}

int kw_command_registry_find_category(const char *name, size_t len) {
    const char *known;
    for (int bit = 0; (known = kw_command_registry_category_name((unsigned)bit)); bit++) {
        if (strlen(known) == len && strncasecmp(known, name, len) == 0) return bit;
    }
    return KW_EUNKNOWN;
}

unsigned kw_command_registry_count(void) {
    return atomic_load_explicit(&learned_count, memory_order_acquire);
}

const struct kw_command *kw_command_registry_at(unsigned n) {
    return n < kw_command_registry_count() ? atomic_load_explicit(&learned[n], memory_order_acquire) : NULL;
}

static size_t first_bucket(const char *local_name, size_t len, unsigned scope) {
    return (size_t)(kw_name_hash(kw_packed_name(local_name, len), len, scope, multiplier) >> (64 - INDEX_BITS));
}

const struct kw_command *kw_command_registry_find(const char *name, size_t len, unsigned scope) {
    if (KW_LIKELY(kw_command_registry_count() == 0)) return NULL;
    for (size_t at = first_bucket(name, len, scope);; at = (at + 1) % INDEX_SIZE) {
        unsigned n = atomic_load_explicit(&learned_index[at], memory_order_acquire);
        if (n == 0) return NULL;
        const struct kw_command *cmd = atomic_load_explicit(&learned[n - 1], memory_order_acquire);
        size_t local_len;
        const char *local = kw_command_local_name(cmd, &local_len);
        unsigned cmd_scope = cmd->parent ? cmd->parent->id + 1 : 0;
        if (cmd_scope == scope && local_len == len && strncasecmp(local, name, len) == 0) return cmd;
    }
}

/* The caller holds the lock and has checked the capacity. */
static void publish(const struct kw_command *cmd) {
    unsigned n = cmd->id - kw_command_table_count();
    size_t len;
    const char *local = kw_command_local_name(cmd, &len);
    size_t at = first_bucket(local, len, cmd->parent ? cmd->parent->id + 1 : 0);
    while (atomic_load_explicit(&learned_index[at], memory_order_relaxed)) at = (at + 1) % INDEX_SIZE;
    atomic_store_explicit(&learned[n], cmd, memory_order_release);
    atomic_store_explicit(&learned_count, n + 1, memory_order_release);
    atomic_store_explicit(&learned_index[at], (uint16_t)(n + 1), memory_order_release);
}

/* ---- Validation. A malformed reply from a node must not break key extraction. */

static bool name_ok(const char *name, size_t len) {
    return len > 0 && len <= NAME_MAX_BYTES && kw_arg_is_visible(&(struct kw_arg){name, len});
}

static bool position_ok(int value) {
    return value >= -POSITION_MAX && value <= POSITION_MAX;
}

static bool text_ok(const char *text) {
    return !text || strnlen(text, TEXT_MAX_BYTES + 1) <= TEXT_MAX_BYTES;
}

static bool spec_ok(const struct kw_key_spec *spec) {
    for (int i = 0; i < 3; i++) {
        if (!position_ok(spec->numbers[i])) return false;
    }
    if (!position_ok(spec->begin_at) || !text_ok(spec->notes) || !text_ok(spec->keyword)) return false;
    if (spec->begin == KW_BEGIN_INDEX && spec->begin_at < 1) return false;
    if (spec->begin == KW_BEGIN_KEYWORD && (!spec->keyword || spec->begin_at == 0)) return false;
    if (spec->find == KW_FIND_RANGE) return spec->range.step >= 1 && spec->range.limit >= 0;
    if (spec->find == KW_FIND_KEYNUM) {
        return spec->keynum.step >= 1 && spec->keynum.count_at >= 0 && spec->keynum.first >= 1;
    }
    return true;
}

static bool definition_ok(const struct kw_command *def) {
    if (!name_ok(def->name, def->name_len) || def->arity == 0 || !position_ok(def->arity)) return false;
    if (!position_ok(def->first_key) || !position_ok(def->last_key) || !position_ok(def->key_step)) return false;
    if (def->first_key < 0 || (def->first_key > 0 && def->key_step < 1)) return false;
    if (def->key_spec_count > LIST_MAX || def->tip_count > LIST_MAX) return false;
    for (unsigned i = 0; i < def->key_spec_count; i++) {
        if (!spec_ok(&def->key_specs[i])) return false;
    }
    for (unsigned i = 0; i < def->tip_count; i++) {
        if (!def->tips[i] || !text_ok(def->tips[i])) return false;
    }
    return true;
}

/* Returns true if first_key, last_key and key_step describe all keys, and the arity guarantees at least one. */
static bool is_simple(const struct kw_command *def) {
    if ((def->arity < 0 ? -def->arity : def->arity) <= def->first_key) return false;
    if (def->first_key == 0 || (def->flags & KW_CMD_MOVABLEKEYS) || def->key_spec_count > 1) return false;
    if (def->key_spec_count == 0) return true;
    const struct kw_key_spec *spec = &def->key_specs[0];
    if (spec->begin != KW_BEGIN_INDEX || spec->find != KW_FIND_RANGE || spec->range.limit) return false;
    if (spec->flags & (KW_KEY_NOT_KEY | KW_KEY_INCOMPLETE)) return false;
    int last = spec->range.last < 0 ? spec->range.last : spec->begin_at + spec->range.last;
    return spec->begin_at == def->first_key && last == def->last_key && spec->range.step == def->key_step;
}

/* ---- Policies, parsed from the tips. */

static const char *const request_names[] = {"default", "all_nodes", "all_shards", "multi_shard", "special"};
static const char *const response_names[] = {"default",         "one_succeeded",  "all_succeeded",
                                             "agg_logical_and", "agg_logical_or", "agg_min",
                                             "agg_max",         "agg_sum",        "special"};

static unsigned policy(const struct kw_command *def, const char *prefix, const char *const *names, unsigned count) {
    size_t prefix_len = strlen(prefix);
    for (unsigned i = 0; i < def->tip_count; i++) {
        if (strncmp(def->tips[i], prefix, prefix_len) != 0) continue;
        for (unsigned n = 0; n < count; n++) {
            if (strcmp(def->tips[i] + prefix_len, names[n]) == 0) return n;
        }
    }
    return 0;
}

/* ---- Adding a command. */

/* Replaces the borrowed name, key specs and tips with copies. */
static void copy_strings(struct kw_command *cmd) {
    char *name = kw_strndup(cmd->name, cmd->name_len);
    struct kw_key_spec *specs = kw_calloc(cmd->key_spec_count, sizeof(*specs));
    const char **tips = (const char **)kw_calloc(cmd->tip_count, sizeof(*tips));
    for (char *at = name; *at; at++) *at = (char)tolower((unsigned char)*at);
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        specs[i] = cmd->key_specs[i];
        if (specs[i].keyword) specs[i].keyword = kw_strdup(specs[i].keyword);
        if (specs[i].notes) specs[i].notes = kw_strdup(specs[i].notes);
    }
    for (unsigned i = 0; i < cmd->tip_count; i++) tips[i] = kw_strdup(cmd->tips[i]);
    cmd->name = name;
    cmd->key_specs = specs;
    cmd->tips = tips;
}

static struct kw_command *new_entry(const struct kw_command *def, const struct kw_command *parent) {
    struct kw_command *cmd = kw_malloc(sizeof(*cmd));
    struct kw_serving *serving = kw_malloc(sizeof(*serving));
    *cmd = *def;
    copy_strings(cmd);
    cmd->id = kw_command_count();
    cmd->arity_newer = def->arity;
    if (!def->first_key) cmd->last_key = cmd->key_step = 0;
    cmd->keys_simple = is_simple(def);
    cmd->origin = KW_COMMAND_LEARNED;
    cmd->request_policy = policy(def, "request_policy:", request_names, KW_ARRAY_LEN(request_names));
    cmd->response_policy = policy(def, "response_policy:", response_names, KW_ARRAY_LEN(response_names));
    cmd->container = def->container && !parent;
    cmd->parent = parent;
    cmd->serving = serving;
    *serving = declared_serving(cmd);
    cmd->traits = serving->traits | (parent ? parent->traits : 0);
    if (may_suspend(cmd)) cmd->traits |= KW_TRAIT_SUSPENDS;
    cmd->is_batchable = kw_repeat_rule_is_batchable(cmd);
    return cmd;
}

/* The caller holds the lock. */
static int add(const struct kw_command *def) {
    const struct kw_command *parent = NULL;
    const char *bar = memchr(def->name, '|', def->name_len);
    if (bar) {
        size_t container_len = (size_t)(bar - def->name);
        parent = kw_command_lookup(def->name, container_len);
        if (!parent || !parent->container || container_len + 1 == def->name_len) return KW_EINVALID;
    }
    const struct kw_command *known = kw_command_by_full_name(def->name, def->name_len);
    if (known) {
        kw_command_mark_reported(known, def->acl_categories);
        return 0;
    }
    if (kw_command_registry_count() == KW_COMMAND_LEARNED_MAX) return KW_ELIMIT;
    publish(new_entry(def, parent));
    return 1;
}

int kw_command_registry_learn(const struct kw_command *def) {
    if (!definition_ok(def)) return KW_EINVALID;
    if (kw_command_is_hidden(def->name, def->name_len)) return 0;
    pthread_mutex_lock(&learn_lock);
    int result = add(def);
    pthread_mutex_unlock(&learn_lock);
    return result;
}

/* ---- Parsing a node's reply. */

static int int_of(const redisReply *reply) {
    long long number = kw_redis_reply_int(reply, 0);
    return number > POSITION_MAX || number < -POSITION_MAX ? POSITION_MAX + 1 : (int)number; /* see position_ok() */
}

/* Converts a list of names to a bit mask, ignoring unknown names. */
static uint64_t parse_flags(const redisReply *list, const char *const *names, unsigned count) {
    uint64_t bits = 0;
    KW_REDIS_REPLY_FOREACH (flag, list) {
        for (unsigned n = 0; n < count; n++) {
            if (names[n] && kw_redis_reply_text_is(flag, names[n])) bits |= 1ULL << n;
        }
    }
    return bits;
}

/* Returns the bit number of an ACL category, adding it if it is new. Returns a negative value if the table is full. */
static int learn_category(const char *name, size_t len) {
    pthread_mutex_lock(&learn_lock);
    int bit = kw_command_registry_find_category(name, len);
    for (unsigned n = KW_ACL_BITS; bit < 0 && n < KW_ACL_CATEGORIES_MAX; n++) {
        if (kw_command_registry_category_name(n)) continue;
        atomic_store_explicit(&categories[n], kw_strndup(name, len), memory_order_release);
        bit = (int)n;
    }
    pthread_mutex_unlock(&learn_lock);
    return bit;
}

/* Converts a list such as "@read", "@array" to a bit mask. */
static uint64_t parse_categories(const redisReply *list) {
    uint64_t bits = 0;
    KW_REDIS_REPLY_FOREACH (category, list) {
        if (!kw_redis_reply_text(category) || category->str[0] != '@' || !name_ok(category->str + 1, category->len - 1))
            continue;
        int bit = learn_category(category->str + 1, category->len - 1);
        if (bit >= 0) bits |= 1ULL << bit;
    }
    return bits;
}

/* Parses a key spec. An unrecognized part stays "unknown" and yields no keys. */
static struct kw_key_spec parse_key_spec(const redisReply *map) {
    const redisReply *begin = kw_redis_reply_map_get(map, "begin_search"),
                     *start = kw_redis_reply_map_get(begin, "spec");
    const redisReply *find = kw_redis_reply_map_get(map, "find_keys"), *how = kw_redis_reply_map_get(find, "spec");
    struct kw_key_spec spec = {
        .flags =
            (unsigned)parse_flags(kw_redis_reply_map_get(map, "flags"), key_flag_names, KW_ARRAY_LEN(key_flag_names)),
        .notes = kw_redis_reply_text(kw_redis_reply_map_get(map, "notes")),
    };
    if (kw_redis_reply_text_is(kw_redis_reply_map_get(begin, "type"), "index")) {
        spec.begin = KW_BEGIN_INDEX;
        spec.begin_at = int_of(kw_redis_reply_map_get(start, "index"));
    } else if (kw_redis_reply_text_is(kw_redis_reply_map_get(begin, "type"), "keyword")) {
        spec.begin = KW_BEGIN_KEYWORD;
        spec.begin_at = int_of(kw_redis_reply_map_get(start, "startfrom"));
        spec.keyword = kw_redis_reply_text(kw_redis_reply_map_get(start, "keyword"));
    }
    if (kw_redis_reply_text_is(kw_redis_reply_map_get(find, "type"), "range")) {
        spec.find = KW_FIND_RANGE;
        spec.range.last = int_of(kw_redis_reply_map_get(how, "lastkey"));
        spec.range.step = int_of(kw_redis_reply_map_get(how, "keystep"));
        spec.range.limit = int_of(kw_redis_reply_map_get(how, "limit"));
    } else if (kw_redis_reply_text_is(kw_redis_reply_map_get(find, "type"), "keynum")) {
        spec.find = KW_FIND_KEYNUM;
        spec.keynum.count_at = int_of(kw_redis_reply_map_get(how, "keynumidx"));
        spec.keynum.first = int_of(kw_redis_reply_map_get(how, "firstkey"));
        spec.keynum.step = int_of(kw_redis_reply_map_get(how, "keystep"));
    }
    return spec;
}

/* Adds one reply entry, without its subcommands. Returns the result of kw_command_registry_learn(). */
static int learn_entry(const redisReply *entry) {
    const redisReply *tip_list = kw_redis_reply_at(entry, 7), *spec_list = kw_redis_reply_at(entry, 8);
    struct kw_key_spec specs[LIST_MAX];
    const char *tips[LIST_MAX];
    struct kw_command def = {
        .name = entry->element[0]->str,
        .name_len = (unsigned)entry->element[0]->len,
        .arity = int_of(entry->element[1]),
        .flags = parse_flags(entry->element[2], command_flag_names, KW_ARRAY_LEN(command_flag_names)),
        .first_key = int_of(entry->element[3]),
        .last_key = int_of(entry->element[4]),
        .key_step = int_of(entry->element[5]),
        .key_specs = specs,
        .tips = tips,
        .acl_categories = parse_categories(kw_redis_reply_at(entry, 6)),
        .container = kw_redis_reply_len(kw_redis_reply_at(entry, 9)) > 0,
    };
    for (size_t i = 0; i < kw_redis_reply_len(tip_list) && i < LIST_MAX; i++) {
        if (kw_redis_reply_text(tip_list->element[i])) tips[def.tip_count++] = tip_list->element[i]->str;
    }
    if (kw_redis_reply_len(spec_list) > LIST_MAX) return KW_EINVALID;
    KW_REDIS_REPLY_FOREACH (spec, spec_list) specs[def.key_spec_count++] = parse_key_spec(spec);
    return kw_command_registry_learn(&def);
}

/* Adds a list of commands with their subcommands, or a list of subcommands. Returns how many are new, or KW_ELIMIT. */
static int learn_list(const redisReply *list, bool are_subcommands) {
    int added = 0;
    for (size_t i = 0; i < kw_redis_reply_len(list) && (!are_subcommands || i < SUBCOMMANDS_MAX); i++) {
        const redisReply *entry = list->element[i];
        if (kw_redis_reply_len(entry) < 6 || !kw_redis_reply_text(entry->element[0])) continue;
        int result = learn_entry(entry);
        int subcommands = are_subcommands ? 0 : learn_list(kw_redis_reply_at(entry, 9), true);
        if (result == KW_ELIMIT || subcommands == KW_ELIMIT) return KW_ELIMIT;
        added += (result > 0) + subcommands;
    }
    return added;
}

int kw_command_registry_learn_reply(const struct redisReply *reply) {
    return kw_redis_reply_is(reply, REDIS_REPLY_ARRAY) ? learn_list(reply, false) : KW_EPROTOCOL;
}
