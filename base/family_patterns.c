/*
 * A lookup hashes ever longer prefixes of a name, and stops at the first one with which no pattern starts. Its cost
 * therefore does not depend on the number of patterns. The text before a tag never contains a brace, so the first brace
 * in a stored name belongs to its pattern.
 */
#include "base/family_patterns.h"

#include <string.h>

#include "base/hash.h"

enum { HEAD_MAX = 63 };                                       /* longer heads are indexed by this many bytes */
enum { BRACES = 2, LEARNED_HEADER = 2 + KW_LEARNED_TAG_LEN }; /* bytes */

/* ---- Matching one pattern */

static bool has_at(struct kw_arg name, size_t at, struct kw_arg part) {
    return at + part.len <= name.len && memcmp(name.data + at, part.data, part.len) == 0;
}

/* Matches the tag at `from` and the rest of the name. `gap` bytes are between the two. */
static bool matches_from(const struct kw_pattern *pattern, struct kw_arg name, size_t from, size_t gap,
                         struct kw_tag_range *tag) {
    size_t rest = from + pattern->tag.len + gap;
    bool may_end_at_tag = pattern->flags & KW_PATTERN_LEARNED; /* its shapes decide */
    if (!has_at(name, from, pattern->tag)) return false;
    if (pattern->flags & KW_PATTERN_WILDCARD) {
        const char *end = pattern->after.len ? memchr(name.data + from, pattern->after.data[0], name.len - from)
                                             : name.data + name.len;
        if (!end && may_end_at_tag) end = name.data + name.len;
        if (!end || end <= name.data + rest || name.data[from] == '}') return false;
        rest = (size_t)(end - name.data);
    }
    *tag = (struct kw_tag_range){from, rest - gap};
    if (may_end_at_tag && rest == name.len) return true;
    return has_at(name, rest, pattern->after) &&
           (pattern->flags & KW_PATTERN_OPEN || name.len == rest + pattern->after.len);
}

/* Returns the text between the # at `mark` and the next colon. */
static struct kw_arg field_after(struct kw_arg shape, size_t mark) {
    size_t end = mark + 1;
    while (end < shape.len && shape.data[end] != ':') end++;
    return (struct kw_arg){shape.data + mark + 1, end - mark - 1};
}

static bool has_shape(struct kw_arg shape, struct kw_arg text) {
    size_t at = 0;
    if (text.len == 0) return shape.len == 1 && shape.data[0] == '=';
    for (size_t i = 0; i < shape.len; i++) {
        if (shape.data[i] == '*') {
            struct kw_arg end = {shape.data + i + 1, shape.len - i - 1};
            return text.len - at >= end.len && has_at(text, text.len - end.len, end);
        }
        if (shape.data[i] == '%' || shape.data[i] == '#') {
            while (at < text.len && text.data[at] != ':') at++;
            if (shape.data[i] == '#') i += field_after(shape, i).len;
        } else if (at == text.len || text.data[at++] != shape.data[i]) {
            return false;
        }
    }
    return at == text.len;
}

struct kw_arg kw_family_patterns_find_shape(struct kw_arg shapes, struct kw_arg text) {
    for (size_t from = 0, to = 0; from < shapes.len; from = ++to) {
        while (to < shapes.len && shapes.data[to] != ',' && shapes.data[to] != ';') to++;
        struct kw_arg shape = {shapes.data + from, to - from};
        if (has_shape(shape, text)) return shape;
    }
    return (struct kw_arg){NULL, 0};
}

/* Stored names depend on this function, so never change it. It is simple enough for Lua's numbers. */
static unsigned stable_hash(struct kw_arg text) {
    unsigned hash = 0;
    for (size_t i = 0; i < text.len; i++) hash = (hash * 31 + (unsigned char)text.data[i]) % 65536;
    return hash;
}

/* A queue's fixed keys can be large, so they are the last to leave a family. */
static bool is_in_share(const struct kw_learned *learned, struct kw_arg rest) {
    if (learned->share == KW_SHARE_ALL || stable_hash(rest) % KW_SHARE_ALL < learned->share) return true;
    const char *end = learned->shapes.data + learned->shapes.len,
               *fixed = memchr(learned->shapes.data, ';', learned->shapes.len);
    return fixed && kw_family_patterns_find_shape((struct kw_arg){fixed + 1, (size_t)(end - fixed) - 1}, rest).data;
}

