/* Fuzzes RESP-to-JSON conversion. No input may inject anything into the enclosing document. */
#include "base/resp/json.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct kw_str json = {0};
    bool in_string = false;
    int depth = 0;
    kw_resp_json_append(&json, (const char *)data, size);
    for (size_t i = 0; i < json.len; i++) {
        unsigned char c = (unsigned char)json.data[i];
        KW_ASSERT(c >= ' ');
        if (c == '"') in_string = !in_string;
        if (c == '\\') i++;
        if (in_string) continue;
        depth += (c == '[' || c == '{') - (c == ']' || c == '}');
        KW_ASSERT(depth >= (c == ',' || c == ':'));
    }
    KW_ASSERT(json.len > 0 && depth == 0 && !in_string);
    kw_str_deinit(&json);
    return 0;
}
