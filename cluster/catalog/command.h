/*
 * The command table. It has every command and subcommand of Redis 7.0 and Valkey 8 as data: arity, flags, key specs,
 * policies and docs. A command is found by name in a few nanoseconds. Commands of modules and newer servers are learned
 * from the nodes at start.
 *
 * The table is constant (command_table.inc, generated from running servers by tests/tools/gen_commands.py). One thread
 * at a time adds learned commands while all others look up. Learned commands are never changed or freed. So every
 * `const struct kw_command *` is valid until the process ends.
 *
 * serve_table.inc says how Keyway serves each command, and is written by hand.
 */
#ifndef KW_CLUSTER_CATALOG_COMMAND_H
#define KW_CLUSTER_CATALOG_COMMAND_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/serving.h"

struct redisReply;

/* Flags, in the order in which servers print them. `text` is the word in a COMMAND reply; NULL: not shown. */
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

/* What a command does with a key. */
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

/* Each list becomes two enums: bit numbers, and bits. */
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

/* The policies of the command tips: on which nodes a command must run, and how the replies are merged into one. */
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
    KW_COMMAND_OWN,     /* only Keyway; COMMAND shows it only when asked for it by name */
    KW_COMMAND_LEARNED, /* learned from a node, or added by another caller of kw_command_learn() */
};

enum kw_key_begin { KW_BEGIN_UNKNOWN, KW_BEGIN_INDEX, KW_BEGIN_KEYWORD };
enum kw_key_find { KW_FIND_UNKNOWN, KW_FIND_RANGE, KW_FIND_KEYNUM };

/*
 * One key spec: how to find the first key, and then the others. Redis's page "Key specifications" explains the fields.
 */
struct kw_key_spec {
    enum kw_key_begin begin;
    int begin_at;        /* INDEX: position of the first key; KEYWORD: where the search starts, negative from the end */
    const char *keyword; /* KEYWORD, else NULL */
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

/* Functions that find the keys where key specs do not suffice, like `getkeys_proc` in the servers. */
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
    /* The table's commands have 0..kw_command_table_count()-1, learned ones follow without gaps. */
    unsigned id;
    int arity;                         /* as in COMMAND: counts the name(s); a negative one is a minimum */
    int arity_newer;                   /* in Valkey 8; mostly the same */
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
    enum kw_request_policy request_policy;   /* Redis 7.0's, or Valkey 8's where Redis has none */
    enum kw_response_policy response_policy; /* the same */
    bool container;                          /* has subcommands */
    /* Contiguous; only those of the table, as learned ones are found by name. */
    const struct kw_command *subcommands;
    unsigned subcommand_count;
    const struct kw_command *parent;  /* the container of a subcommand; else NULL */
    const struct kw_serving *serving; /* how it is served; never NULL */
    unsigned traits;                  /* KW_TRAIT_ flags, with those of the container */
};

/* ---- Finding a command. Any thread; no lock, no allocation. */

/* The command or container with this name, ignoring case; NULL when unknown. Does not take "config|get". */
const struct kw_command *kw_command_lookup(const char *name, size_t len);

/* The subcommand with this name ("get"); NULL when unknown, or when `container` has no subcommands. */
const struct kw_command *kw_command_lookup_sub(const struct kw_command *container, const char *sub, size_t len);

/*
 * The command of a request: the subcommand when argv[0] is a container that has argv[1], else the command argv[0]; NULL
 * when unknown. An argument whose data is NULL matches no name.
 */
const struct kw_command *kw_command_resolve(const struct kw_arg *argv, size_t argc);

/* Finds a command by its full name, which may be "config|get"; NULL when unknown. */
const struct kw_command *kw_command_by_full_name(const char *name, size_t len);

unsigned kw_command_table_count(void);                  /* commands and subcommands of the table */
unsigned kw_command_count(void);                        /* those and the learned ones */
const struct kw_command *kw_command_by_id(unsigned id); /* NULL when there is no such id */

/* Whether the number of arguments is right for at least one of the two kinds of server. */
bool kw_command_arity_ok(const struct kw_command *cmd, size_t argc);

/*
 * The command's ACL categories as the nodes report them, which can differ from the table's: WAIT became @blocking after
 * Redis 7.0. The result changes at most once, from cmd->acl_categories to another value. Any thread.
 */
uint64_t kw_command_categories(const struct kw_command *cmd);

enum { KW_ACL_CATEGORIES_MAX = 64 }; /* the servers' own limit, including module categories */

/*
 * The name of an ACL category: "read" for KW_ACL_BIT_READ; NULL after the last learned one. And the number of a name,
 * ignoring case, or KW_EUNKNOWN.
 */
const char *kw_command_acl_category(unsigned bit);
int kw_command_acl_category_find(const char *name, size_t len);

/* ---- Keys of a request. */

/* Returns true for the commands of Keyway's own module (KW.*), which clients can neither see nor run. */
bool kw_command_is_hidden(const char *name, size_t len);

/* The positions of a request's keys. Reuse it: it grows and never shrinks. Do not copy it. One thread. */
struct kw_key_positions {
    unsigned *pos; /* indexes into argv, ascending; own, or inline_pos */
    unsigned count;
    unsigned cap;
    unsigned inline_pos[16];
};