static struct kw_arg after_tag(struct kw_arg name, struct kw_tag_range tag) {
    return (struct kw_arg){name.data + tag.to, name.len - tag.to};
}

static bool matches(const struct kw_pattern *pattern, struct kw_arg name, struct kw_tag_range *tag) {
    if (!has_at(name, 0, pattern->before) || !matches_from(pattern, name, pattern->before.len, 0, tag)) return false;
    return !(pattern->flags & KW_PATTERN_LEARNED) ||
           (!memchr(name.data, '{', name.len) &&
            kw_family_patterns_find_shape(pattern->learned.shapes, after_tag(name, *tag)).data &&
            is_in_share(&pattern->learned, after_tag(name, *tag)));
}

/* If `stored` has the pattern's tag, writes the name without its braces to `buffer`, unless that is NULL. */
static bool remove_tag(const struct kw_pattern *pattern, struct kw_arg stored, char *buffer) {
    struct kw_tag_range tag;
    size_t open = pattern->before.len;
    if (pattern->flags & KW_PATTERN_LEARNED) return false;
    if (!stored.data || open >= stored.len || stored.data[open] != '{' || !has_at(stored, 0, pattern->before) ||
        !matches_from(pattern, stored, open + 1, 1, &tag) || stored.data[tag.to] != '}')
        return false;
    if (!buffer) return true;
    memcpy(buffer, stored.data, open);
    memcpy(buffer + open, stored.data + tag.from, tag.to - tag.from);
    memcpy(buffer + tag.to - 1, stored.data + tag.to + 1, stored.len - tag.to - 1);
    return true;
}

static void write_prefix(const struct kw_pattern *pattern, struct kw_arg tag, char prefix[KW_PATTERN_GROWTH]) {
    char *hash_tag = mempcpy(prefix, KW_LEARNED_PREFIX, strlen(KW_LEARNED_PREFIX));
    memcpy(hash_tag, pattern->learned.hash_tag, KW_LEARNED_TAG_LEN);
    hash_tag[KW_LEARNED_TAG_LEN] = '}';
    if (!(pattern->flags & KW_PATTERN_WILDCARD)) return;
    unsigned hash = stable_hash(tag);
    for (int i = 0; i < KW_LEARNED_TAG_LEN; i++, hash /= 16) hash_tag[i] = (char)('@' + hash % 16);
}

struct kw_arg kw_family_patterns_add_tag(const struct kw_pattern *pattern, struct kw_arg name, struct kw_tag_range tag,
                                         char *buffer) {
    if (pattern->flags & KW_PATTERN_LEARNED) {
        write_prefix(pattern, (struct kw_arg){name.data + tag.from, tag.to - tag.from}, buffer);
        memcpy(buffer + KW_PATTERN_GROWTH, name.data, name.len);
        return (struct kw_arg){buffer, name.len + KW_PATTERN_GROWTH};
    }
    memcpy(buffer, name.data, tag.from);
    buffer[tag.from] = '{';
    memcpy(buffer + tag.from + 1, name.data + tag.from, tag.to - tag.from);
    buffer[tag.to + 1] = '}';
    memcpy(buffer + tag.to + 2, name.data + tag.to, name.len - tag.to);
    return (struct kw_arg){buffer, name.len + BRACES};
}

/* ---- The index */

static void add_prefix(struct kw_family_patterns *patterns, uint32_t hash) {
    patterns->prefixes[hash / 8 % sizeof(patterns->prefixes)] |= (uint8_t)(1U << hash % 8);
}

static bool has_prefix(const struct kw_family_patterns *patterns, uint32_t hash) {
    return patterns->prefixes[hash / 8 % sizeof(patterns->prefixes)] >> hash % 8 & 1;
}

/* Hashes the first and the last four bytes of a prefix that has at least four. */
static uint32_t hash_ends(const char *prefix, size_t length) {
    uint32_t first, last;
    memcpy(&first, prefix, sizeof(first));
    memcpy(&last, prefix + length - sizeof(last), sizeof(last));
    return (uint32_t)(((uint64_t)first << 32 | last) * 0x9e3779b97f4a7c15ULL >> 47);
}

