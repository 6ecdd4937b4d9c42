/*
 * The command table: arity, flags, key specs and policies of every command and subcommand of Redis 7.0 and Valkey
 * 8. Commands of modules and newer servers are learned from the nodes at startup.
 *
 * The built-in table is constant (command_table.inc, generated from running servers by tests/tools/gen_commands.py).
 * One thread at a time adds learned commands, concurrently with lookups. Learned commands are never changed or freed,
 * so every `const struct kw_command *` is valid until the process exits.
 *
 * serve_table.inc, which is maintained by hand, defines how Keyway serves each command.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/serving.h"

struct redisReply;

/* Flags, in the order that servers print them. `text` is the name in a COMMAND reply, or NULL if hidden. */
#define KW_COMMAND_FLAG_MAP(X)                                                                                         \
    X(WRITE, "write")                                                                                                  \
    X(READONLY, "readonly")                                                                                            \
    X(DENYOOM, "denyoom")                                                                                              \
    X(MODULE, "module")                                                                                                \
    X(ADMIN, "admin")                                                                                                  \
    X(PUBSUB, "pubsub")                                                                                                \
    X(NOSCRIPT, "noscript")                                                                                            \
    X(BLOCKING, "blocking")                                                                                            \
    X(LOADING, "loading")                                                                                              \
    X(STALE, "stale")                                                                                                  \
    X(SKIP_MONITOR, "skip_monitor")                                                                                    \
    X(SKIP_SLOWLOG, "skip_slowlog")                                                                                    \
    X(ASKING, "asking")                                                                                                \
    X(FAST, "fast")                                                                                                    \
    X(NO_AUTH, "no_auth")                                                                                              \
    X(MAY_REPLICATE, NULL)                                                                                             \
    X(NO_MANDATORY_KEYS, "no_mandatory_keys")                                                                          \
    X(NO_ASYNC_LOADING, "no_async_loading")                                                                            \
    X(NO_MULTI, "no_multi")                                                                                            \
    X(MOVABLEKEYS, "movablekeys")                                                                                      \
    X(ALLOW_BUSY, "allow_busy")

/* The ACL categories of Redis 7.0, in the order of ACL CAT. Further ones are learned from the nodes. */
#define KW_ACL_CATEGORY_MAP(X)                                                                                         \
    X(KEYSPACE, "keyspace")                                                                                            \
    X(READ, "read")                                                                                                    \
    X(WRITE, "write")                                                                                                  \
    X(SET, "set")                                                                                                      \
    X(SORTEDSET, "sortedset")                                                                                          \
    X(LIST, "list")                                                                                                    \
    X(HASH, "hash")                                                                                                    \
    X(STRING, "string")                                                                                                \
    X(BITMAP, "bitmap")                                                                                                \
    X(HYPERLOGLOG, "hyperloglog")                                                                                      \
    X(GEO, "geo")                                                                                                      \
    X(STREAM, "stream")                                                                                                \
    X(PUBSUB, "pubsub")                                                                                                \
    X(ADMIN, "admin")                                                                                                  \
    X(FAST, "fast")                                                                                                    \
    X(SLOW, "slow")                                                                                                    \
    X(BLOCKING, "blocking")                                                                                            \
    X(DANGEROUS, "dangerous")                                                                                          \
    X(CONNECTION, "connection")                                                                                        \
    X(TRANSACTION, "transaction")                                                                                      \
    X(SCRIPTING, "scripting")

/* Key spec flags: how a command accesses a key. */
#define KW_KEY_FLAG_MAP(X)                                                                                             \
    X(RO, "RO")                                                                                                        \
    X(RW, "RW")                                                                                                        \
    X(OW, "OW")                                                                                                        \
    X(RM, "RM")                                                                                                        \
    X(ACCESS, "access")                                                                                                \
    X(UPDATE, "update")                                                                                                \
    X(INSERT, "insert")                                                                                                \
    X(DELETE, "delete")                                                                                                \
    X(NOT_KEY, "not_key")                                                                                              \
    X(INCOMPLETE, "incomplete")                                                                                        \
    X(VARIABLE_FLAGS, "variable_flags")

