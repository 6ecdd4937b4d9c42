/* Opens one connection to each node, reads INFO, and closes it again. The last connection completes the check. */
#include "meta/topology/product_check.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/str.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"
#include "meta/leader/authority.h"

enum { TIMEOUT_MS = 500 };

struct check {
    unsigned pending;
    struct kw_str first; /* the address of the first node that has responded */
    const char *product; /* of that node; static */
    struct kw_str conflict;
    kw_product_check_fn *done;
    void *ctx;
};

struct query {
    struct check *check;
    struct kw_control_link *link; /* owned; NULL once it is closing */
    char address[KW_TOPO_HOST_MAX + 16];
};

static void on_closed(void *ctx) {
    struct check *check = ((struct query *)ctx)->check;
    kw_free(ctx);
    KW_ASSERT(check->pending > 0);
    if (--check->pending > 0) return;
    check->done(check->ctx, check->conflict.len ? check->conflict.data : NULL);
    kw_str_deinit(&check->first);
    kw_str_deinit(&check->conflict);
    kw_free(check);
}

static void finish(struct query *query) {
    struct kw_control_link *link = query->link;
    query->link = NULL;
    if (link) kw_control_link_close(link, on_closed, query);
}

static void on_info(void *ctx, const redisReply *reply) {
    struct query *query = ctx;
    struct check *check = query->check;
    const char *product = kw_node_info_product_in(kw_redis_reply_string(reply));
    if (product && !check->product) {
        check->product = product;
        kw_str_append_text(&check->first, query->address);
    } else if (product && strcmp(product, check->product) != 0 && !check->conflict.len) {
        kw_str_printf(&check->conflict, KW_PRODUCT_CONFLICT, query->address, product, check->first.data,
                      check->product);
    }
    finish(query);
}

static void on_up(void *ctx) {
    struct query *query = ctx;
    const char *argv[] = {"INFO", "server"};
    if (kw_authority_query((struct kw_node_route){.link = query->link}, on_info, query, KW_ARRAY_LEN(argv), argv) != 0)
        finish(query);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *why KW_UNUSED, bool was_up KW_UNUSED) {
    finish(ctx);
}

void kw_product_check_start(uv_loop_t *loop, const struct kw_control_link_auth *auth, const struct kw_map *map,
                            kw_product_check_fn *done, void *ctx) {
    KW_ASSERT(map->node_count > 0);
    struct check *check = kw_calloc(1, sizeof(*check));
    *check = (struct check){.pending = map->node_count, .done = done, .ctx = ctx};
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        struct query *query = kw_calloc(1, sizeof(*query));
        struct kw_control_link_options options = {
            .host = node->host,
            .port = node->port,
            .auth = auth,
            .connect_timeout_ms = TIMEOUT_MS,
            .command_timeout_ms = TIMEOUT_MS,
            .any_reply = true, /* a node that is loading its data already responds to INFO */
            .on_up = on_up,
            .on_down = on_down,
            .ctx = query,
        };
        query->check = check;
        snprintf(query->address, sizeof(query->address), "%s:%u", node->host, node->port);
        query->link = kw_control_link_new(loop, &options);
    }
}