/* Rules out most names in one step, even those that start like every pattern. */
static bool may_have_head(const struct kw_family_patterns *patterns, struct kw_arg name) {
    size_t length = patterns->shortest_head;
    if (name.len == 0 || name.len < length) return false;
    return length < sizeof(uint32_t) ? patterns->first_bytes[(unsigned char)name.data[0]]
                                     : has_prefix(patterns, hash_ends(name.data, length));
}

static bool read_pattern(struct kw_arg *encoded, struct kw_pattern *pattern) {
    const unsigned char *header = (const unsigned char *)encoded->data;
    if (encoded->len < KW_PATTERN_HEADER) return false;
    size_t size = KW_PATTERN_HEADER + (size_t)header[0] + header[1] + header[2];
    if (encoded->len < size) return false;
    const char *before = encoded->data + KW_PATTERN_HEADER, *tag = before + header[0];
    *pattern =
        (struct kw_pattern){{before, header[0]}, {tag, header[1]}, {tag + header[1], header[2]}, .flags = header[3]};
    if (pattern->flags & KW_PATTERN_LEARNED) {
        const unsigned char *learned = header + size;
        if (encoded->len < size + LEARNED_HEADER || encoded->len < size + LEARNED_HEADER + learned[0]) return false;
        pattern->learned.shapes = (struct kw_arg){encoded->data + size + LEARNED_HEADER, learned[0]};
        pattern->learned.share = learned[1];
        memcpy(pattern->learned.hash_tag, learned + 2, KW_LEARNED_TAG_LEN);
        size += LEARNED_HEADER + (size_t)learned[0];
    }
    *encoded = (struct kw_arg){encoded->data + size, encoded->len - size};
    return true;
}

/* Each pattern has two cells, and at least half of all cells stay empty. */
static size_t cell_count(size_t patterns) {
    size_t count = 4;
    while (count < 4 * patterns) count *= 2;
    return count;
}

size_t kw_family_patterns_size(struct kw_arg encoded) {
    size_t count = 0;
    for (struct kw_pattern pattern; read_pattern(&encoded, &pattern);) count++;
    return sizeof(struct kw_family_patterns) + count * sizeof(struct kw_pattern) + cell_count(count) * sizeof(uint32_t);
}

/* Writes the literal text with which a pattern's names or its stored names start. Returns its length. */
static size_t write_head(const struct kw_pattern *pattern, bool stored, char head[HEAD_MAX]) {
    const struct kw_arg empty = {"", 0};
    struct kw_arg after = kw_family_patterns_find_shape(pattern->learned.shapes, empty).data ? empty : pattern->after;
    const struct kw_arg parts[] = {pattern->before, {"{", stored}, pattern->tag, {"}", stored}, after};
    size_t length = 0, part_count = pattern->flags & KW_PATTERN_WILDCARD ? 2 : sizeof(parts) / sizeof(*parts);
    for (const struct kw_arg *part = parts; part < parts + part_count; part++) {
        for (size_t i = 0; i < part->len && length < HEAD_MAX; i++) head[length++] = part->data[i];
    }
    return length;
}

static void add_head(struct kw_family_patterns *patterns, size_t index, bool stored) {
    char head[HEAD_MAX];
    size_t length = write_head(&patterns->list[index], stored, head);
    uint32_t hash = KW_FNV1A_INIT;
    for (size_t i = 0; i < length; i++) {
        hash = kw_fnv1a_step(hash, (unsigned char)head[i]);
        add_prefix(patterns, hash);
    }
    if (patterns->shortest_head >= sizeof(uint32_t)) add_prefix(patterns, hash_ends(head, patterns->shortest_head));
    if (length > 0) patterns->first_bytes[(unsigned char)head[0]] = true;
    if (length == 0) memset(patterns->first_bytes, true, sizeof(patterns->first_bytes));
    patterns->head_lengths |= 1ULL << length;
    size_t cell = hash & patterns->cell_mask;
    while (patterns->cells[cell]) cell = (cell + 1) & patterns->cell_mask;
    patterns->cells[cell] = (uint32_t)index + 1;
}

