/* Creates a link, and queues the commands that set it up for its kind. */
#include "proxy/upstream/link_internal.h"

#include "base/alloc.h"
#include "proxy/core/worker.h"

static const bool uses_resp3[] = {
    [KW_LINK_SHARED3] = true, [KW_LINK_REPLICA3] = true, [KW_LINK_ADMIN3] = true, [KW_LINK_PUSH] = true};

static void on_client_id(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    kw_internal_request_check_reply(link, req, text, len);
    if (text[0] != ':') return;
    link->node_client_id = kw_arg_digits(text + 1, text + len);
    if (link->kind == KW_LINK_PUSH && link->owner && link->owner->ready) link->owner->ready(link);
}

/* Errors are ignored, because nothing can work if these few bytes cannot be allocated. */
static void queue_handshake(struct kw_link *link) {
    static const struct kw_reply_handler id_handler = {.reply = on_client_id, .is_setup = true};
    bool readonly = kw_link_is_replica(link);
    kw_link_login_new(link);
    if (uses_resp3[link->kind]) kw_link_set_protocol(link, 3);
    if (readonly) kw_internal_request_send(link, &kw_setup_reply, "READONLY");
    if (link->kind >= KW_LINK_SHARED_KINDS) kw_internal_request_send(link, &id_handler, "CLIENT ID");
    if (link->kind != KW_LINK_PUSH && !kw_link_is_admin(link)) kw_key_locks_restrict(link);
    if (readonly || link->kind == KW_LINK_PUSH || kw_link_is_admin(link)) {
        link->locks.module = KW_MODULE_ABSENT;
    } else {
        kw_key_locks_probe(link);
        kw_node_history_refresh(link);
    }
    if (!readonly && link->kind != KW_LINK_PUSH) kw_marks_register(link);
    (void)kw_link_batch_end(link); /* the first mark must follow all this */
}

struct kw_link *kw_link_open(struct kw_node *node, enum kw_link_kind kind, uint64_t borrower) {
    KW_ASSERT(kind <= KW_LINK_PUSH);
    struct kw_worker *worker = node->worker;
    struct kw_link *link = kw_calloc(1, sizeof(*link));
    link->worker = worker;
    link->node = node;
    link->kind = kind;
    link->borrower = borrower;
    link->resp = 2;
    kw_link_io_init(link);
    kw_link_connect_start(link);
    link->next = node->all;
    if (node->all) node->all->prev = link;
    node->all = link;
    queue_handshake(link);
    return link;
}

void kw_link_open_resend_setup(struct kw_link *link) {
    while (link->setup.rejected && !kw_link_is_closing(link)) {
        struct kw_request *req = link->setup.rejected;
        KW_ASSERT(req->internal.handler->is_setup);
        struct kw_arg frame = kw_frame_chunk(&req->frame);
        link->setup.rejected = req->queue_next;
        link->setup.is_late = true;
        if (kw_link_send_internal(link, req->internal.handler, frame.data, frame.len))
            kw_link_close(link, "out of memory");
        kw_request_free(link->worker, req);
    }
}
