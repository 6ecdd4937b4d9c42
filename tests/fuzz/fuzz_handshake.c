/*
 * Fuzzes peer input: the handshake and the libraft messages after it. The first byte selects the acceptor, the dialer
 * or the filter. If bit 2 is set, proofs are fixed up so that later steps are reached. Fragmentation must not change
 * the outcome, a wrong secret or incarnation must be rejected, reading must stop at a rejected frame, and accepted
 * messages must match their declared lengths.
 */
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "base/digest.h"
#include "raft/filter.h"
#include "raft/handshake.h"

enum { TO_ACCEPTOR, TO_DIALER, TO_FILTER, KINDS, FIX_PROOFS = 4, OUTPUT_MAX = 1024 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static const char secret[] = "correct horse";
static const unsigned char nonce[KW_HANDSHAKE_NONCE] = "once";
static const uint64_t bad_incarnation = 0x0707070707070707; /* conflicts with the recorded one */

static enum kw_handshake_reason check_peer(void *ctx, uint64_t id, uint64_t incarnation, bool proved) {
    (void)ctx;
    (void)proved;
    KW_ASSERT(id != 0);
    return incarnation == bad_incarnation ? KW_REASON_INCARNATION : KW_REASON_NONE;
}

static const struct kw_handshake_self self = {.id = 2,
                                              .incarnation = 9,
                                              .level = 1,
                                              .address = "127.0.0.1:7380:17380",
                                              .cluster = "orders",
                                              .secret = secret,
                                              .secret_len = sizeof(secret) - 1,
                                              .check_peer = check_peer};

struct outcome {
    enum kw_handshake_step step;
    struct kw_handshake shake;
    size_t read, written;
    unsigned char output[OUTPUT_MAX];
};

static void collect_output(struct outcome *outcome) {
    const unsigned char *out;
    size_t len = kw_handshake_take_output(&outcome->shake, &out);
    KW_ASSERT(outcome->written + len <= OUTPUT_MAX);
    memcpy(outcome->output + outcome->written, out, len);
    outcome->written += len;
}

/* Overwrites the proof of a complete frame with the valid one for the verdict that precedes it. */
static void fix_proof(struct kw_handshake *shake, bool dialer) {
    struct {
        unsigned char side[8], hello[KW_HANDSHAKE_HELLO], challenge[KW_HANDSHAKE_CHALLENGE], verdict[8];
    } transcript;
    unsigned char *proof = shake->in + (dialer ? KW_HANDSHAKE_PROOF : KW_HANDSHAKE_WELCOME) - KW_HMAC_SIZE;
    memcpy(transcript.side, dialer ? "dialer  " : "acceptor", sizeof(transcript.side));
    memcpy(transcript.hello, shake->hello, sizeof(transcript.hello));
    memcpy(transcript.challenge, shake->challenge, sizeof(transcript.challenge));
    memcpy(transcript.verdict, proof - sizeof(transcript.verdict), sizeof(transcript.verdict));
    kw_digest_hmac(secret, sizeof(secret) - 1, &transcript, sizeof(transcript), proof);
}

static void run_handshake(struct outcome *outcome, unsigned kind, bool fix_proofs, const uint8_t *data, size_t size,
                          size_t piece) {
    memset(outcome, 0, sizeof(*outcome));
    struct kw_handshake *shake = &outcome->shake;
    if (kind == TO_ACCEPTOR) kw_handshake_accept(shake, &self, nonce);
    if (kind == TO_DIALER) kw_handshake_dial(shake, &self, 1, KW_PURPOSE_RAFT, nonce);
    collect_output(outcome);
    while (outcome->step == KW_HANDSHAKE_MORE && size > 0) {
        unsigned char *at;
        size_t capacity = kw_handshake_input_buffer(shake, &at), n = piece < size ? piece : size;
        KW_ASSERT(capacity > 0);
        if (n > capacity) n = capacity;
        memcpy(at, data, n);
        bool proving = n == capacity && outcome->written > (kind == TO_ACCEPTOR ? 0U : KW_HANDSHAKE_HELLO);
        if (fix_proofs && proving) fix_proof(shake, kind == TO_ACCEPTOR);
        outcome->step = kw_handshake_feed(shake, n);
        outcome->read += n;
        data += n;
        size -= n;
        collect_output(outcome);
    }
}

static void try_handshake(unsigned kind, bool fix_proofs, const uint8_t *data, size_t size) {
    static const size_t pieces[] = {SIZE_MAX, 1, 7, 64};
    struct outcome unsplit, split;
    run_handshake(&unsplit, kind, fix_proofs, data, size, pieces[0]);
    for (size_t i = 1; i < KW_ARRAY_LEN(pieces); i++) {
        run_handshake(&split, kind, fix_proofs, data, size, pieces[i]);
        KW_ASSERT(split.step == unsplit.step && split.shake.reason == unsplit.shake.reason &&
                  split.written == unsplit.written);
        KW_ASSERT(memcmp(split.output, unsplit.output, unsplit.written) == 0);
        KW_ASSERT(split.read <= unsplit.read); /* garbage may be detected earlier */
    }
    KW_ASSERT(unsplit.step != KW_HANDSHAKE_DONE || (fix_proofs && unsplit.shake.peer_incarnation != bad_incarnation));
    KW_ASSERT(!unsplit.shake.proved || fix_proofs); /* an unauthenticated peer is never trusted */
    KW_ASSERT((unsplit.step == KW_HANDSHAKE_REJECTED) == (unsplit.shake.reason != KW_REASON_NONE));
    if (unsplit.step == KW_HANDSHAKE_DONE && kind == TO_ACCEPTOR) {
        const struct kw_handshake *shake = &unsplit.shake;
        KW_ASSERT(shake->peer_id != 0 && shake->peer_id != self.id && strcmp(shake->peer_cluster, "orders") == 0);
        KW_ASSERT(strlen(shake->peer_address) > 0 && strlen(shake->peer_address) < KW_RAFT_ADDRESS_SIZE);
    }
}

/* One message after the other, each in memory of its own, so that a read past its end is seen. */
static void try_filter(const uint8_t *data, size_t size) {
    while (size >= KW_RAFT_FILTER_PREAMBLE) {
        struct kw_raft_filter filter;
        if (!kw_raft_filter_preamble(&filter, data)) return;
        KW_ASSERT(filter.header_len > 0 && filter.header_len <= KW_RAFT_FILTER_HEADER_MAX);
        data += KW_RAFT_FILTER_PREAMBLE;
        size -= KW_RAFT_FILTER_PREAMBLE;
        if (filter.header_len > size) return;
        unsigned char *header = malloc(filter.header_len);
        memcpy(header, data, filter.header_len);
        bool passes = kw_raft_filter_header(&filter, header);
        free(header);
        if (!passes) return;
        KW_ASSERT(filter.payload_len <= KW_RAFT_FILTER_SNAPSHOT_BYTES_MAX);
        data += filter.header_len;
        size -= filter.header_len;
        if (filter.payload_len > size) return;
        data += filter.payload_len;
        size -= filter.payload_len;
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size == 0) return 0;
    unsigned kind = (data[0] & 3U) % KINDS;
    if (kind == TO_FILTER) {
        try_filter(data + 1, size - 1);
    } else {
        try_handshake(kind, data[0] & FIX_PROOFS, data + 1, size - 1);
    }
    return 0;
}
