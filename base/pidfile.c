/* Writes and removes the pidfile. See pidfile.h. */
#include "base/pidfile.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/file.h"
#include "base/log.h"

void kw_pidfile_write(const char *path) {
    if (!path[0]) return;
    FILE *file = fopen(path, "we");
    int failure = file ? 0 : errno;
    if (file && fprintf(file, "%d\n", (int)getpid()) < 0) failure = errno;
    if (file && fclose(file) != 0) failure = errno;
    if (!failure) return;
    kw_log(KW_LOG_WARNING,
           "Cannot write PID file %s: %s. The process keeps running, but tools that read this file will not find it. "
           "Check 'pidfile' and the permissions of its directory.",
           path, strerror(failure));
}

void kw_pidfile_remove(const char *path) {
    char text[32];
    if (kw_file_read_text(AT_FDCWD, path, text, sizeof(text)) > 0 && strtol(text, NULL, 10) == getpid()) unlink(path);
}
