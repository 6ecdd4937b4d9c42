/*
 * Samples of cross-slot operations, from which learner.h derives its advice. A proxy keeps a bounded number of them per
 * second and sends them to the metadata leader, which thins out those of all proxies in the same way. No I/O. Not
 * thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/digest.h"
#include "base/str.h"
#include "cluster/family_learning/queue.h"

enum { KW_SAMPLE_KEYS = 16, KW_SAMPLE_NAME_MAX = 160, KW_SAMPLE_PREFIX_MAX = 64 };

/* The traits of an operation that decide which remedy can work. */
enum {
    KW_SAMPLE_SPANS_SHARDS = 1 << 0,
    KW_SAMPLE_COMPUTES_KEYS = 1 << 1, /* a script has used a key that it had not declared */
    KW_SAMPLE_DECLARES_NO_KEY = 1 << 2,
    KW_SAMPLE_HAS_ARGUMENTS = 1 << 3, /* a script's KEYS have other arguments too, which the sample omits */
    KW_SAMPLE_LONG_SCRIPT = 1 << 4,   /* see kw_sampler_set_script() */
};

/* One operation. It has no pointers and no padding, and is sent as it is. */
struct kw_sample {
    uint32_t weight;    /* how many operations it stands for */
    uint32_t us;        /* latency, without the time that a blocking command waits for an element */
    uint16_t attempts;  /* 0 if the operation was rejected */
    uint16_t key_count; /* at most KW_SAMPLE_KEYS */
    uint8_t common;     /* bytes that all names begin with */
    uint8_t shortest;   /* length of the shortest name */
    uint8_t name_lens[3], traits, unused[2];
    char names[3]
              [KW_SAMPLE_NAME_MAX];  /* truncated: the first key, the one that differs from it earliest, and the last */
    uint32_t hashes[KW_SAMPLE_KEYS]; /* of the names */
    struct kw_queue queue;           /* to which the keys belong, if any */
};

/* Fills in the keys of a zeroed sample from the application's names, which must not be empty. */
void kw_sampler_set_keys(struct kw_sample *sample, const struct kw_arg *names, size_t count);

/*
 * Marks a sample that has its keys as the call of a script that is too slow across shards. The digest replaces the last
 * of `hashes`, because a sample has the same size in all releases.
 */
void kw_sampler_set_script(struct kw_sample *sample, const char sha1[KW_SHA1_HEX + 1]);
/* Copies that digest. Does nothing if the sample has none. */
void kw_sampler_get_script(const struct kw_sample *sample, char sha1[KW_SHA1_HEX + 1]);

/*
 * Returns the longest prefix of all keys that consists of whole colon-separated segments, without its last colon. It
 * is borrowed from the sample, may be empty, and needs no quoting in a pattern or a shell.
 */
struct kw_arg kw_sampler_common_prefix(const struct kw_sample *sample);

/* Returns the name of the key whose hash is at `position`, borrowed. It is empty unless the sample has all of it. */
struct kw_arg kw_sampler_name_at(const struct kw_sample *sample, size_t position);

enum { KW_STEM_SIZE = 40 };

/*
 * Writes a name's stem: a glob pattern for the keys of its kind, such as user:* for user:7:cart, and board for board.
 * It has only printable ASCII without spaces. Returns `out`.
 */
const char *kw_sampler_stem(struct kw_arg name, char out[KW_STEM_SIZE]);

/*
 * Weighted reservoirs. Operations are spread over them by their queue or their first segment, so that a busy
 * application does not hide a quiet one. Zero-initialize it.
 */
enum { KW_SAMPLER_RESERVOIRS = 8, KW_SAMPLER_RESERVOIR_SIZE = 32 };
struct kw_sampler {
    uint64_t random;
    uint32_t round; /* changes which operations share a reservoir */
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
