/* Fuzzes the parser of a seal's receipt, and the rules that read it. A write must always need a number. */
#include <stdint.h>

#include "proxy/order/confirm.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct kw_receipt receipt;
    if (!kw_order_confirm_parse((struct kw_arg){(const char *)data, size}, &receipt)) return 0;
    KW_ASSERT(kw_order_confirm_number(&receipt, 0, 0) > 0);
    uint32_t bits = (uint32_t)receipt.dirty.len * 8;
    for (uint32_t read = 1; read <= bits; read++) (void)kw_order_confirm_number(&receipt, read, read + read % 3);
    KW_ASSERT(kw_order_confirm_number(&receipt, bits + 1, bits + 1) > 0);
    if (receipt.role == KW_SEAL_DEPOSED) return 0;

    struct kw_order_shard shard = {0};
    const struct kw_order_replica replica = {.node = 1, .is_awaited = true, .report = {1, receipt.epoch, UINT64_MAX}};
    kw_order_confirm_take(&shard, &receipt, 1);
    kw_order_confirm_update(&shard, &replica, 1, true);
    KW_ASSERT(shard.confirmed <= receipt.number || shard.confirmed == receipt.confirmed);
    return 0;
}
