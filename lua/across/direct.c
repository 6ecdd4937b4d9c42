/* See direct.h. A node lets no script ask for a key of another node, or for a missing one of a slot that is shut. */
#include "lua/across/direct.h"

#include <string.h>

static const char before[] =
    "do local K,A=KEYS,ARGV local n=#A local m=n-A[n]-1 A[n]=nil for i=m+1,n-1 do local k=A[i] K[i-m],A[i]=k,nil "
    "k=redis.pcall('EXISTS',k) if k~=1 and k~=0 then return {'BUSY','',''} end end "
    /* So each slot is entered from another one, as the script may do: see enter() in head.lua. */
    "if redis.REDIS_VERSION_NUM>=0x70400 and type(redis.pcall('EXISTS',K[1]))=='table' then return {'BUSY','',''} end "
    "end return {'OK',0,(function() ";
static const char behind[] = "\nend)() or false}";

void kw_direct_init(struct kw_direct *direct, const struct kw_arg *text, const char *sha1, const struct kw_arg *words,
                    size_t key_count, size_t count, bool reads) {
    /* One with flags may touch one slot only; in RESP3 `false` is no nil. */
    if (text->len == 0 || text->data[0] == '#' || memmem(text->data, text->len, "setresp", 7)) return;
    kw_str_append_text(&direct->text, before);
    kw_str_append(&direct->text, text->data, text->len);
    kw_str_append_text(&direct->text, behind);
    kw_sha1_hex(direct->text.data, direct->text.len, direct->sha1);
    memcpy(direct->own_sha1, sha1, KW_SHA1_HEX);
    kw_str_resp_count(&direct->words, 0);
    for (size_t i = 0; i < count; i++) {
        const struct kw_arg *word = &words[(key_count + i) % count];
        kw_str_resp_bulk(&direct->words, word->data, word->len);
    }
    kw_str_resp_count(&direct->words, key_count);
    direct->word_count = count + 2;
    direct->reads = reads;
}

void kw_direct_deinit(struct kw_direct *direct) {
    kw_str_deinit(&direct->text);
    kw_str_deinit(&direct->words);
}

void kw_direct_write(const struct kw_direct *direct, bool whole, struct kw_str *out) {
    static const char *const names[2][2] = {{"EVALSHA", "EVALSHA_RO"}, {"EVAL", "EVAL_RO"}};
    kw_str_resp_array(out, 2 + direct->word_count);
    kw_str_resp_text(out, names[whole][direct->reads]);
    kw_str_resp_bulk(out, whole ? direct->text.data : direct->sha1, whole ? direct->text.len : KW_SHA1_HEX);
    kw_str_append(out, direct->words.data, direct->words.len);
}

void kw_direct_mend_error(const struct kw_direct *direct, char *error, size_t len) {
    char *found = memmem(error, len, direct->sha1, KW_SHA1_HEX);
    if (found) memcpy(found, direct->own_sha1, KW_SHA1_HEX);
}
