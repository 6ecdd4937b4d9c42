/* Two fixed-size, direct-mapped caches of rewritten scripts: by source for EVAL, and by SHA-1 for EVALSHA. */
#include "lua/registry/mapper.h"

#include <string.h>

#include "base/alloc.h"
#include "base/digest.h"
#include "lua/registry/scripts.h"

enum { TEXTS = 64, DIGESTS = 1024, KEPT_BYTES = 64 * 1024 };

struct by_text {
    struct kw_str from, to;
    enum kw_script_mapping mapping;
    uint64_t generation;
};

struct by_digest {
    char from[KW_SHA1_HEX], to[KW_SHA1_HEX + 1];
    enum kw_script_mapping mapping;
    uint64_t generation; /* kw_scripts_changes() + 1; 0 marks a free row */
};

struct kw_script_mapper {
    struct kw_scripts *scripts; /* borrowed */
    const struct kw_namespace *ns;
    struct by_text texts[TEXTS];
    struct by_digest digests[DIGESTS];
};

struct kw_script_mapper *kw_script_mapper_new(struct kw_scripts *scripts, const struct kw_namespace *ns) {
    struct kw_script_mapper *mapper = kw_calloc(1, sizeof(*mapper));
    mapper->scripts = scripts;
    mapper->ns = ns;
    return mapper;
}

void kw_script_mapper_free(struct kw_script_mapper *mapper) {
    if (!mapper) return;
    for (size_t i = 0; i < TEXTS; i++) {
        kw_str_deinit(&mapper->texts[i].from);
        kw_str_deinit(&mapper->texts[i].to);
    }
    kw_free(mapper);
}

/* Hashes only a sample of the bytes, because a hit is verified against the full text. */
static size_t cache_index(const struct kw_arg *text) {
    size_t hash = text->len, step = text->len / 64 + 1;
    for (size_t i = 0; i < text->len; i += step) hash = hash * 31 + (unsigned char)text->data[i];
    return hash % TEXTS;
}

enum kw_script_mapping kw_script_map_text(struct kw_script_mapper *mapper, struct kw_arg *text) {
    struct by_text *row = &mapper->texts[cache_index(text)];
    uint64_t generation = kw_scripts_changes(mapper->scripts);
    bool known = row->from.data && row->from.len == text->len && row->generation == generation &&
                 memcmp(row->from.data, text->data, text->len) == 0;
    if (!known) {
        kw_str_clear(&row->from);
        kw_str_clear(&row->to);
        if (row->to.cap > KEPT_BYTES) kw_str_deinit(&row->to);
        row->mapping = kw_keyspace_preamble_add(text->data, text->len, mapper->ns, &row->to);
        row->generation = generation;
        kw_scripts_register(mapper->scripts, text->data, text->len);
        if (row->mapping != KW_SCRIPT_PLAIN) kw_scripts_register(mapper->scripts, row->to.data, row->to.len);
        if (text->len <= KEPT_BYTES) kw_str_append(&row->from, text->data, text->len);
    }
    if (row->mapping != KW_SCRIPT_PLAIN) *text = (struct kw_arg){row->to.data, row->to.len};
    return row->mapping;
}

/* Fills the row from the script's source. Returns false if the script is not registered. */
static bool fill_row(struct kw_script_mapper *mapper, struct by_digest *row, const char *sha1) {
    struct kw_str text = {0}, mapped = {0};
    bool known = kw_scripts_find(mapper->scripts, sha1, KW_SHA1_HEX, kw_scripts_sequence(mapper->scripts), &text);
    if (known) {
        memcpy(row->from, sha1, KW_SHA1_HEX);
        row->mapping = kw_keyspace_preamble_add(text.data ? text.data : "", text.len, mapper->ns, &mapped);
        memcpy(row->to, sha1, KW_SHA1_HEX);
        if (row->mapping != KW_SCRIPT_PLAIN) {
            kw_sha1_hex(mapped.data, mapped.len, row->to);
            kw_scripts_register(mapper->scripts, mapped.data, mapped.len);
        }
    }
    kw_str_deinit(&text);
    kw_str_deinit(&mapped);
    return known;
}

bool kw_script_map_digest(struct kw_script_mapper *mapper, struct kw_arg *sha1, enum kw_script_mapping *mapping) {
    char lower[KW_SHA1_HEX];
    if (sha1->len != KW_SHA1_HEX) return false;
    kw_sha1_to_lower(sha1->data, lower);
    struct by_digest *row = &mapper->digests[(kw_sha1_hash(lower) >> 32) % DIGESTS];
    uint64_t generation = kw_scripts_changes(mapper->scripts) + 1;
    if (row->generation != generation || memcmp(row->from, lower, KW_SHA1_HEX) != 0) {
        row->generation = 0;
        if (!fill_row(mapper, row, lower)) return false;
        row->generation = generation;
    }
    *sha1 = (struct kw_arg){row->to, KW_SHA1_HEX};
    *mapping = row->mapping;
    return true;
}

bool kw_script_unmap_digest(const struct kw_script_mapper *mapper, const struct kw_arg *sha1, struct kw_arg *original) {
    for (size_t i = 0; mapper && sha1->len == KW_SHA1_HEX && i < DIGESTS; i++) {
        const struct by_digest *row = &mapper->digests[i];
        if (!row->generation || row->mapping == KW_SCRIPT_PLAIN || memcmp(row->to, sha1->data, KW_SHA1_HEX) != 0)
            continue;
        *original = (struct kw_arg){row->from, KW_SHA1_HEX};
        return true;
    }
    return false;
}