void kw_family_patterns_init(struct kw_family_patterns *patterns, struct kw_arg encoded) {
    patterns->shortest_head = HEAD_MAX;
    for (struct kw_pattern pattern; read_pattern(&encoded, &pattern);) {
        size_t length = write_head(&pattern, false, (char[HEAD_MAX]){0});
        if (length < patterns->shortest_head) patterns->shortest_head = length;
        patterns->list[patterns->count++] = pattern;
    }
    patterns->cells = (uint32_t *)(void *)(patterns->list + patterns->count);
    patterns->cell_mask = cell_count(patterns->count) - 1;
    for (size_t i = 0; i < patterns->count; i++) {
        if (!(patterns->list[i].flags & KW_PATTERN_RESERVED)) add_head(patterns, i, false);
        if (!(patterns->list[i].flags & KW_PATTERN_LEARNED)) add_head(patterns, i, true);
    }
    patterns->first_bytes[(unsigned char)KW_LEARNED_PREFIX[0]] = true;
}

struct search {
    const struct kw_family_patterns *patterns;
    struct kw_arg name;
    struct kw_tag_range tag;
    char *buffer;
};

/* Returns the first pattern that passes the test, among at least those with whose head the name starts. */
static inline const struct kw_pattern *find_first(struct search *search,
                                                  bool (*test)(struct search *, const struct kw_pattern *)) {
    const struct kw_family_patterns *patterns = search->patterns;
    const struct kw_pattern *first = NULL;
    uint32_t hash = KW_FNV1A_INIT;
    if (!search->name.data || !may_have_head(patterns, search->name)) return NULL;
    for (uint64_t length = 0, lengths = patterns->head_lengths;; lengths >>= 1) {
        size_t cell = hash & patterns->cell_mask;
        for (; lengths & 1 && patterns->cells[cell]; cell = (cell + 1) & patterns->cell_mask) {
            const struct kw_pattern *pattern = &patterns->list[patterns->cells[cell] - 1];
            if ((!first || pattern < first) && test(search, pattern)) first = pattern;
        }
        if (lengths <= 1 || length == search->name.len) return first;
        hash = kw_fnv1a_step(hash, (unsigned char)search->name.data[length++]);
        if (!has_prefix(patterns, hash)) return first;
    }
}

/* ---- Names */

static bool has_either_form(struct search *search, const struct kw_pattern *pattern) {
    return matches(pattern, search->name, &search->tag) || remove_tag(pattern, search->name, NULL);
}

static KW_NOINLINE bool matches_either_form(const struct kw_family_patterns *patterns, struct kw_arg name) {
    return find_first(&(struct search){.patterns = patterns, .name = name}, has_either_form) != NULL;
}

bool kw_family_patterns_may_match(const struct kw_family_patterns *patterns, struct kw_arg name) {
    return kw_family_patterns_has_learned_prefix(name) ||
           (may_have_head(patterns, name) && matches_either_form(patterns, name));
}

static bool applies(struct search *search, const struct kw_pattern *pattern) {
    struct kw_tag_range tag;
    if (pattern->flags & KW_PATTERN_RESERVED || !matches(pattern, search->name, &tag)) return false;
    search->tag = tag;
    return true;
}

const struct kw_pattern *kw_family_patterns_find(const struct kw_family_patterns *patterns, struct kw_arg name,
                                                 struct kw_tag_range *tag) {
    struct search search = {.patterns = patterns, .name = name};
    const struct kw_pattern *pattern = find_first(&search, applies);
    *tag = search.tag;
    return pattern;
}

static bool reserves(struct search *search, const struct kw_pattern *pattern) {
    return pattern->flags & KW_PATTERN_RESERVED && remove_tag(pattern, search->name, NULL);
}

const struct kw_pattern *kw_family_patterns_find_reserved(const struct kw_family_patterns *patterns,
                                                          struct kw_arg stored) {
    return find_first(&(struct search){.patterns = patterns, .name = stored}, reserves);
}

struct kw_arg kw_family_patterns_job_field(const struct kw_family_patterns *patterns, struct kw_arg name) {
    struct kw_tag_range tag;
    const struct kw_pattern *pattern = kw_family_patterns_find(patterns, name, &tag);
    if (!pattern || !(pattern->flags & KW_PATTERN_LEARNED)) return (struct kw_arg){NULL, 0};
    struct kw_arg shape = kw_family_patterns_find_shape(pattern->learned.shapes, after_tag(name, tag));
    const char *mark = shape.data ? memchr(shape.data, '#', shape.len) : NULL;
    return mark ? field_after(shape, (size_t)(mark - shape.data)) : (struct kw_arg){NULL, 0};
}

