/*
 * Counting alone would fail for a content that recurs. Suppose that the old stream has a message just before the count
 * starts, and the new one just after. When the next such message reaches the old stream, the counts are equal. A switch
 * at that moment would deliver it again from the new stream. A count is therefore exact only after a quiet round.
 */
#include "proxy/pubsub/alignment.h"

#include "base/alloc.h"

enum { CONTENTS_MAX = 16384 }; /* limits the memory while one node stalls */

struct content {
    struct kw_table_node node;
    uint32_t hash;  /* the key */
    int surplus;    /* of the old stream; negative if the new one is ahead */
    uint64_t round; /* the last one that had begun when either stream had this content */
    bool is_exact;
};

static void content_free(struct kw_alignment *alignment, struct content *content) {
    KW_ASSERT(content->is_exact || alignment->inexact > 0);
    alignment->inexact -= !content->is_exact;
    kw_table_remove(&alignment->contents, &content->node);
    kw_free(content);
}

static void drop_contents_before(struct kw_alignment *alignment, uint64_t round) {
    for (struct kw_table_node *node = kw_table_next(&alignment->contents, NULL), *next; node; node = next) {
        next = kw_table_next(&alignment->contents, node);
        struct content *content = KW_CONTAINER_OF(node, struct content, node);
        if (content->round < round) content_free(alignment, content);
    }
}

void kw_alignment_deinit(struct kw_alignment *alignment) {
    drop_contents_before(alignment, UINT64_MAX);
    kw_table_deinit(&alignment->contents);
    *alignment = (struct kw_alignment){0};
}

void kw_alignment_begin_round(struct kw_alignment *alignment) {
    alignment->round++;
}

void kw_alignment_end_round(struct kw_alignment *alignment) {
    KW_ASSERT(alignment->round > 0);
    drop_contents_before(alignment, alignment->round);
    alignment->has_baseline = true;
}

bool kw_alignment_add(struct kw_alignment *alignment, uint32_t content, bool is_from_new, bool is_covered) {
    struct kw_table_node *node = kw_table_find(&alignment->contents, &content, sizeof(content));
    struct content *entry = node ? KW_CONTAINER_OF(node, struct content, node) : kw_malloc(sizeof(*entry));
    if (!node) {
        *entry = (struct content){.hash = content, .is_exact = alignment->has_baseline && is_covered};
        alignment->inexact += !entry->is_exact;
        kw_table_add(&alignment->contents, &entry->node, &entry->hash, sizeof(content));
    }
    entry->round = alignment->round;
    entry->surplus += is_from_new ? -1 : 1;
    if (entry->is_exact && entry->surplus == 0) content_free(alignment, entry);
    return alignment->contents.count < CONTENTS_MAX;
}
