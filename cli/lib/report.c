/* Writes messages to standard error and standard output. They are quoted, and write errors are ignored. */
#include "cli/lib/report.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/printable.h"
#include "base/secret.h"

enum { TAIL_LINES = 10, TAIL_BYTES = 4096 };

/* Frees the text. */
static void print(FILE *to, struct kw_str *text) {
    struct kw_str shown = {0};
    kw_printable_append_lines(&shown, (struct kw_arg){text->data, text->len});
    if (shown.len > 0) (void)fputs(shown.data, to);
    (void)fflush(to);
    kw_str_deinit(&shown);
    kw_str_deinit(text);
}

KW_PRINTF(2, 0) static void print_error(bool masks, const char *fmt, va_list args) {
    struct kw_str text = {0};
    kw_str_append_text(&text, "keyway-cli: ");
    kw_str_vprintf(&text, fmt, args);
    if (masks) kw_secret_mask_urls(text.data);
    (void)fflush(stdout);
    text.len = strlen(text.data);
    kw_str_append_text(&text, "\n");
    print(stderr, &text);
}

bool kw_report_error(const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    print_error(true, fmt, args);
    va_end(args);
    return false;
}

void kw_report_key_error(const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    print_error(false, fmt, args);
    va_end(args);
}

static bool output_reserved;

void kw_report_reserve_output(void) {
    output_reserved = true;
}

void kw_report_progress(const char *fmt, ...) {
    struct kw_str text = {0};
    va_list args;
    va_start(args, fmt);
    kw_str_vprintf(&text, fmt, args);
    va_end(args);
    kw_str_append_text(&text, "\n");
    print(output_reserved ? stderr : stdout, &text);
}

void kw_report_log_tail(const char *path) {
    char text[TAIL_BYTES + 1];
    FILE *file = fopen(path, "re");
    if (file == NULL) return;
    if (fseek(file, -TAIL_BYTES, SEEK_END) != 0) (void)fseek(file, 0, SEEK_SET); /* a shorter file */
    size_t len = fread(text, 1, TAIL_BYTES, file);
    (void)fclose(file);
    while (len > 0 && text[len - 1] == '\n') len--;
    text[len] = '\0';
    if (len == 0) return;

    char *from = text + len;
    for (unsigned lines = 0; from > text; from--) {
        if (from[-1] == '\n' && ++lines == TAIL_LINES) break;
    }
    (void)fprintf(stderr, "Last lines of %s:\n", path);
    char *save = NULL;
    for (char *line = strtok_r(from, "\n", &save); line != NULL; line = strtok_r(NULL, "\n", &save)) {
        struct kw_str indented = {0};
        kw_str_printf(&indented, "    %s\n", line);
        print(stderr, &indented);
    }
}

void kw_report_output(struct kw_str *text) {
    print(stdout, text);
}
