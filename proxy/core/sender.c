/* The address is stored raw, because most senders are replaced before anything reads them. */
#include "proxy/core/sender.h"

#include "base/printable.h"
#include "proxy/core/pipeline.h"

void kw_sender_set(struct kw_sender *sender, const struct kw_pipeline *pipeline) {
    if (!pipeline) return;
    if (sender->id != pipeline->id) sender->address = kw_pipeline_client.address(pipeline);
    sender->id = pipeline->id;
    kw_printable_copy(sender->name, sizeof(sender->name), kw_arg_of(kw_pipeline_client.name(pipeline)));
}

void kw_sender_print(const struct kw_sender *sender, struct kw_str *out) {
    char address[KW_ADDRESS_TEXT_SIZE] = "";
    if (sender->id) kw_address_format(&sender->address, address, sizeof(address));
    kw_str_resp_named_text(out, "client_name", sender->name);
    kw_str_resp_named_text(out, "client_address", address);
}
