/* The prefixes of tokens, and their reservations. admission.c checks their locks. */
#include "module/txn/locks/step_token.h"

#include "module/txn/node/reservation.h"

int kw_step_token_slot(void) {
    return kw_key_slot(TEXT(KW_TOKEN_PREFIX));
}

int kw_step_token_reservation(struct kw_text prefix) {
    return KW_FIRST_TOKEN_RESERVATION + kw_key_slot(prefix);
}

bool kw_step_token_covers(struct kw_text wide, struct kw_text narrow) {
    if (narrow.len > wide.len && narrow.data[wide.len] == ':') narrow.len = wide.len;
    return wide.len == 0 || kw_text_equals(wide, narrow);
}

bool kw_step_token_is_reserved(struct kw_step *s, struct kw_text prefix) {
    for (size_t length = 0; length <= prefix.len; length++) {
        bool is_boundary = length == 0 || length == prefix.len || prefix.data[length] == ':';
        if (!is_boundary) continue;
        struct kw_text wider = {prefix.data, length};
        if (s->server->is_reserved(kw_step_token_reservation(wider), s->since_ms)) return true;
    }
    return false;
}
