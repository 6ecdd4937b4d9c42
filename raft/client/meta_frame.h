/*
 * Parses what the metadata service sends, as far as a client needs it: pushes,
 * the members in STATUS, NOTLEADER; and converts replies to RESP2. The bytes
 * are one whole RESP value (base/resp/reply.h has found its end) and otherwise
 * untrusted. Pure; any thread.
 */
#ifndef KW_RAFT_CLIENT_META_FRAME_H
#define KW_RAFT_CLIENT_META_FRAME_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"

enum kw_meta_push_kind {
    KW_META_PUSH_MAP,      /* `bytes` are a map */
    KW_META_PUSH_DIFF,     /* `bytes` lead to the map of `number` */
    KW_META_PUSH_ALIVE,    /* `number` is the applied index */
    KW_META_PUSH_CONFIG,   /* cluster-wide settings have changed */
    KW_META_PUSH_FLUSH,    /* the scripts of clients were flushed; `number` is the version of that */
    KW_META_PUSH_FAMILIES, /* the families, or a change of them, are new */
    KW_META_PUSH_USERS,    /* the users are new */
    KW_META_PUSH_MOVE,     /* slots begin to move, or have moved; `number` names the move, 0: none */
    KW_META_PUSH_FENCE,    /* `bytes` is the id of a Redis node that nothing may be sent to, or empty */
    KW_META_PUSH_LEAVING,  /* the same, but as planned: see topology.h */
    KW_META_PUSH_LOCK,     /* `text` is what has become of the lock `bytes` */
    KW_META_PUSH_REPORT,   /* somebody looks at a status page of the service */
    KW_META_PUSH_OTHER,    /* of another subject: to be passed over */
};

struct kw_meta_push {
    enum kw_meta_push_kind kind;
    uint64_t number;
    struct kw_arg bytes; /* borrowed */
    uint64_t leader_id;
    struct kw_arg leader; /* borrowed; "host:port" or empty */
    struct kw_arg text;   /* borrowed */
    uint64_t term;        /* 0: an older node, which does not say it */
};

/* 0, or KW_EPROTOCOL. */
int kw_meta_push_parse(struct kw_meta_push *out, const char *frame, size_t len);

/* Calls `fn` with the address of each member in a reply of STATUS; any other reply has none. */
typedef void kw_meta_member_fn(void *ctx, const char *address, size_t len);
void kw_meta_members_each(const char *frame, size_t len, kw_meta_member_fn *fn, void *ctx);

/* True for -NOTLEADER; `*address` is "host:port", borrowed. */
bool kw_meta_is_notleader(const char *frame, size_t len, struct kw_arg *address);
/* Returns true for the errors of a node that does not lead or is still loading. It has not run the command. */
bool kw_meta_is_unavailable(const char *frame, size_t len);

/* Appends the value as RESP2 has it. 0, or KW_EPROTOCOL. */
int kw_meta_to_resp2(struct kw_str *out, const char *frame, size_t len);

#endif
