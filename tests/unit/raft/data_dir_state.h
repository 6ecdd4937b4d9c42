/*
 * Describes a directory as text, one line per file. The text changes if any file is written, created, renamed or
 * removed, even temporarily.
 */
#pragma once

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>
#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/hash.h"
#include "base/str.h"

static uint32_t file_checksum(int fd) {
    static uint8_t block[65536];
    uint32_t sum = 0;
    for (ssize_t got; (got = read(fd, block, sizeof(block))) > 0;) sum = kw_hash_crc32(sum, block, (size_t)got);
    return sum;
}

/* Overwrites `out` with the description. The line for "." reveals temporary files through its mtime. */
static void dir_describe(const char *dir_path, struct kw_str *out) {
    struct dirent **names = NULL;
    int count = scandir(dir_path, &names, NULL, alphasort);
    kw_str_clear(out);
    kw_str_append_text(out, "");
    for (int i = 0; i < count; i++) {
        char path[1024];
        struct stat st = {0};
        snprintf(path, sizeof(path), "%s/%s", dir_path, names[i]->d_name);
        int fd = names[i]->d_name[0] == '.' && names[i]->d_name[1] == '.' ? -1 : open(path, O_RDONLY);
        if (fd >= 0 && fstat(fd, &st) == 0) {
            kw_str_printf(out, "%s: mode %o, node %llu, %lld bytes, sum %08x, written %lld.%09ld\n", names[i]->d_name,
                          (unsigned)st.st_mode, (unsigned long long)st.st_ino, (long long)st.st_size,
                          S_ISREG(st.st_mode) ? (unsigned)file_checksum(fd) : 0U, (long long)st.st_mtim.tv_sec,
                          st.st_mtim.tv_nsec);
        }
        if (fd >= 0) close(fd);
        free(names[i]);
    }
    free(names);
}

/* Asserts that the directory is unchanged. Prints the first line that differs. */
static void assert_dir_unchanged(const char *dir_path, const struct kw_str *before) {
    struct kw_str now = {0};
    dir_describe(dir_path, &now);
    size_t same = 0;
    while (same < before->len && same < now.len && before->data[same] == now.data[same]) same++;
    bool equal = same == before->len && same == now.len;
    while (same > 0 && before->data[same - 1] != '\n') same--;
    if (!equal) {
        print_error("was: %.*s\n", (int)strcspn(before->data + same, "\n"), before->data + same);
        print_error("is:  %.*s\n", (int)strcspn(now.data + same, "\n"), now.data + same);
    }
    kw_str_deinit(&now);
    assert_true(equal);
}