struct kw_arg kw_family_patterns_store(const struct kw_family_patterns *patterns, struct kw_arg name, char *buffer) {
    struct kw_tag_range tag;
    const struct kw_pattern *pattern = kw_family_patterns_find(patterns, name, &tag);
    return kw_family_patterns_growth(pattern) ? kw_family_patterns_add_tag(pattern, name, tag, buffer) : name;
}

static struct kw_arg restore_learned(const struct kw_family_patterns *patterns, struct kw_arg stored) {
    struct kw_tag_range tag;
    struct kw_arg name = kw_family_patterns_strip_learned(stored);
    const struct kw_pattern *pattern = kw_family_patterns_find(patterns, name, &tag);
    if (!pattern || !(pattern->flags & KW_PATTERN_LEARNED)) return (struct kw_arg){NULL, 0};
    char prefix[KW_PATTERN_GROWTH];
    write_prefix(pattern, (struct kw_arg){name.data + tag.from, tag.to - tag.from}, prefix);
    return has_at(stored, 0, (struct kw_arg){prefix, sizeof(prefix)}) ? name : (struct kw_arg){NULL, 0};
}

/* An earlier pattern may apply to the name without the braces. */
static bool has_added_tag(struct search *search, const struct kw_pattern *pattern) {
    if (!(pattern->flags & KW_PATTERN_ADDS_TAG) || !remove_tag(pattern, search->name, search->buffer)) return false;
    struct kw_arg name = {search->buffer, search->name.len - BRACES};
    return kw_family_patterns_find(search->patterns, name, &search->tag) == pattern;
}

struct kw_arg kw_family_patterns_restore(const struct kw_family_patterns *patterns, struct kw_arg stored,
                                         char *buffer) {
    if (stored.data && kw_family_patterns_has_learned_prefix(stored)) return restore_learned(patterns, stored);
    struct search search = {.patterns = patterns, .name = stored, .buffer = buffer};
    const struct kw_pattern *pattern = find_first(&search, has_added_tag);
    if (pattern && remove_tag(pattern, stored, buffer)) return (struct kw_arg){buffer, stored.len - BRACES};
    bool is_outdated = kw_family_patterns_growth(kw_family_patterns_find(patterns, stored, &search.tag)) ||
                       kw_family_patterns_find_reserved(patterns, stored);
    return is_outdated ? (struct kw_arg){NULL, 0} : stored;
}

/* The family has been deleted, or an earlier one applies to its names now. */
static bool had_added_tag(struct search *search, const struct kw_pattern *pattern) {
    return pattern->flags & (KW_PATTERN_ADDS_TAG | KW_PATTERN_RESERVED) &&
           remove_tag(pattern, search->name, search->buffer);
}

struct kw_arg kw_family_patterns_restore_any(const struct kw_family_patterns *patterns, struct kw_arg stored,
                                             char *buffer) {
    if (stored.data && kw_family_patterns_has_learned_prefix(stored)) return kw_family_patterns_strip_learned(stored);
    struct kw_arg name = kw_family_patterns_restore(patterns, stored, buffer);
    if (name.data) return name;
    struct search search = {.patterns = patterns, .name = stored, .buffer = buffer};
    const struct kw_pattern *pattern = find_first(&search, had_added_tag);
    if (!pattern || !remove_tag(pattern, stored, buffer)) return stored;
    return (struct kw_arg){buffer, stored.len - BRACES};
}

struct kw_arg kw_family_patterns_store_checked(const struct kw_family_patterns *patterns, struct kw_arg name,
                                               char *buffer) {
    struct kw_arg stored = kw_family_patterns_store(patterns, name, buffer);
    if (!memchr(name.data, '{', name.len) && !memchr(name.data, '}', name.len)) return stored; /* it has one origin */
    struct kw_arg back = kw_family_patterns_restore(patterns, stored, buffer + name.len + KW_PATTERN_GROWTH);
    return back.data && kw_arg_same(back, name) ? stored : (struct kw_arg){NULL, 0};
}

static bool lacks_required_tag(const struct kw_family_patterns *patterns, struct kw_arg name) {
    struct kw_tag_range tag;
    const struct kw_pattern *pattern = kw_family_patterns_find(patterns, name, &tag);
    return pattern && pattern->flags & KW_PATTERN_REQUIRES_TAG && (tag.from == name.len || name.data[tag.from] != '{');
}

