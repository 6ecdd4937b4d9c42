/* Fuzzes the reader of text files, and the quoting of a client's text. Both must yield plain UTF-8. */
#include <sys/mman.h>
#include <unistd.h>

#include "base/printable.h"
#include "base/text_file.h"
#include "base/utf8.h"

static void check_file(struct kw_arg bytes) {
    char why[KW_TEXT_FILE_WHY_SIZE];
    struct kw_str text;
    int fd = memfd_create("text", 0);
    ssize_t written = pwrite(fd, bytes.data, bytes.len, 0);
    KW_ASSERT(written == (ssize_t)bytes.len);
    bool is_read = kw_text_file_read(fd, SIZE_MAX, &text, why) == 0;
    close(fd);
    KW_ASSERT(is_read == kw_utf8_is_text(bytes));
    if (!is_read) return;
    KW_ASSERT(strlen(text.data) == text.len && text.len <= bytes.len + 1 && !strchr(text.data, '\r'));
    kw_text_file_wipe(&text);
}

static void check_quoting(struct kw_arg bytes) {
    struct kw_str once = {0}, twice = {0};
    kw_printable_append(&once, bytes);
    struct kw_arg quoted = {once.data, once.len};
    kw_printable_append(&twice, quoted);
    KW_ASSERT(kw_utf8_is_text(quoted) && kw_arg_same(quoted, (struct kw_arg){twice.data, twice.len}));
    for (size_t i = 0; i < once.len; i++) KW_ASSERT((unsigned char)once.data[i] >= ' ' && once.data[i] != 0x7f);
    kw_str_deinit(&once);
    kw_str_deinit(&twice);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    check_file((struct kw_arg){(const char *)data, size});
    check_quoting((struct kw_arg){(const char *)data, size});
    return 0;
}
