/*
 * Parses the pushes, STATUS member lists and NOTLEADER errors of the metadata service, and converts replies to RESP2.
 * The input is one complete RESP value (base/resp/reply_scanner.h) and is otherwise untrusted. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

enum kw_meta_push_kind {
    KW_META_PUSH_MAP,       /* `bytes` is a full map */
    KW_META_PUSH_DIFF,      /* `bytes` is a diff to map version `number` */
    KW_META_PUSH_ALIVE,     /* `number` is the applied index */
    KW_META_PUSH_CONFIG,    /* cluster-wide settings have changed */
    KW_META_PUSH_FLUSH,     /* scripts were flushed; `number` is the flush version */
    KW_META_PUSH_FAMILIES,  /* the key families, or a change to them, were updated */
    KW_META_PUSH_USERS,     /* the users changed */
    KW_META_PUSH_MIGRATION, /* `number` is the ID of the running slot migration, or 0; `bytes` lists its slots */
    KW_META_PUSH_FENCE,     /* `bytes` is the ID of the fenced Redis node, or empty */
    KW_META_PUSH_SUSPECT,   /* the same, before a replica is chosen */
    KW_META_PUSH_LEAVING,   /* the same, for a planned failover (see topology.h) */
    KW_META_PUSH_LOCK,      /* `text` is an event of the lock named `bytes` */
    KW_META_PUSH_REPORT,    /* a status page needs a report */
    KW_META_PUSH_ASK,       /* `bytes` is a question from another proxy, and `number` its ID */
    KW_META_PUSH_OTHER,     /* unknown type, to be ignored */
};

struct kw_meta_push {
    enum kw_meta_push_kind kind;
    uint64_t number;
    struct kw_arg bytes; /* borrowed */
    uint64_t leader_id;
    struct kw_arg leader; /* borrowed; "host:port" or empty */
    struct kw_arg text;   /* borrowed */
    uint64_t term;        /* in which the node knows that leader */
};

/* Parses a push. Returns 0 or KW_EPROTOCOL. */
int kw_meta_frame_parse_push(struct kw_meta_push *out, const char *frame, size_t len);

/* Calls `fn` with the address of each member in a STATUS reply. Other replies are ignored. */
typedef void kw_meta_member_fn(void *ctx, const char *address, size_t len);
void kw_meta_frame_each_member(const char *frame, size_t len, kw_meta_member_fn *fn, void *ctx);

/* Returns true for -NOTLEADER, and sets `address` to the borrowed "host:port". */
bool kw_meta_frame_is_notleader(const char *frame, size_t len, struct kw_arg *address);
/*
 * Classifies the errors after which a retry may succeed, and returns 0 for any other reply. KW_ENOTLEADER, KW_ELIMIT
 * (busy) and KW_ECLOSED (not serving) mean that nothing was changed, and KW_EINDOUBT that this is unknown.
 */
int kw_meta_frame_rejection(const char *frame, size_t len);
/* Returns the text of an error reply, truncated for a message. */
struct kw_arg kw_meta_frame_error_text(const char *frame, size_t len);

/* Appends the value in RESP2 form. Returns 0 or KW_EPROTOCOL. */
int kw_meta_frame_to_resp2(struct kw_str *out, const char *frame, size_t len);