/* Each list expands to two enums: bit numbers and bit masks. */
#define X(name, text) KW_CMD_BIT_##name,
enum { KW_COMMAND_FLAG_MAP(X) KW_CMD_BITS };
#undef X
#define X(name, text) KW_CMD_##name = 1 << KW_CMD_BIT_##name,
enum { KW_COMMAND_FLAG_MAP(X) };
#undef X
#define X(name, text) KW_ACL_BIT_##name,
enum { KW_ACL_CATEGORY_MAP(X) KW_ACL_BITS };
#undef X
#define X(name, text) KW_ACL_##name = 1 << KW_ACL_BIT_##name,
enum { KW_ACL_CATEGORY_MAP(X) };
#undef X
#define X(name, text) KW_KEY_BIT_##name,
enum { KW_KEY_FLAG_MAP(X) KW_KEY_BITS };
#undef X
#define X(name, text) KW_KEY_##name = 1 << KW_KEY_BIT_##name,
enum { KW_KEY_FLAG_MAP(X) };
#undef X

/* Policies from the command tips: which nodes run a command, and how their replies are merged. */
enum kw_request_policy {
    KW_REQ_DEFAULT,
    KW_REQ_ALL_NODES,
    KW_REQ_ALL_SHARDS,
    KW_REQ_MULTI_SHARD,
    KW_REQ_SPECIAL,
};
enum kw_response_policy {
    KW_RESP_DEFAULT,
    KW_RESP_ONE_SUCCEEDED,
    KW_RESP_ALL_SUCCEEDED,
    KW_RESP_AGG_LOGICAL_AND,
    KW_RESP_AGG_LOGICAL_OR,
    KW_RESP_AGG_MIN,
    KW_RESP_AGG_MAX,
    KW_RESP_AGG_SUM,
    KW_RESP_SPECIAL,
};

/* Which servers know the command. */
enum kw_command_origin {
    KW_COMMAND_REDIS,   /* Redis 7.0, and Valkey 8 too */
    KW_COMMAND_VALKEY,  /* Valkey 8 only */
    KW_COMMAND_OWN,     /* Keyway only; COMMAND shows it only when requested by name */
    KW_COMMAND_LEARNED, /* learned from a node, or added by another caller of kw_command_registry_learn() */
};

enum kw_key_begin { KW_BEGIN_UNKNOWN, KW_BEGIN_INDEX, KW_BEGIN_KEYWORD };
enum kw_key_find { KW_FIND_UNKNOWN, KW_FIND_RANGE, KW_FIND_KEYNUM };

/* A key spec: how to find the first key and then the rest. See "Key specifications" in the Redis documentation. */
struct kw_key_spec {
    enum kw_key_begin begin;
    int begin_at;        /* INDEX: position of the first key; KEYWORD: search start, from the end if negative */
    const char *keyword; /* NULL unless `begin` is KEYWORD */
    enum kw_key_find find;
    union {
        struct {
            int last, step, limit;
        } range;
        struct {
            int count_at, first, step;
        } keynum;
        int numbers[3];
    };
    unsigned flags;    /* KW_KEY_ flags */
    const char *notes; /* may be NULL */
};

/* Functions that find keys when key specs are insufficient, like `getkeys_proc` in Redis. */
enum kw_key_extractor {
    KW_EXTRACT_NONE,
    KW_EXTRACT_SORT,
    KW_EXTRACT_SORT_RO,
    KW_EXTRACT_MIGRATE,
    KW_EXTRACT_GEORADIUS,
    KW_EXTRACT_XREAD,
    KW_EXTRACT_SET,
    KW_EXTRACT_BITFIELD,
    KW_EXTRACT_NUMKEYS_1,     /* NAME numkeys key... */
    KW_EXTRACT_NUMKEYS_2,     /* NAME x numkeys key... */
    KW_EXTRACT_STORE_NUMKEYS, /* NAME destination numkeys key... */
};

