/* What the filter knows about the command that it is inspecting. Only the files of this directory use it. */
#pragma once

#include "module/txn/node/pending_commands.h"

enum kw_filter_command_kind {
    ORDINARY,
    WHOLE_SLOT, /* may use keys that it does not name, or must not separate keys from their locks */
    BLOCKING,
    MULTI,
    EXEC,
    DISCARD,
    WATCH,
    FLUSH,
    SYNC,
    REPLCONF,
    CLUSTER,
    SELECT,
    FUNCTION,
    SPUBLISH,
    CONFIG,
    MARK,
    ENDMARK, /* also KW.AWAIT and KW.AGE */
    WAIT,    /* these six become ORDINARY after the first stages */
    PUBLISH,
    POP, /* as a replica gets it */
    INFO,
    PING,
    LISTING,
};

/* What a command changes for other clients. A slot is meaningful only with the flag before it. */
struct kw_filter_effects {
    bool is_rejected;
    int rejected_slots[3]; /* any of them may be KW_NO_SLOT */
    uint64_t tag_connection;
    bool reserves;
    int reserved_slot; /* KW_NO_SLOT for the node */
    bool sets_slot;    /* CLUSTER SETSLOT */
    int set_slot;
    char action[sizeof("importing")];
    uint32_t peer; /* a hash of the node ID after the action */
    bool runs_queued_function;
};

/* The first stages keep it in registers, so they must not pass its address out of line. */
struct kw_filter_request {
    rm_command *command;
    struct kw_text name;
    enum kw_filter_command_kind kind;
    int slot;                /* the slot in which a conflict was found, or KW_NO_SLOT */
    int tag_slot;            /* from KW.AFTER or KW.CHAIN, or KW_NO_SLOT */
    bool overtakes;          /* it follows a rejected command */
    bool is_blocked;         /* by the key families or a wait queue, or while subscribers move */
    bool is_large;           /* it had the KW.LARGE: tag, so the proxy has no copy of it */
    bool has_current_names;  /* KW.NAMES has renamed its keys by the node's own families; only for the first stages */
    bool is_listing;         /* its kind was LISTING; only for the first stages */
    uint64_t tag_connection; /* from KW.AFTER, or 0 */

    /* Only for the later stages. */
    rm_string **argv; /* NULL until read_arguments() */
    int argc;
    rm_string **inline_argv;
    uint64_t client_id;             /* 0 on Redis 7.0 */
    struct kw_pending_multi *multi; /* NULL outside of MULTI, and always on Redis 7.0 */
    bool has_entered;               /* the running script has called KW.ENTER */
    bool may_have_multi;            /* on Redis 7.0, some client may be inside MULTI */
    struct kw_filter_effects effects;
};
