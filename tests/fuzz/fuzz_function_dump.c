/* Fuzzes the filter for payloads of FUNCTION DUMP. The input gets a valid checksum. Filtering twice changes nothing. */
#include <stdlib.h>
#include <string.h>

#include "base/rdb_crc64.h"
#include "lua/library/reserved.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    enum { CHECKSUM_BYTES = 8 };
    char *payload = malloc(size + CHECKSUM_BYTES);
    KW_ASSERT(payload);
    if (size) memcpy(payload, data, size);
    uint64_t checksum = kw_rdb_crc64(0, payload, size);
    for (unsigned i = 0; i < CHECKSUM_BYTES; i++) payload[size + i] = (char)(checksum >> 8 * i);
    (void)kw_library_reserved_matches_code((struct kw_arg){payload, size});

    struct kw_str once = {0}, twice = {0};
    if (kw_library_reserved_filter_dump((struct kw_arg){payload, size + CHECKSUM_BYTES}, &once) ==
        KW_LIBRARY_DUMP_VALID) {
        struct kw_arg filtered = {once.data, once.len};
        KW_ASSERT(kw_library_reserved_filter_dump(filtered, &twice) == KW_LIBRARY_DUMP_VALID);
        KW_ASSERT(kw_arg_same(filtered, (struct kw_arg){twice.data, twice.len}));
    }
    kw_str_deinit(&once);
    kw_str_deinit(&twice);
    free(payload);
    return 0;
}
