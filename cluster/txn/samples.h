/*
 * Samples of cross-slot operations, from which learner.h derives key families. A proxy keeps a bounded number of them
 * per second and sends them to the metadata leader, which thins out those of all proxies in the same way. No I/O. Not
 * thread-safe.
 */
#ifndef KW_CLUSTER_TXN_SAMPLES_H
#define KW_CLUSTER_TXN_SAMPLES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"

enum { KW_SAMPLE_KEYS = 16, KW_SAMPLE_NAME_MAX = 96, KW_SAMPLE_PREFIX_MAX = 64 };

/* One operation, or one key access of any command. It has no pointers and no padding, and is sent as it is. */
struct kw_sample {
    uint32_t weight;    /* how many operations or accesses it stands for */
    uint32_t us;        /* latency, without the time that a blocking command waits for an element */
    uint16_t attempts;  /* 0 if the operation was rejected */
    uint16_t key_count; /* 1 for a key access */
    uint8_t common;     /* bytes that all names begin with */
    uint8_t shortest;   /* length of the shortest name */
    uint8_t name_lens[2];
    char names[2][KW_SAMPLE_NAME_MAX]; /* truncated: the first key, and the one that differs from it earliest */
    struct kw_sample_key {
        uint32_t hash;
        uint16_t shape;    /* equal for names that differ only in IDs or in their last segment */
        uint8_t id_offset; /* of its last segment that is an ID, or 0; at most 255 */
        uint8_t id_hash;   /* of all segments that are IDs */
    } keys[KW_SAMPLE_KEYS];
};

/* Returns true if a segment of a key name looks like an ID, because it has a digit. */
bool kw_segment_is_id(struct kw_arg segment);

/* Adds a key under the application's name for it. The sample must start without keys. Ignores an empty name. */
void kw_sample_add_key(struct kw_sample *sample, struct kw_arg name);

/*
 * Returns the longest prefix of all keys that consists of whole colon-separated segments, without its last colon. It
 * is borrowed from the sample, may be empty, and needs no quoting in a pattern or a shell.
 */
struct kw_arg kw_sample_prefix(const struct kw_sample *sample);

/*
 * Weighted reservoirs. Key accesses have their own. Operations are spread over the others by their first segment, so
 * that a busy application does not hide a slow one. Zero-initialize it.
 */
enum { KW_SAMPLER_RESERVOIRS = 8, KW_SAMPLER_RESERVOIR_SIZE = 64 };
struct kw_sampler {
    uint64_t random;
    uint32_t round; /* changes which segments share a reservoir */
    struct kw_reservoir {
        uint64_t seen, weight;
        struct kw_sample samples[KW_SAMPLER_RESERVOIR_SIZE];
    } reservoirs[KW_SAMPLER_RESERVOIRS];
};

void kw_sampler_add(struct kw_sampler *sampler, const struct kw_sample *sample);
/* Adds the output of another kw_sampler_drain(). Returns false, possibly after adding some, if it is malformed. */
bool kw_sampler_merge(struct kw_sampler *sampler, struct kw_arg bytes);
/* Appends the samples to `out` as an array of struct kw_sample, and empties the sampler. */
void kw_sampler_drain(struct kw_sampler *sampler, struct kw_str *out);

#endif
