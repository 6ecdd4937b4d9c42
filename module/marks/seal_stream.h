/* What the nodes of a shard tell each other about seals. Fields are as in base/seal_wire.h. */
#pragma once

#include "base/seal_wire.h"

/* A seal travels to the replicas as the argument of a PING, like a mark. This text precedes its fields. */
#define KW_SEAL_STREAM_MAGIC "KWS1"
enum {
    KW_STREAMED_LINK,
    KW_STREAMED_MARK,
    KW_STREAMED_WORKER,
    KW_STREAMED_EPOCH,
    KW_STREAMED_NUMBER,
    KW_STREAMED_FIELDS
};
enum {
    KW_SEAL_STREAM_MAGIC_LEN = sizeof(KW_SEAL_STREAM_MAGIC) - 1,
    KW_SEAL_STREAM_LEN = KW_SEAL_STREAM_MAGIC_LEN + KW_STREAMED_FIELDS * sizeof(uint64_t),
};

/* The type of the message on the cluster bus that carries a replica's report. It follows those of the lease. */
enum { KW_SEAL_REPORT_MESSAGE = 187, KW_SEAL_REPORT_LEN = KW_REPORT_FIELDS * sizeof(uint64_t) };
