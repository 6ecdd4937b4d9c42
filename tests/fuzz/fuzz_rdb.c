/*
 * Fuzzes the RDB parser of `keyway-cli restore`, and the code that turns keys into commands. The input is an RDB file.
 * Whatever it contains, each command that counts as complete must be exactly one valid request about the current key.
 */
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/base.h"
#include "base/resp/request_parser.h"
#include "cli/backup/restore_key.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
void __wrap_kw_restore_sender_write(void *ctx, const void *bytes, size_t len);
void __wrap_kw_restore_sender_end_command(struct kw_restore_sender *sender, struct kw_arg key);

void __wrap_kw_restore_sender_write(void *ctx, const void *bytes, size_t len) {
    kw_str_append(&((struct kw_restore_sender *)ctx)->out, bytes, len);
}

void __wrap_kw_restore_sender_end_command(struct kw_restore_sender *sender, struct kw_arg key) {
    struct kw_request_parser parse;
    kw_request_parser_init(&parse);
    KW_ASSERT(kw_request_parser_feed(&parse, &kw_request_unlimited, sender->out.data, sender->out.len) ==
              KW_REQUEST_COMPLETE);
    KW_ASSERT(!parse.is_inline && parse.frame_len == sender->out.len && parse.argc >= 2);
    KW_ASSERT(kw_arg_same(key, (struct kw_arg){sender->out.data + parse.args[1].off, parse.args[1].len}));
    kw_request_parser_deinit(&parse);
    kw_str_clear(&sender->out);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    char path[32];
    struct kw_rdb rdb;
    struct kw_restore_sender sender = {0};
    int fd = memfd_create("rdb", MFD_CLOEXEC);
    KW_ASSERT(fd >= 0 && write(fd, data, size) == (ssize_t)size);
    (void)snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
    for (kw_rdb_open(&rdb, AT_FDCWD, path); kw_rdb_next(&rdb);) {
        if (rdb.entry.type == NULL) continue;
        KW_ASSERT(rdb.entry.value_at + rdb.entry.value_bytes <= size);
        kw_restore_key_send(&rdb, &sender);
        KW_ASSERT(sender.out.len == 0 || rdb.error[0] != '\0');
    }
    kw_rdb_close(&rdb);
    kw_str_deinit(&sender.out);
    (void)close(fd);
    return 0;
}
