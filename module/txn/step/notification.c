/* A marker is a message on a reserved channel. The cluster bus carries none unless a client has subscribed. */
#include "module/txn/step/notification.h"

#include "module/lib/reply.h"

bool kw_txn_notification_mark(const struct kw_step_server *server, struct kw_arena *arena, struct kw_text marker) {
    struct kw_text_list numsub = KW_LIST(KW_TEXT("PUBSUB"), KW_TEXT("NUMSUB"), KW_NOTIFICATION_CHANNEL);
    struct kw_text_list subscribers = kw_reply_elements(arena, server->call(arena, numsub, KW_CALL_LOCAL));
    if (subscribers.count != 2 || kw_reply_head(subscribers.items[1]).integer == 0) return false;
    struct kw_text_list myid = KW_LIST(KW_TEXT("CLUSTER"), KW_TEXT("MYID"));
    struct kw_text id = kw_reply_string(server->call(arena, myid, KW_CALL_LOCAL));
    struct kw_text message = kw_arena_join(arena, KW_LIST(id.len ? id : KW_TEXT("-"), KW_TEXT(" "), marker));
    return !kw_reply_is_error(
        server->call(arena, KW_LIST(KW_TEXT("PUBLISH"), KW_NOTIFICATION_CHANNEL, message), KW_CALL_LOCAL));
}