__attribute__((nonnull)) enum kw_key_fate kw_family_patterns_fate(const struct kw_family_patterns *from,
                                                                  const struct kw_family_patterns *to,
                                                                  struct kw_arg stored, char *buffer,
                                                                  struct kw_arg *moved) {
    struct kw_arg before = kw_family_patterns_restore(from, stored, buffer);
    struct kw_arg after = kw_family_patterns_restore(to, stored, buffer + stored.len);
    if (after.data && !(before.data && kw_arg_same(before, after))) return KW_KEY_ARRIVES;
    if (!before.data) return KW_KEY_OUTDATED;
    if (lacks_required_tag(to, before) && !lacks_required_tag(from, before)) return KW_KEY_REJECTED;
    if (after.data) return KW_KEY_STAYS;
    *moved = kw_family_patterns_store_checked(to, before, buffer + stored.len);
    return moved->data ? KW_KEY_MOVES : KW_KEY_REJECTED;
}

/* ---- Listings */

bool kw_family_patterns_may_rename(const struct kw_pattern *pattern, struct kw_arg prefix) {
    size_t at = pattern->before.len;
    return kw_family_patterns_growth(pattern) && kw_arg_overlaps(prefix, pattern->before) &&
           (prefix.len <= at || kw_arg_overlaps((struct kw_arg){prefix.data + at, prefix.len - at}, pattern->tag));
}

/* Where the patterns can add bytes to a name. */
struct gaps {
    bool at_start, has_braces;
    bool next_to[256]; /* a brace can come before or after this byte */
};

static void add_gaps(struct gaps *gaps, const struct kw_pattern *pattern) {
    gaps->at_start |= pattern->flags & KW_PATTERN_LEARNED || !pattern->before.len;
    if (pattern->flags & KW_PATTERN_LEARNED) return;
    gaps->has_braces = true;
    if (pattern->before.len) gaps->next_to[(unsigned char)pattern->before.data[pattern->before.len - 1]] = true;
    if (pattern->after.len)
        gaps->next_to[(unsigned char)pattern->after.data[0]] = true;
    else if (pattern->tag.len)
        gaps->next_to[(unsigned char)pattern->tag.data[pattern->tag.len - 1]] = true;
}

/* Allows any text in each gap. The rest of the glob is dropped at a class, an escape, or too many wildcards. */
static struct kw_arg write_with_gaps(const struct gaps *gaps, struct kw_arg glob, char *buffer) {
    enum { STARS_MAX = 12 }; /* each one makes matching slower */
    bool is_open = gaps->at_start;
    size_t stars = 0, literals = 0;
    for (const char *at = glob.data; at < glob.data + glob.len && stars < STARS_MAX; at++) {
        if (*at == '[' || *at == '\\') break;
        bool is_wildcard = *at == '*' || *at == '?', has_gaps = is_wildcard || gaps->next_to[(unsigned char)*at];
        if (!is_wildcard && (is_open || has_gaps)) buffer[literals + stars++] = '*';
        if (!is_wildcard) buffer[stars + literals++] = *at;
        is_open = has_gaps;
    }
    buffer[stars + literals] = '*';
    return (struct kw_arg){buffer, stars + literals + 1};
}

struct kw_arg kw_family_patterns_widen_glob(const struct kw_family_patterns *patterns, struct kw_arg glob,
                                            char *buffer) {
    struct kw_arg prefix = {glob.data, 0};
    struct gaps gaps = {0};
    while (prefix.len < glob.len && !strchr("*?[\\", glob.data[prefix.len])) prefix.len++; /* or up to a NUL */
    for (size_t i = 0; patterns && i < patterns->count; i++)
        if (kw_family_patterns_may_rename(&patterns->list[i], prefix)) add_gaps(&gaps, &patterns->list[i]);
    if (gaps.has_braces) return write_with_gaps(&gaps, glob, buffer);
    if (!gaps.at_start || glob.len == 0 || glob.data[0] == '*') return glob;
    buffer[0] = '*';
    memcpy(buffer + 1, glob.data, glob.len);
    return (struct kw_arg){buffer, glob.len + 1};
}
