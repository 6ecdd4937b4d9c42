/* Reads the replies of rm.Call() as RESP. */
#include "module/server/calls.h"

#include "module/lib/resp.h"

bool kw_is_calling;

kw_text kw_call_peek(rm_reply *reply) {
    kw_text text = KW_TEXT("");
    if (reply) text.bytes = rm.CallReplyProto(reply, &text.length);
    return text;
}

kw_text kw_call_copy(kw_arena *arena, rm_reply *reply) {
    kw_text text = kw_arena_copy(arena, kw_call_peek(reply));
    if (reply) rm.FreeCallReply(reply);
    return text;
}

long long kw_call_integer(rm_reply *reply, long long otherwise) {
    long long integer = reply && rm.CallReplyType(reply) == RM_REPLY_INTEGER ? rm.CallReplyInteger(reply) : otherwise;
    if (reply) rm.FreeCallReply(reply);
    return integer;
}

bool kw_call_succeeded(rm_reply *reply, const char *action) {
    kw_text text = kw_call_peek(reply);
    bool ok = text.length > 0 && !kw_reply_is_error(text);
    kw_text error = kw_reply_is_error(text) ? kw_reply_head(text).text : KW_TEXT("");
    if (!ok && action) rm.Log(kw_context, "warning", "Cannot %s: %.*s", action, (int)error.length, error.bytes);
    if (reply) rm.FreeCallReply(reply);
    return ok;
}

/* Valkey 9.1 defers some errors, such as GETDEL's WRONGTYPE, and prepends them to the next reply. */
kw_text kw_call_recover_error(rm_context *context, kw_arena *arena, rm_reply *reply) {
    rm.FreeCallReply(reply);
    kw_text text = kw_call_copy(arena, rm.Call(context, "PING", "")), error;
    return kw_text_read_reply(&text, &error) && text.length ? error : KW_TEXT("-ERR the command has no reply\r\n");
}
