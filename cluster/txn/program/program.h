/*
 * A program holds the commands of a cross-slot transaction and their declared keys. The transaction record stores it,
 * so that any proxy can finish the transaction. Not thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/args.h"
#include "base/digest.h"
#include "base/resp/resp.h"
#include "base/str.h"
#include "base/table.h"
#include "cluster/catalog/queue_use.h"

struct kw_command;

/* How a node runs a command. module/txn/hop/hop.h has the same letters. */
enum kw_txn_kind {
    KW_TXN_READ = 'r',     /* natively, in one slot or without keys */
    KW_TXN_WRITE = 'w',    /* likewise */
    KW_TXN_EMULATED = 'e', /* as several single-slot commands */
    KW_TXN_SCRIPT = 's',
};

struct kw_txn_command {
    size_t offset, len; /* of its frame in `frames` */
    int slot;           /* of its first key, or -1 */
    enum kw_txn_kind kind;
};

struct kw_txn_key {
    struct kw_table_node node;
    uint16_t slot;
    bool declared; /* by a command, so that every coordinator of the transaction knows it */
    bool watched;  /* by the current attempt to read without locks */
    bool must_be_missing;
    const struct kw_txn_key *destination; /* of the first RENAME or COPY of this key to another slot, or NULL */
    bool keeps_destination;               /* that command does nothing if its destination exists */
    struct kw_queue_use queue_use;
    struct kw_arg name; /* allocated with this struct */
};

struct kw_txn_source {
    char sha1[KW_SHA1_HEX + 1];
    struct kw_str text; /* owned */
};

/* A Lua script that runs a step. */
struct kw_txn_script {
    struct kw_str text;
    char sha1[KW_SHA1_HEX + 1];
    const char *function; /* static; if not NULL, the text is a library, and this is its function */
};

enum { KW_TXN_USED_KEYS_MAX = 16 };

/* An empty program is all zeros. */
struct kw_txn_program {
    struct kw_str frames;            /* owned; each command as a RESP array, or its predetermined reply */
    struct kw_txn_command *commands; /* owned */
    size_t command_count;
    size_t deferred_count;    /* the last commands are the writes that a script has deferred, and have no replies */
    struct kw_txn_key **keys; /* owned; distinct, in order of first use */
    size_t key_count;
    struct kw_table key_index;
    struct kw_txn_source *sources; /* owned; the scripts that the commands call */
    size_t source_count;
    const struct kw_txn_script *runtime; /* borrowed; the hop script with sources[0] embedded, or NULL */
    size_t home_key;                     /* index of the key whose shard should run the first hop */
    /* Owned. Unless it is empty, loops prefetch no undeclared keys without this prefix. A record does not have it. */
    struct kw_str prefetch_prefix;
    /* Owned. With `has_undeclared`, the first distinct keys that its hops have used. They are only for sampling. */
    struct kw_args used_keys;
    int resp;
    bool is_multi;       /* the reply is an array of the commands' replies */
    bool needs_hops;     /* false for a batch, whose commands are built in and each use one slot */
    bool needs_script;   /* some command belongs to another module, and may try to block outside a script */
    bool writes;         /* some command other than a script writes */
    bool script_writes;  /* some script is allowed to write */
    bool needs_memory;   /* some command is rejected above maxmemory */
    bool has_undeclared; /* some command may use keys that it does not declare */
    bool is_open;        /* that is not only because of a preamble, so it needs the token in order to hop */
    bool has_condition;  /* some key must be missing */
};

void kw_txn_program_deinit(struct kw_txn_program *program);

static inline bool kw_txn_program_may_write(const struct kw_txn_program *program) {
    return program->writes || program->script_writes;
}

static inline bool kw_txn_program_is_lone_script(const struct kw_txn_program *program) {
    return !program->is_multi && program->source_count > 0;
}

/* Returns the name of the first key, borrowed, or an empty string. */
static inline struct kw_arg kw_txn_program_first_key(const struct kw_txn_program *program) {
    return program->key_count ? program->keys[0]->name : (struct kw_arg){"", 0};
}

/* Appends a command other than a script call. The arguments are copied, and must be contiguous. */
void kw_txn_program_add_command(struct kw_txn_program *program, const struct kw_command *cmd, const struct kw_arg *argv,
                                size_t argc);

/* Appends a call of a script. `args` starts with numkeys, which must be valid. Everything is copied. */
void kw_txn_program_add_script(struct kw_txn_program *program, struct kw_arg sha1, const struct kw_arg *source,
                               bool read_only, const struct kw_arg *args, size_t count);

/* Records how a script uses one of its declared keys. */
void kw_txn_program_note_queue_use(struct kw_txn_program *program, struct kw_arg name, struct kw_queue_use use);

/* Appends a command that only replies. `reply` is one line of RESP: a status or an error. */
void kw_txn_program_add_reply(struct kw_txn_program *program, const struct kw_arg *reply);

/* Adds a key to lock or watch, unless the program has it. Returns the key, which the program owns. */
struct kw_txn_key *kw_txn_program_add_key(struct kw_txn_program *program, struct kw_arg name);

/*
 * Makes a batch that writes conditional. It returns nil, and runs nothing, unless none of these keys exists at its
 * commit point.
 */
void kw_txn_program_expect_missing(struct kw_txn_program *program, const struct kw_arg *names, size_t count);

/* Returns NULL if the program does not have the key. */
struct kw_txn_key *kw_txn_program_find_key(const struct kw_txn_program *program, struct kw_arg name);

/* Returns the key's index in `keys`, or SIZE_MAX. */
size_t kw_txn_program_index_of(const struct kw_txn_program *program, struct kw_arg name);

/* Adds a copy of the name to `used_keys`, unless that has it or is full. */
void kw_txn_program_note_use(struct kw_txn_program *program, struct kw_arg name);

/* Appends copies of the commands of `other`. Both programs must be batches, or have only scripts. */
void kw_txn_program_append(struct kw_txn_program *program, const struct kw_txn_program *other);

/* Turns the program into a batch, and appends commands in RESP. Returns false unless they are valid in a batch. */
bool kw_txn_program_add_deferred(struct kw_txn_program *program, struct kw_arg frames);

/* Fills an empty program from the rest of a reply with a transaction record. Returns false if that is malformed. */
bool kw_txn_program_load(struct kw_txn_program *program, struct kw_resp_reader *record);
