/* A set is a hash table and a doubly linked list of the same keys, which it owns. */
#include "cli/import/keys/set.h"

#include "cli/import/keys/key.h"

struct kw_import_key *kw_import_set_find_id(const struct kw_import_set *set, const char *id, size_t len) {
    struct kw_table_node *node = kw_table_find(&set->table, id, len);
    return node != NULL ? KW_CONTAINER_OF(node, struct kw_import_key, node) : NULL;
}

struct kw_import_key *kw_import_set_find(const struct kw_import_set *set, const struct kw_import_key *key) {
    return kw_import_set_find_id(set, key->bytes, 1 + key->len);
}

struct kw_import_key *kw_import_set_add(struct kw_import_set *set, const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_set_find(set, key);
    if (own != NULL) return own;
    own = kw_import_key_duplicate(key);
    kw_table_add(&set->table, &own->node, own->bytes, 1 + own->len);
    own->previous = set->last;
    *(set->last != NULL ? &set->last->next : &set->first) = own;
    set->last = own;
    return own;
}

static struct kw_import_key *detach(struct kw_import_set *set, struct kw_import_key *own) {
    KW_ASSERT(set->table.count > 0);
    *(own->previous != NULL ? &own->previous->next : &set->first) = own->next;
    *(own->next != NULL ? &own->next->previous : &set->last) = own->previous;
    kw_table_remove(&set->table, &own->node);
    return own;
}

unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]) {
    unsigned count = 0;
    while (set->first != NULL && count < KW_IMPORT_PAGE) page[count++] = detach(set, set->first);
    return count;
}

void kw_import_set_remove(struct kw_import_set *set, const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_set_find(set, key);
    if (own != NULL) kw_import_key_free(detach(set, own));
}

void kw_import_set_clear(struct kw_import_set *set) {
    for (struct kw_import_key *key = set->first, *next; key != NULL; key = next) {
        next = key->next;
        kw_import_key_free(key);
    }
    kw_table_deinit(&set->table);
    *set = (struct kw_import_set){0};
}
