/*
 * The messages with which a proxy learns that a failover cannot take back a reply. proxy/order/confirm.h has the rules,
 * and docs/internals/durability.md the design. Numbers are little-endian. No I/O or allocation.
 *
 *   KW.MARK number opening   opens a batch with durable writes, and names the keys that it may write
 *   KW.ENDMARK seal          ends a batch, and names the keys that it has read; returns a receipt
 *   KW.APPLIED worker        blocks on a replica until that worker's next seal arrives; returns a report
 *   KW.DELIVERED worker      does the same on a primary that has listed itself as a member: see module/marks/delivery.h
 *
 * KW.ENDMARK returns OK instead of a receipt if no batch is open, it is not forced, and no read is dirty. The first
 * KW.APPLIED of a connection returns at once.
 */
#pragma once

#include <endian.h>
#include <string.h>

#include "base/base.h"

static inline void kw_seal_wire_put(char *bytes, size_t field, uint64_t value) {
    value = htole64(value);
    memcpy(bytes + field * sizeof(value), &value, sizeof(value));
}

static inline uint64_t kw_seal_wire_get(const char *bytes, size_t field) {
    uint64_t value;
    memcpy(&value, bytes + field * sizeof(value), sizeof(value));
    return le64toh(value);
}

/* Returns the first 16 digits of a node ID, which stand for the node in these messages. */
static inline uint64_t kw_seal_wire_node(const char *node_id) {
    uint64_t id = 0;
    for (int i = 0; i < 16; i++) id = id << 4 | (uint64_t)((node_id[i] & 15) + (node_id[i] > '9' ? 9 : 0));
    return id;
}

/* ---- Scopes: one key, a whole slot or the whole node, in four bytes. Keys with the same hash share a scope. */

enum { KW_SCOPE_SIZE = 4, KW_SCOPE_SLOT_MASK = 0x3fff, KW_SCOPE_NODE = 0x4000, KW_SCOPE_KEY_SHIFT = 16 };

/* A slot's number is its scope. -1 stands for all slots. */
static inline uint32_t kw_seal_wire_slot_scope(int slot) {
    return slot < 0 ? KW_SCOPE_NODE : (uint32_t)slot;
}

/* Every proxy and the module must get the same hash, so it has no seed and never changes. It is not 0. */
static inline uint32_t kw_seal_wire_key_scope(unsigned slot, const char *key, size_t len) {
    const uint64_t factor = 0x9e3779b97f4a7c15ULL;
    uint64_t hash = len, last = 0;
    for (size_t at = 0; at + sizeof(hash) < len; at += sizeof(hash))
        hash = (hash ^ hash >> 32 ^ kw_seal_wire_get(key + at, 0)) * factor;
    if (len >= sizeof(last)) last = kw_seal_wire_get(key + len - sizeof(last), 0);
    for (size_t at = 0; len < sizeof(last) && at < len; at++) last = last << 8 | (uint8_t)key[at];
    uint32_t top = (uint32_t)((hash ^ hash >> 32 ^ last) * factor >> 48);
    return (top ? top : 1) << KW_SCOPE_KEY_SHIFT | slot;
}

static inline uint32_t kw_seal_wire_scope_at(const char *scopes, size_t index) {
    uint32_t scope;
    memcpy(&scope, scopes + index * KW_SCOPE_SIZE, sizeof(scope));
    return le32toh(scope);
}

/* ---- The fields of each message, of eight bytes each */

/* The scopes that the batch may write follow. */
enum { KW_OPENING_LINK, KW_OPENING_FIELDS };

/* The scopes that the batch has read follow. */
enum {
    KW_SEAL_MARK,   /* the connection's last mark from now on; it is replicated with the seal */
    KW_SEAL_WORKER, /* whose KW.APPLIED the replicas answer */
    KW_SEAL_EPOCH,  /* of the next field */
    KW_SEAL_KNOWN,  /* the worker knows that all seals up to this number are confirmed */
    KW_SEAL_FORCED, /* 1: return a receipt and replicate the seal, whatever the batch has done */
    KW_SEAL_FIELDS,
};

/*
 * The replicas follow, with the lease's members first. Then comes a bit for each scope of the seal, starting with the
 * lowest bit of the first byte. It is set if that read is dirty: it may have seen a write that is not confirmed.
 */
enum {
    KW_RECEIPT_EPOCH,       /* random and not 0; it changes when the node is promoted or loads data */
    KW_RECEIPT_NUMBER,      /* of this seal; a replica that has applied it has all that the node has run before it */
    KW_RECEIPT_READ_NUMBER, /* the one that the dirty reads need, which is no higher */
    KW_RECEIPT_CONFIRMED,   /* the node knows that no automatic failover loses the seals up to this number */
    KW_RECEIPT_ROLE,        /* enum kw_seal_role */
    KW_RECEIPT_MEMBERS,     /* how many of the replicas are members */
    KW_RECEIPT_REPLICAS,    /* at most KW_RECEIPT_REPLICAS_MAX */
    KW_RECEIPT_FIELDS,
};

/* One replica in a receipt: a member, or another one that has reported on the cluster bus. */
enum { KW_COPY_NODE, KW_COPY_NUMBER /* the last that it has reported in this epoch, or 0 */, KW_COPY_FIELDS };
enum { KW_RECEIPT_REPLICAS_MAX = 24 };

enum kw_seal_role {
    KW_SEAL_LEASED,   /* a primary whose members are the only replicas that a failover can promote */
    KW_SEAL_UNLEASED, /* a primary that the metadata service does not manage; it counts every seal as confirmed */
    KW_SEAL_FENCED,   /* a primary that can confirm nothing now; a later receipt of the same epoch may */
    KW_SEAL_DEPOSED,  /* a replica, or it has been one since the batch was opened; only the bits are valid */
};

/* The reply to KW.APPLIED. The epoch and the number are 0 until the replica has applied a seal. */
enum { KW_REPORT_NODE, KW_REPORT_EPOCH, KW_REPORT_NUMBER, KW_REPORT_FIELDS };