struct kw_command {
    const char *name; /* lower case; a subcommand is "config|get" */
    unsigned name_len;
    /* Built-in commands have IDs 0..kw_command_table_count()-1. Learned commands follow without gaps. */
    unsigned id;
    int arity;                         /* as in COMMAND: includes the name; negative means a minimum */
    int arity_newer;                   /* arity in Valkey 8; usually the same */
    uint64_t flags;                    /* KW_CMD_ flags */
    uint64_t acl_categories;           /* KW_ACL_ flags, and the bits of learned categories */
    int first_key, last_key, key_step; /* as in COMMAND */
    bool keys_simple;                  /* first_key, last_key and key_step give the positions of all keys */
    uint8_t extractor;                 /* enum kw_key_extractor */
    enum kw_command_origin origin;
    const struct kw_key_spec *key_specs;
    unsigned key_spec_count;
    const char *const *tips; /* as in COMMAND, with the policies */
    unsigned tip_count;
    enum kw_request_policy request_policy;   /* from Redis 7.0, or Valkey 8 if Redis has none */
    enum kw_response_policy response_policy; /* likewise */
    bool container;                          /* has subcommands */
    /* Contiguous array of the built-in subcommands. Learned subcommands are found only by name. */
    const struct kw_command *subcommands;
    unsigned subcommand_count;
    const struct kw_command *parent;  /* container of a subcommand, or NULL */
    const struct kw_serving *serving; /* how it is served; never NULL */
    unsigned traits;                  /* KW_TRAIT_ flags, including the container's */
    /* A built-in command like GET or ZADD: its only key is argv[1], and it is forwarded with no special treatment. */
    bool single_key;
    bool is_batchable; /* see kw_repeat_rule_is_batchable() */
};

/* ---- Lookup. Thread-safe, lock-free and allocation-free. */

/* Returns the command or container with this name (case-insensitive), or NULL. Does not accept "config|get". */
const struct kw_command *kw_command_lookup(const char *name, size_t len);

/* Returns the subcommand with this name ("get"), or NULL if `container` has no such subcommand. */
const struct kw_command *kw_command_lookup_sub(const struct kw_command *container, const char *sub, size_t len);

/*
 * Returns a request's command: the subcommand argv[1] if argv[0] is a container that has it, otherwise the command
 * argv[0]. Returns NULL if it is unknown. An argument with NULL data matches no name.
 */
const struct kw_command *kw_command_resolve(const struct kw_arg *argv, size_t argc);

/* Returns the command with this full name, such as "config|get", or NULL. */
const struct kw_command *kw_command_by_full_name(const char *name, size_t len);

/* HELP subcommands, such as XINFO HELP, return the same text on every node. */
static inline bool kw_command_is_help(const struct kw_command *cmd) {
    return cmd->name_len > 5 && strcmp(cmd->name + cmd->name_len - 5, "|help") == 0;
}

unsigned kw_command_table_count(void);                  /* built-in commands and subcommands */
unsigned kw_command_count(void);                        /* built-in plus learned */
const struct kw_command *kw_command_by_id(unsigned id); /* NULL if the ID is unknown */

/* Returns true if `argc` is valid for Redis 7.0 or, if newer servers are accepted, for Valkey 8. */
bool kw_command_arity_ok(const struct kw_command *cmd, size_t argc);

/*
 * Returns the command's ACL categories as the nodes report them. They can differ from the table: WAIT became @blocking
 * after Redis 7.0. The result changes at most once, from cmd->acl_categories to another value. Thread-safe.
 */
uint64_t kw_command_categories(const struct kw_command *cmd);

enum { KW_ACL_CATEGORIES_MAX = 64 }; /* the servers' own limit, including module categories */

/*
 * Convert between ACL category bit numbers and names (case-insensitive), such as KW_ACL_BIT_READ and "read". They
 * return NULL and KW_EUNKNOWN, respectively, for an unknown category.
 */
const char *kw_command_registry_category_name(unsigned bit);
int kw_command_registry_find_category(const char *name, size_t len);

/* ---- Key extraction. */

/* Returns true for the commands of Keyway's own module (KW.*), which clients can neither see nor run. */
bool kw_command_is_hidden(const char *name, size_t len);

