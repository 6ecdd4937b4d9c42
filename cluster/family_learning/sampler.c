/* Summarizes the keys of an operation, and keeps a fair selection of such samples (Chao's weighted reservoir). */
#include "cluster/family_learning/sampler.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "base/hash.h"

void kw_sampler_set_keys(struct kw_sample *sample, const struct kw_arg *names, size_t count) {
    KW_ASSERT(count <= KW_SAMPLE_KEYS);
    sample->key_count = (uint16_t)count;
    for (size_t i = 0; i < count; i++) {
        struct kw_arg name = names[i];
        uint8_t len = name.len < KW_SAMPLE_NAME_MAX ? (uint8_t)name.len : KW_SAMPLE_NAME_MAX, same = 0;
        sample->hashes[i] = kw_fnv1a_bytes(KW_FNV1A_INIT, name.data, name.len);
        while (same < sample->common && same < len && name.data[same] == sample->names[0][same]) same++;
        if (i < 2 || same < sample->common) {
            memcpy(sample->names[i > 0], name.data, len);
            sample->name_lens[i > 0] = len;
        }
        if (i + 1 == count) {
            memcpy(sample->names[2], name.data, len);
            sample->name_lens[2] = len;
        }
        sample->common = i == 0 ? len : same;
        if (i == 0 || len < sample->shortest) sample->shortest = len;
    }
    (void)kw_queue_recognize(names, count, &sample->queue);
}

enum { KEYS_WITH_SCRIPT = KW_SAMPLE_KEYS - KW_SHA1_HEX / sizeof(uint32_t) };

static bool has_script(const struct kw_sample *sample) {
    return sample->traits & KW_SAMPLE_LONG_SCRIPT;
}

void kw_sampler_set_script(struct kw_sample *sample, const char sha1[KW_SHA1_HEX + 1]) {
    sample->traits |= KW_SAMPLE_LONG_SCRIPT;
    if (sample->key_count > KEYS_WITH_SCRIPT) sample->key_count = KEYS_WITH_SCRIPT;
    memcpy(sample->hashes + KEYS_WITH_SCRIPT, sha1, KW_SHA1_HEX);
}

void kw_sampler_get_script(const struct kw_sample *sample, char sha1[KW_SHA1_HEX + 1]) {
    if (!has_script(sample)) return;
    memcpy(sha1, sample->hashes + KEYS_WITH_SCRIPT, KW_SHA1_HEX);
    sha1[KW_SHA1_HEX] = '\0';
}

struct kw_arg kw_sampler_common_prefix(const struct kw_sample *sample) {
    const char *name = sample->names[0];
    size_t len = 0, at = 0;
    for (; at < sample->common && at < KW_SAMPLE_PREFIX_MAX; at++) {
        bool is_plain =
            isalnum((unsigned char)name[at]) || (name[at] && strchr(at > 0 ? "_./@+-:=," : "_./@+", name[at]));
        if (!is_plain) break;
        if (name[at] == ':') len = at;
    }
    /* One key may be the prefix itself, like Laravel's queues:default next to queues:default:delayed. */
    const char *longer = sample->names[sample->name_lens[0] <= at];
    bool is_key = at == sample->shortest && longer[at] == ':';
    return (struct kw_arg){name, is_key ? at : len};
}

struct kw_arg kw_sampler_name_at(const struct kw_sample *sample, size_t position) {
    for (size_t i = 0; i < KW_ARRAY_LEN(sample->names) && position < sample->key_count; i++) {
        struct kw_arg name = {sample->names[i], sample->name_lens[i]};
        if (kw_fnv1a_bytes(KW_FNV1A_INIT, name.data, name.len) == sample->hashes[position]) return name;
    }
    return kw_arg_of("");
}

/* A UUID or a hash can start with letters, which would otherwise give one kind of key many stems. */
static bool starts_hex_id(struct kw_arg name, size_t at) {
    enum { ID_DIGITS_MIN = 8 };
    if (at > 0 && isalnum((unsigned char)name.data[at - 1])) return false;
    if (name.len - at < ID_DIGITS_MIN) return false;
    for (size_t i = at; i < at + ID_DIGITS_MIN; i++) {
        if (!isxdigit((unsigned char)name.data[i])) return false;
    }
    return true;
}

