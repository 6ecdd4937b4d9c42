/*
 * The mutual authentication handshake between metadata nodes. Each side proves that it knows the shared secret before
 * any other traffic flows. This is a state machine without I/O, clock or randomness.
 *
 *     dialer                                        acceptor
 *       hello: version, purpose, both IDs,
 *              incarnation, cluster,
 *              address, nonce                ----->  rejects a wrong version, cluster or node
 *                                           <-----  challenge: ID, incarnation, nonce
 *       proof: verdict,
 *              HMAC("dialer", transcript)    ----->  rejects a wrong secret
 *                                           <-----  welcome: verdict and format level,
 *                                                   HMAC("acceptor", transcript)
 *       rejects a wrong secret
 *
 * The dialer authenticates first, so an attacker who connects gets nothing to brute-force offline. Both proofs cover
 * both nonces (against replay) and the sender's role (against reflection). Frames have fixed sizes and big-endian
 * integers. A rejection replaces the challenge or welcome, and has a reason for the peer's log. Other protocols get no
 * reply.
 *
 * A node that returns with a known ID but a different incarnation (data directory) has lost its votes. The `check_peer`
 * callback detects this. That rejection is authenticated, because it makes the rejected node exit.
 *
 * The handshake does not encrypt or authenticate later traffic. Without TLS, an on-path attacker can hijack the
 * connection.
 */
#pragma once

#include "raft/address.h"

enum {
    KW_HANDSHAKE_VERSION = 1,
    KW_HANDSHAKE_NONCE = 32,
    KW_HANDSHAKE_CLUSTER_MAX = 64, /* cluster name, in bytes */
    KW_HANDSHAKE_HELLO = 424,      /* frame sizes; the hello size is the same in every version */
    KW_HANDSHAKE_CHALLENGE = 64,
    KW_HANDSHAKE_PROOF = 40,
    KW_HANDSHAKE_WELCOME = 48,
};

enum kw_handshake_purpose {
    KW_PURPOSE_RAFT = 1, /* libraft's messages */
    KW_PURPOSE_HINT = 2, /* the crash hint: EOF signals that the process exited */
};

/*
 * Reasons for a failed handshake: X(name, text that follows "it "). The numbers are sent on the wire, so only append.
 */
#define KW_HANDSHAKE_REASON_MAP(X)                                                                                     \
    X(NONE, "passed all checks")                                                                                       \
    X(GARBAGE, "does not use the Keyway Raft protocol")                                                                \
    X(VERSION, "uses a different protocol version")                                                                    \
    X(CLUSTER, "has a different 'cluster-name'")                                                                       \
    X(NODE, "has a conflicting node ID")                                                                               \
    X(SECRET, "has the wrong secret")                                                                                  \
    X(INCARNATION, "previously used its ID with a different data directory")                                           \
    X(RECORD, "is new and could not be recorded on disk")

enum kw_handshake_reason {
#define X(name, text) KW_REASON_##name,
    KW_HANDSHAKE_REASON_MAP(X)
#undef X
        KW_REASON_COUNT
};

/* Returns a static string. */
const char *kw_handshake_reason_text(enum kw_handshake_reason reason);

/* The local node's identity and secrets. Handshakes borrow it. */
struct kw_handshake_self {
    uint64_t id, incarnation;
    unsigned level; /* the highest format level that it supports */
    char address[KW_RAFT_ADDRESS_SIZE];
    char cluster[KW_HANDSHAKE_CLUSTER_MAX + 1];
    const char *secret;
    size_t secret_len;
    const char *alternate_secret; /* a dialer may use it instead; NULL or "" for none */
    /*
     * Checks a peer's incarnation. Returns NONE if it matches or is new, and INCARNATION if it differs. If `proved`,
     * the peer is authenticated, and a new one must be durably recorded first (RECORD on failure). NULL accepts every
     * peer.
     */
    enum kw_handshake_reason (*check_peer)(void *ctx, uint64_t id, uint64_t incarnation, bool proved);
    void *check_peer_ctx;
};

enum kw_handshake_step {
    KW_HANDSHAKE_MORE,     /* send pending output, then keep reading */
    KW_HANDSHAKE_DONE,     /* send pending output; the peer is authenticated */
    KW_HANDSHAKE_REJECTED, /* send pending output, then close; see `reason` and `by_peer` */
};

struct kw_handshake {
    /* The peer's identity. On the acceptor, it is unverified until the handshake is done. */
    uint64_t peer_id, peer_incarnation;
    unsigned peer_level;                     /* dialer only: the peer's format level */
    char peer_address[KW_RAFT_ADDRESS_SIZE]; /* acceptor only */
    char peer_cluster[KW_HANDSHAKE_CLUSTER_MAX + 1];
    enum kw_handshake_purpose purpose;
    enum kw_handshake_reason reason;
    bool by_peer;        /* the peer rejected this node */
    bool uses_alternate; /* the proofs use alternate_secret */
    bool proved;         /* the peer knows the secret */

    /* Private. */
    const struct kw_handshake_self *self;
    unsigned stage;                          /* the expected frame */
    size_t got;                              /* bytes of it received */
    unsigned char nonce[KW_HANDSHAKE_NONCE]; /* local nonce */
    unsigned char in[KW_HANDSHAKE_HELLO];    /* the frame being read */
    unsigned char out[KW_HANDSHAKE_HELLO];   /* pending output */
    size_t out_len;
    unsigned char hello[KW_HANDSHAKE_HELLO]; /* with `challenge`, the transcript that the proofs cover */
    unsigned char challenge[KW_HANDSHAKE_CHALLENGE];
};

/* Start a handshake with a fresh random `nonce`. The dialer immediately has its hello to send. */
void kw_handshake_dial(struct kw_handshake *shake, const struct kw_handshake_self *self, uint64_t peer_id,
                       enum kw_handshake_purpose purpose, const unsigned char nonce[KW_HANDSHAKE_NONCE]);
void kw_handshake_accept(struct kw_handshake *shake, const struct kw_handshake_self *self,
                         const unsigned char nonce[KW_HANDSHAKE_NONCE]);

/* Sets `*at` to the input buffer, and returns the bytes still missing from the expected frame. */
size_t kw_handshake_input_buffer(struct kw_handshake *shake, unsigned char **at);
/* Processes `len` bytes that the caller wrote to the input buffer. */
enum kw_handshake_step kw_handshake_feed(struct kw_handshake *shake, size_t len);
/* Takes the pending output and returns its length. The bytes are valid until the next call. */
size_t kw_handshake_take_output(struct kw_handshake *shake, const unsigned char **bytes);