/* Positions of a request's keys. The buffer only grows, so reuse it. Must not be copied. Not thread-safe. */
struct kw_key_positions {
    unsigned *pos; /* ascending indexes into argv; owned, or inline_pos */
    unsigned count;
    unsigned cap;
    unsigned inline_pos[16];
};

void kw_command_keys_init(struct kw_key_positions *keys);
void kw_command_keys_deinit(struct kw_key_positions *keys); /* call init before reusing */

/*
 * Finds the positions of all keys, in ascending order. These are normally the keys that COMMAND GETKEYS reports, plus
 * the destination of a PFMERGE without sources. The options of SORT, GEORADIUS and XREAD are parsed exactly.
 * Returns the number of keys, which is 0 for a keyless command or an EVAL that declares none. Returns KW_EINVALID if
 * the keys cannot be determined (wrong arity, bad numkeys, missing keyword, movable keys of a module), or KW_ENOMEM. On
 * error, `out` is empty. A non-contiguous argument (NULL data) is never treated as a keyword or number.
 * Based on getKeysFromCommandWithSpecs() in Redis's db.c.
 */
int kw_command_keys(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc, struct kw_key_positions *out);

/*
 * Like kw_command_keys(), for a request of which only `have` of `argc` arguments have arrived. Returns 1 if all keys
 * are known (`out` holds them and may be empty), 0 if more arguments are needed, or the same errors.
 */
int kw_command_keys_early(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc, size_t have,
                          struct kw_key_positions *out);

/*
 * Finds keys in the server's order, as COMMAND GETKEYS does. Unlike kw_command_keys(), returns 0 for any request
 * without keys, even an invalid one. If `flags` is not NULL, it receives the KW_KEY_ flags of each key.
 */
int kw_command_keys_as_server(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                              struct kw_key_positions *out, struct kw_key_positions *flags);

/*
 * For a SORT whose pattern reads other keys, which a node in cluster mode rejects, returns the first such option: "BY"
 * or "GET". Otherwise returns NULL.
 */
const char *kw_command_keys_sort_pattern(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

static inline bool kw_command_has_sort_patterns(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    return kw_command_keys_sort_pattern(cmd, argv, argc) != NULL;
}

/* Returns true if any form of the command has keys. COMMAND GETKEYS checks this first. */
bool kw_command_keys_possible(const struct kw_command *cmd);

/* ---- Learned commands. Learning takes a lock; lookups never block. */

enum { KW_COMMAND_LEARNED_MAX = 4096 };

/*
 * Adds a deep copy of `def`, in which only the fields that COMMAND reports may be set. The name is lowercased.
 * Returns 1 if it was added, or 0 if it was already known (the first definition wins). Returns KW_EINVALID for an
 * invalid name, arity or position, or for a subcommand before its container, and KW_ELIMIT beyond the maximum.
 * Thread-safe.
 */
int kw_command_registry_learn(const struct kw_command *def);

/*
 * Adds the unknown commands from a node's reply to COMMAND or COMMAND INFO. Entries may have 7 or 10 elements; nil or
 * malformed entries are skipped. Returns the number added, KW_EPROTOCOL if the reply is not an array, or
 * KW_ELIMIT. Commands added before an error remain. The caller still owns the reply. Thread-safe.
 */
int kw_command_registry_learn_reply(const struct redisReply *reply);

/* ---- Differences between servers. Thread-safe. */

/* Sets whether Valkey 8 commands and arities are accepted, for servers newer than Redis 7.0. Initially on. */
void kw_command_accept_newer(bool on);
bool kw_command_accepts_newer(void);
/* Returns true if the servers support the command. */
bool kw_command_is_accepted(const struct kw_command *cmd);
/* Returns true if the servers list the command, as in ACL CAT. */
bool kw_command_is_listed(const struct kw_command *cmd);

/* Returns true for a command that writes to a list or a stream. */
static inline bool kw_command_writes_queue(const struct kw_command *cmd) {
    return cmd->flags & KW_CMD_WRITE && cmd->acl_categories & (KW_ACL_LIST | KW_ACL_STREAM);
}