const char *kw_sampler_stem(struct kw_arg name, char out[KW_STEM_SIZE]) {
    enum { VERSION_DIGITS = 2 }; /* v2:* is a prefix, but a segment with more digits has an ID */
    size_t end = 0, digits = 0, before_digit = 0;
    for (; end < name.len && end < KW_STEM_SIZE - sizeof(":*"); end++) {
        unsigned char byte = (unsigned char)name.data[end];
        if (!isalnum(byte) && !(byte && strchr("_./@+-{}", byte))) break;
        if (starts_hex_id(name, end)) break;
        digits += isdigit(byte) != 0;
        if (digits == 0) before_digit = end + 1;
    }
    if (end < name.len && name.data[end] == ':' && digits <= VERSION_DIGITS)
        snprintf(out, KW_STEM_SIZE, "%.*s:*", (int)end, name.data);
    else
        snprintf(out, KW_STEM_SIZE, "%.*s%s", (int)before_digit, name.data, before_digit < name.len ? "*" : "");
    return out;
}

/* ---- Reservoirs */

/* Returns a number below `bound`, from Knuth's MMIX linear congruential generator. */
static uint64_t random_below(struct kw_sampler *sampler, uint64_t bound) {
    sampler->random = sampler->random * 6364136223846793005ULL + 1442695040888963407ULL;
    return (sampler->random >> 24) % bound;
}

void kw_sampler_add(struct kw_sampler *sampler, const struct kw_sample *sample) {
    struct kw_arg prefix = kw_sampler_common_prefix(sample);
    struct kw_arg source = sample->queue.library ? kw_arg_of(sample->queue.prefix) : kw_arg_cut(&prefix, ':');
    uint32_t hash = kw_fnv1a_bytes(kw_fnv1a_step(KW_FNV1A_INIT, sampler->round), source.data, source.len);
    struct kw_reservoir *reservoir = &sampler->reservoirs[(hash >> 16) % KW_SAMPLER_RESERVOIRS];
    reservoir->weight += sample->weight;
    uint64_t index = reservoir->seen++;
    if (index >= KW_SAMPLER_RESERVOIR_SIZE) {
        /* One call of a long script must be reported, even among thousands of other operations. */
        bool is_drawn = random_below(sampler, reservoir->weight) / sample->weight < KW_SAMPLER_RESERVOIR_SIZE;
        if (!is_drawn && !has_script(sample)) return;
        index = random_below(sampler, KW_SAMPLER_RESERVOIR_SIZE);
        if (has_script(&reservoir->samples[index]) && !has_script(sample)) return;
    }
    reservoir->samples[index] = *sample;
}

bool kw_sampler_merge(struct kw_sampler *sampler, struct kw_arg bytes) {
    struct kw_sample sample;
    for (; bytes.len >= sizeof(sample); bytes.data += sizeof(sample), bytes.len -= sizeof(sample)) {
        memcpy(&sample, bytes.data, sizeof(sample));
        if (sample.weight == 0 || sample.name_lens[0] > KW_SAMPLE_NAME_MAX ||
            sample.name_lens[1] > KW_SAMPLE_NAME_MAX || sample.name_lens[2] > KW_SAMPLE_NAME_MAX ||
            sample.key_count > KW_SAMPLE_KEYS || (sample.queue.library && !kw_queue_is_valid(&sample.queue)))
            return false;
        kw_sampler_add(sampler, &sample);
    }
    return bytes.len == 0;
}

void kw_sampler_drain(struct kw_sampler *sampler, struct kw_str *out) {
    enum { SIZE = KW_SAMPLER_RESERVOIR_SIZE };
    for (unsigned i = 0; i < KW_SAMPLER_RESERVOIRS; i++) {
        struct kw_reservoir *reservoir = &sampler->reservoirs[i];
        for (unsigned n = 0; n < reservoir->seen && n < SIZE; n++) {
            /* The survivors share the total weight equally. Adding `n` distributes the remainder. */
            if (reservoir->seen > SIZE) reservoir->samples[n].weight = (uint32_t)((reservoir->weight + n) / SIZE);
            kw_str_append(out, &reservoir->samples[n], sizeof(struct kw_sample));
        }
        reservoir->seen = reservoir->weight = 0;
    }
    sampler->round++;
}
