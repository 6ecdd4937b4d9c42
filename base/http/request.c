/* See request.h. A head is small, so it is parsed from its start whenever more of it has come. */
#include "base/http/request.h"

#include <arpa/inet.h>
#include <openssl/evp.h>
#include <stdio.h>

/* Like kw_arg_cut, but returns false if there is no `separator`. */
static bool split(struct kw_arg *rest, char separator, struct kw_arg *front) {
    size_t len = rest->len;
    *front = kw_arg_cut(rest, separator);
    return front->len < len;
}

static bool is_blank(char c) {
    return c == ' ' || c == '\t';
}

static struct kw_arg trimmed(struct kw_arg text) {
    while (text.len && is_blank(text.data[text.len - 1])) text.len--;
    while (text.len && is_blank(text.data[0])) text = (struct kw_arg){text.data + 1, text.len - 1};
    return text;
}

static bool next_line(struct kw_arg *rest, struct kw_arg *line) {
    if (!split(rest, '\n', line)) return false;
    if (line->len && line->data[line->len - 1] == '\r') line->len--;
    return true;
}

static enum kw_http_status take_request_line(struct kw_http_request *request, struct kw_arg line) {
    struct kw_arg method, target;
    if (!split(&line, ' ', &method) || !split(&line, ' ', &target)) return KW_HTTP_BAD_REQUEST;
    if (!kw_arg_is(&line, "http/1.1") && !kw_arg_is(&line, "http/1.0")) return KW_HTTP_BAD_REQUEST;
    request->head_only = kw_arg_is(&method, "head");
    request->path = kw_arg_cut(&target, '?');
    return request->head_only || kw_arg_is(&method, "get") ? KW_HTTP_OK : KW_HTTP_BAD_METHOD;
}

static enum kw_http_status take_field(struct kw_http_request *request, struct kw_arg line) {
    struct kw_arg name;
    if (!split(&line, ':', &name) || name.len == 0 || trimmed(name).len != name.len) return KW_HTTP_BAD_REQUEST;
    if (kw_arg_is(&name, "host")) request->host = trimmed(line);
    if (kw_arg_is(&name, "accept")) request->accept = trimmed(line);
    if (kw_arg_is(&name, "authorization")) request->authorization = trimmed(line);
    return KW_HTTP_OK;
}

enum kw_http_status kw_http_parse(struct kw_http_request *request, const char *bytes, size_t len) {
    struct kw_arg rest = {bytes, len < KW_HTTP_HEAD_MAX ? len : KW_HTTP_HEAD_MAX}, line;
    *request = (struct kw_http_request){0};
    /* Another protocol, such as TLS, would wait in vain for the end of the line. */
    if (len > 0 && (bytes[0] < 'A' || bytes[0] > 'Z')) return KW_HTTP_BAD_REQUEST;
    for (bool first = true; next_line(&rest, &line); first = false) {
        if (line.len == 0) return KW_HTTP_OK;
        enum kw_http_status status = first ? take_request_line(request, line) : take_field(request, line);
        if (status != KW_HTTP_OK) return status;
    }
    return len < KW_HTTP_HEAD_MAX ? KW_HTTP_INCOMPLETE : KW_HTTP_TOO_LARGE;
}

bool kw_http_login(const struct kw_http_request *request, struct kw_http_login *login) {
    struct kw_arg coded = request->authorization, scheme;
    if (!split(&coded, ' ', &scheme) || !kw_arg_is(&scheme, "basic")) return false;
    int len = EVP_DecodeBlock((unsigned char *)login->decoded, (const unsigned char *)coded.data, (int)coded.len);
    if (len < 3) return false;
    /* OpenSSL counts the padding as bytes. */
    len -= (coded.data[coded.len - 1] == '=') + (coded.data[coded.len - 2] == '=');
    login->password = (struct kw_arg){login->decoded, (size_t)len};
    return split(&login->password, ':', &login->user);
}

bool kw_http_host_is_named(const struct kw_http_request *request) {
    struct kw_arg authority = request->host, host = kw_arg_cut(&authority, ':');
    char text[INET_ADDRSTRLEN];
    struct in_addr address;
    if (host.len == 0 || host.data[0] == '[' || kw_arg_is(&host, "localhost")) return false;
    if (host.len >= sizeof(text)) return true;
    snprintf(text, sizeof(text), "%.*s", (int)host.len, host.data);
    return inet_pton(AF_INET, text, &address) != 1;
}
