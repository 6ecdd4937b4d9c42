/* Reads the replies of rm.Call() as RESP. */
#include "module/server/call.h"

#include "module/lib/reply.h"
#include "module/server/context.h"

bool kw_server_call_is_running;

struct kw_text kw_server_call_peek(rm_reply *reply) {
    struct kw_text text = KW_TEXT("");
    if (reply) text.data = rm.CallReplyProto(reply, &text.len);
    return text;
}

struct kw_text kw_server_call_copy(struct kw_arena *arena, rm_reply *reply) {
    struct kw_text text = kw_arena_copy(arena, kw_server_call_peek(reply));
    if (reply) rm.FreeCallReply(reply);
    return text;
}

long long kw_server_call_integer(rm_reply *reply, long long otherwise) {
    long long integer = reply && rm.CallReplyType(reply) == RM_REPLY_INTEGER ? rm.CallReplyInteger(reply) : otherwise;
    if (reply) rm.FreeCallReply(reply);
    return integer;
}

bool kw_server_call_succeeded(rm_reply *reply, const char *action) {
    struct kw_text text = kw_server_call_peek(reply);
    bool ok = text.len > 0 && !kw_reply_is_error(text);
    struct kw_text error = kw_reply_is_error(text) ? kw_reply_head(text).text : KW_TEXT("");
    if (!ok && action) rm.Log(kw_context, "warning", "Cannot %s: %.*s", action, (int)error.len, error.data);
    if (reply) rm.FreeCallReply(reply);
    return ok;
}

/* Valkey 9.1 defers some errors, such as GETDEL's WRONGTYPE, and prepends them to the next reply. */
struct kw_text kw_server_call_recover_error(rm_context *context, struct kw_arena *arena, rm_reply *reply) {
    rm.FreeCallReply(reply);
    struct kw_text text = kw_server_call_copy(arena, rm.Call(context, "PING", "")), error;
    return kw_reply_read(&text, &error) && text.len ? error : KW_TEXT("-ERR the command has no reply\r\n");
}

bool kw_server_call_key_exists(struct kw_text key) {
    kw_server_call_is_running = true;
    rm_reply *reply = rm.Call(kw_context, "MEMORY", "cbcc", "USAGE", key.data, key.len, "SAMPLES", "1");
    kw_server_call_is_running = false;
    return kw_server_call_integer(reply, 0) > 0;
}