void kw_key_positions_init(struct kw_key_positions *keys);
void kw_key_positions_deinit(struct kw_key_positions *keys); /* frees the memory; call init before the next use */

/*
 * Finds the positions of all keys that the command uses, in ascending order. For ordinary requests they are the keys
 * that COMMAND GETKEYS reports, plus the destination of a PFMERGE without sources. The options of SORT, GEORADIUS and
 * XREAD are parsed by the command's syntax. Returns the number of keys. 0 means that the command has no keys, or is an
 * EVAL that declares none. Returns KW_EINVALID where the keys cannot be determined (wrong arity, bad numkeys, missing
 * keyword, movable keys of a module), or KW_ENOMEM. After an error `out` is empty. An argument that is not contiguous
 * (data NULL) is taken for neither a keyword nor a number. Source: getKeysFromCommandWithSpecs() in Redis's db.c.
 */
int kw_command_keys(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc, struct kw_key_positions *out);

/*
 * Does the same for a request that is still arriving. It will have `argc` arguments; only the first `have` are there,
 * and the others are not read. Returns 1 when all keys are certainly among them (`out` has them, and may be empty), 0
 * when that is not certain yet, or the error that kw_command_keys() would return.
 */
int kw_command_keys_early(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc, size_t have,
                          struct kw_key_positions *out);

/*
 * Finds keys in the order of the server, for COMMAND GETKEYS. Unlike kw_command_keys(), it returns 0 for any request
 * without keys, be it valid or not. `flags` gets the KW_KEY_ flags of each key, and may be NULL.
 */
int kw_command_keys_as_server(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                              struct kw_key_positions *out, struct kw_key_positions *flags);

/*
 * For a SORT whose pattern reads other keys, which a node in cluster mode rejects, returns the first such option: "BY"
 * or "GET". Otherwise returns NULL.
 */
const char *kw_command_sort_pattern(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

static inline bool kw_command_has_sort_patterns(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    return kw_command_sort_pattern(cmd, argv, argc) != NULL;
}

/* Whether any form of the command has keys. COMMAND GETKEYS checks this first. */
bool kw_command_has_keys(const struct kw_command *cmd);

/* ---- Learning commands that the table does not have. Learning takes a lock; look-ups never wait. */

enum { KW_COMMAND_LEARNED_MAX = 4096 };

struct kw_command_learned {
    const char *name; /* copied, in lower case; "container|sub" for a subcommand, which must come after its container */
    size_t name_len;
    int arity; /* not 0 */
    uint64_t flags;
    uint64_t acl_categories;
    int first_key, last_key, key_step;
    /* Copied with their texts; NULL: first_key, last_key and key_step give all keys. */
    const struct kw_key_spec *key_specs;
    unsigned key_spec_count;
    const char *const *tips; /* copied */
    unsigned tip_count;
    bool container;
};

/*
 * Adds one command. Returns 1 when it was added; 0 when it was known already, and then the first definition stays.
 * Returns KW_EINVALID for a name, arity or position that no server would give, or for a subcommand of something that is
 * not a container; KW_ELIMIT above KW_COMMAND_LEARNED_MAX; KW_ENOMEM. Any thread.
 */
int kw_command_learn(const struct kw_command_learned *what);

/*
 * Adds the commands of a node's reply to COMMAND or COMMAND INFO that are not known yet. An entry may have 7 or 10
 * elements. Entries that are nil or malformed are skipped. Returns how many were added; KW_EPROTOCOL when the reply is
 * not an array; KW_ELIMIT or KW_ENOMEM, and then those added before stay. The reply remains the caller's. Any thread.
 */
int kw_command_learn_reply(const struct redisReply *reply);

/* ---- The proxy's replies to COMMAND. Each is appended to `out`, for RESP version `resp` (2 or 3). Any thread. */

/* Whether these replies list commands that only Valkey has. Off at start. The commands can be looked up either way. */
void kw_command_show_valkey(bool on);

/*
 * Whether the servers are newer than Redis 7.0, so that commands and arities that only Valkey 8 has are accepted. On at
 * start. Any thread.
 */
void kw_command_accept_newer(bool on);
bool kw_command_accepts_newer(void);
/* Whether the servers have the command. Any thread. */
bool kw_command_is_accepted(const struct kw_command *cmd);

/* Replies to COMMAND and all its subcommands, with HELP and errors. argv[0] is "command". */
void kw_command_reply(struct kw_str *out, int resp, const struct kw_arg *argv, size_t argc);

/* COMMAND DOCS. No names: all commands. Unknown names are left out. */
void kw_command_reply_docs(struct kw_str *out, int resp, const struct kw_arg *names, size_t count);

/* COMMAND LIST [FILTERBY MODULE|ACLCAT|PATTERN x]. `argv` begins behind LIST. */
void kw_command_reply_list(struct kw_str *out, int resp, const struct kw_arg *argv, size_t argc);

/* COMMAND GETKEYS and GETKEYSANDFLAGS. `argv` is the command whose keys are wanted. */
void kw_command_reply_getkeys(struct kw_str *out, int resp, const struct kw_arg *argv, size_t argc, bool with_flags);

#endif
