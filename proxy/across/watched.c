/* See watched.h. EXISTS is there for keys that are missing: it fails when their slot was locked, or has moved. */
#include "proxy/across/watched.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "proxy/thread/request.h"
#include "proxy/upstream/upstream.h"

/* A command whose reply matters only when it is an error. */
struct aside {
    struct kw_own_call own;
    struct kw_watched *watched; /* answered before it is released */
};

static void on_aside(struct kw_own_call *own, char *text, size_t len KW_UNUSED) {
    struct aside *aside = KW_CONTAINER_OF(own, struct aside, own);
    if (!text || text[0] == '-') aside->watched->refused = true;
    kw_free(text);
    kw_free(aside);
}

/* One word, or two. */
static bool say(struct kw_watched *watched, const char *word, const struct kw_arg *key) {
    struct kw_str frame = {0};
    struct aside *aside = kw_malloc(sizeof(*aside));
    *aside = (struct aside){{on_aside}, watched};
    kw_str_resp_array(&frame, key ? 2 : 1);
    kw_str_resp_text(&frame, word);
    if (key) kw_str_resp_bulk(&frame, key->data, key->len);
    int err = kw_link_send_call(watched->link, frame.data, frame.len, &aside->own);
    kw_str_deinit(&frame);
    if (err) kw_free(aside);
    return !err;
}

static void on_lost(struct kw_link *link) {
    ((struct kw_watched *)link->owner_ref)->link = NULL;
}
static const struct kw_link_owner owner = {.lost = on_lost};

static struct kw_watched *find(struct kw_watched *list, const struct kw_node *node) {
    while (list && list->node != node) list = list->next;
    return list;
}

static struct kw_watched *add(struct kw_watched **list, struct kw_node *node) {
    struct kw_link *link = kw_link_get_private(node, 2);
    if (!link) return NULL;
    struct kw_watched *watched = kw_malloc(sizeof(*watched));
    *watched = (struct kw_watched){*list, node, link, false};
    link->owner = &owner;
    link->owner_ref = watched;
    return *list = watched;
}

static bool say_all(struct kw_watched *watched, const char *word, const struct kw_across *plan, uint32_t lot) {
    for (size_t i = 0; i < plan->key_count; i++) {
        if (plan->keys[i].lot == lot && !say(watched, word, &plan->keys[i].name)) return false;
    }
    return true;
}

bool kw_watched_send(struct kw_watched **list, struct kw_node *node, const struct kw_across *plan,
                     const struct kw_across_call *call, const struct kw_str *frame, struct kw_own_call *own) {
    static const char exec[] = "*1\r\n$4\r\nEXEC\r\n";
    bool peeks = call->step == KW_ACROSS_PEEK, sent;
    struct kw_watched *watched = find(*list, node);
    bool again = watched != NULL; /* the node did not know the script */
    if (peeks && !again) watched = add(list, node);
    if (!watched || !watched->link || watched->refused) return false;
    if (peeks) {
        sent = (again || say_all(watched, "WATCH", plan, call->lot)) &&
               kw_link_send_call(watched->link, frame->data, frame->len, own) == 0;
    } else {
        sent = say(watched, "MULTI", NULL) && say_all(watched, "EXISTS", plan, call->lot) &&
               kw_link_send_call(watched->link, exec, sizeof(exec) - 1, own) == 0;
    }
    if (!sent) kw_link_close(watched->link, "out of memory");
    return sent;
}

bool kw_watched_untouched(const char *text) {
    return text && text[0] == '*' && text[1] != '-';
}

void kw_watched_release(struct kw_watched **list) {
    static const char unwatch[] = "*1\r\n$7\r\nUNWATCH\r\n";
    while (*list) {
        struct kw_watched *watched = *list;
        struct kw_link *link = watched->link;
        *list = watched->next;
        kw_free(watched);
        if (!link) continue;
        link->owner = NULL;
        link->owner_ref = NULL;
        if (kw_link_send_internal(link, unwatch, sizeof(unwatch) - 1, 0, NULL)) {
            kw_link_close(link, "out of memory");
        } else {
            kw_link_put_private(link);
        }
    }
}
